package cli

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/repartition"
	"github.com/rocketcycle/rocketcycle/internal/storage/query"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// platformFlags are the flags of commands that inspect or manage a running platform.
type platformFlags struct {
	file    fileFlags
	logs    logFlags
	edge    string
	timeout time.Duration
	json    bool
	reveal  bool
	// databases is set if the command also connects to the storage targets.
	databases bool
	// publishes is set if the command publishes the platform file.
	publishes bool
}

func (f *platformFlags) add(cmd *cobra.Command, app node.Application, timeout time.Duration) {
	f.file.add(cmd, app)
	f.logs.add(cmd, "error")
	cmd.Flags().BoolVar(&f.json, "json", false, "print the result as JSON")
	if timeout > 0 {
		cmd.Flags().DurationVar(&f.timeout, "timeout", timeout, "time limit for the command")
	}
}

// addEdge adds --edge, which sends the request to an edge instead of serving it locally.
func (f *platformFlags) addEdge(cmd *cobra.Command) {
	cmd.Flags().StringVar(&f.edge, "edge", "", "send the request to this gRPC address (host:port) of a portal, "+
		"or of an edge with edge.admin_api, instead of connecting to the Kafka brokers directly")
}

// revealReason is the reason that the audit log has for --reveal.
const revealReason = "--reveal on the command line"

// addReveal adds the flag that shows sensitive fields.
func (f *platformFlags) addReveal(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&f.reveal, "reveal", false,
		"show the values of fields that are marked as sensitive, which are otherwise hidden, and record that in the audit log")
}

// platformAccess is a command's direct access to a published platform through its brokers.
type platformAccess struct {
	app     node.Application
	cfg     platformfile.Config
	log     kafka.Config
	version *rkcyv1.PlatformVersion
	router  *topology.Router
	flags   *platformFlags
}

// publishedTimeout limits the initial read of the published version in commands that have no
// timeout.
const publishedTimeout = 15 * time.Second

// withPlatform reads the published version, and runs the callback with direct access to the
// platform.
func (f *platformFlags) withPlatform(cmd *cobra.Command, app node.Application, do func(context.Context, *platformAccess) error) error {
	cfg, log, err := brokersOf(cmd, app, &f.file, &f.logs)
	if f.publishes {
		err = checkConcerns(app, cfg, err)
	}
	if err != nil {
		return err
	}
	ctx, limit := cmd.Context(), publishedTimeout
	if f.timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, f.timeout)
		defer cancel()
		limit = f.timeout
	}
	l := &platformAccess{app: app, cfg: cfg, log: log, flags: f}
	first, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	l.version, err = registry.Current(first, l.log, cfg.Names())
	if f.publishes && txn.CodeOf(err) == errcode.NotFound { // this will be the first version
		l.version, err = &rkcyv1.PlatformVersion{
			Config: &rkcyv1.PlatformConfig{Name: cfg.GetName(), Environment: cfg.GetEnvironment()},
		}, nil
	}
	if f.databases && txn.CodeOf(err) == errcode.NotFound {
		err = cmp.Or(checkNeverPublished(first, app, cfg), err)
	}
	if err != nil {
		return err
	}
	l.router = topology.NewRouter(l.version.GetConfig())
	if f.reveal {
		subject := strings.Join(append([]string{cmd.CommandPath()}, cmd.Flags().Args()...), " ")
		if err := l.auditLog().Reveal(ctx, revealReason, subject); err != nil {
			return err
		}
	}
	return do(ctx, l)
}

// checkNeverPublished is for a platform that the brokers do not have. It returns an error if a database shows that the
// platform is not new, so that publishing it would be wrong. It skips the databases that it cannot read.
func checkNeverPublished(ctx context.Context, app node.Application, cfg platformfile.Config) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()
	for _, t := range cfg.GetStorage().GetTargets() {
		db, err := openTarget(app, t, nil)
		if err != nil {
			continue
		}
		at, _ := db.Position(ctx)
		db.Close()
		if at.Log.Platform == cfg.GetName() && at.Log.Environment == cfg.GetEnvironment() {
			return txn.Errorf(errcode.FailedPrecondition, "storage target %s was written by platform %s, but the brokers do not "+
				"have it: they were wiped, or are the wrong cluster; correct their address, or %s",
				t.GetName(), cfg.GetName(), storageapi.RecoverRemedy)
		}
	}
	return nil
}

// withLiveRouter runs the callback, and meanwhile updates the router whenever a new version is
// published.
func (l *platformAccess) withLiveRouter(ctx context.Context, do func(context.Context) error) error {
	ctx, stop := context.WithCancelCause(ctx)
	var following sync.WaitGroup
	defer following.Wait()
	defer stop(nil)
	var failure error
	following.Go(func() {
		failure = registry.Watch(ctx, l.log, l.router.Names(), func(v *rkcyv1.PlatformVersion) {
			if v.GetVersion() > l.version.GetVersion() { // the watch begins with versions that the router has passed
				l.router.Update(v.GetConfig())
			}
		})
		stop(failure)
	})
	err := do(ctx)
	stop(nil)
	following.Wait()
	if failure != nil { // it has cancelled the callback, whose error is only a consequence
		return failure
	}
	return err
}

// admin returns an in-process admin service, and a function that closes its database connections.
func (l *platformAccess) admin() (s *admin.Service, done func(), err error) {
	targets := map[string]node.Target{}
	done = func() {
		for _, t := range targets {
			t.Close()
		}
	}
	for _, t := range l.cfg.GetStorage().GetTargets() {
		if t.GetDsn() == "" || !l.flags.databases {
			continue
		}
		target, err := openTarget(l.app, t, l.log.Logger)
		if err != nil {
			done()
			return nil, nil, err
		}
		targets[t.GetName()] = target
	}
	cfg := l.app.Admin(l.cfg, l.log, l.router, targets)
	cfg.Author = func(context.Context) string { return author() }
	cfg.Repartition = l.repartition
	cfg.CheckFile = l.checkFile
	if l.flags.publishes { // publish the file with the overrides from flags and the environment
		cfg.Read = func(string) (platformfile.Config, error) { return l.cfg, nil }
	}
	if l.flags.reveal {
		cfg.Types = cfg.Types.Revealed()
	}
	return admin.New(cfg), done, nil
}

// auditLog returns the audit log, with the user of this command as the author.
func (l *platformAccess) auditLog() *admin.AuditLog {
	return admin.New(admin.Config{Log: l.log, Router: l.router, Author: func(context.Context) string { return author() }}).AuditLog
}

// withClient runs the callback with a client that submits transactions through the log.
func (l *platformAccess) withClient(ctx context.Context, do func(*txnsubmit.Client) error) error {
	client, closeClient, err := connectClient(ctx, l.log, l.router, 0)
	if err != nil {
		return err
	}
	defer closeClient()
	return do(client)
}

// primaryDatabase opens the primary database, whose address must be configured.
func (l *platformAccess) primaryDatabase(client *txnsubmit.Client) (_ *query.Database, closeDatabase func(), _ error) {
	target, err := openTarget(l.app, l.cfg.Primary(), l.log.Logger)
	if err != nil {
		return nil, nil, err
	}
	return &query.Database{
		Target:    target,
		Client:    func() (*txnsubmit.Client, error) { return client, nil },
		Published: func() (*rkcyv1.PlatformConfig, <-chan struct{}) { return l.router.Config(), nil },
	}, target.Close, nil
}

// checkFile implements admin.Config.CheckFile.
func (l *platformAccess) checkFile(ctx context.Context) (found []*rkcyv1.Problem) {
	update := fmt.Sprintf("run \"%s platform update\"", l.app.Name)
	if err := node.Fits(l.app, l.version.GetConfig()); err != nil {
		found = append(found, health.PlatformFile.New(err.Error(), "use the program that the platform was published for, or "+update))
	}
	u, err := rollout.PrepareUpdate(ctx, l.log, l.cfg)
	if err != nil {
		return append(found, health.PlatformFile.New("the platform file cannot be published: "+err.Error(),
			fmt.Sprintf("fix any other problem, and compare the file with \"%s platform show\"", l.app.Name)))
	}
	for _, a := range u.Actions {
		if a.Kind == rollout.ActionPublish {
			cause := "the platform file has changes that are not published: " + strings.Join(a.Changes, "; ")
			found = append(found, health.Unpublished.New(cause, update))
		}
	}
	return found
}

func (l *platformAccess) repartition(
	ctx context.Context, u *rollout.Update, author string,
) (*rkcyv1.PlatformVersion, *adminv1.Repartition, error) {
	out := &adminv1.Repartition{}
	made, err := repartition.Run(ctx, l.log, l.cfg, u, author, func(note string) { out.Notes = append(out.Notes, note) })
	if made == nil {
		return nil, nil, err
	}
	out.PauseMs = quantity.CeilMs(made.Pause)
	return made.Version, out, err
}
