package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Results of a check.
const (
	checkOK      = "ok"
	checkWarning = "warning"
	checkFailed  = "failed"
	checkSkipped = "skipped"
)

// finding is the result of one check.
type finding struct {
	Check string `json:"check"`
	// Result is ok, warning, failed or skipped.
	Result string `json:"result"`
	Text   string `json:"text"`
	// Remedy is what to do about it.
	Remedy string `json:"remedy,omitempty"`
}

// doctor makes the checks, each of which may be the reason to skip later ones.
type doctor struct {
	app      node.Application
	cfg      platformfile.Config
	log      kafka.Config
	dataDir  string
	findings []finding
}

func (d *doctor) add(check, result, remedy, format string, args ...any) {
	d.findings = append(d.findings, finding{Check: check, Result: result, Text: pg.Redact(fmt.Sprintf(format, args...)), Remedy: remedy})
}

func newDoctor(app node.Application) *cobra.Command {
	var f opsFlags
	var dataDir string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Look for common misconfigurations, and say what to do",
		Long: fmt.Sprintf(`Look for common misconfigurations, and say what to do.

It reads and changes nothing: the platform file, brokers, topics and their settings,
the published version, consumer groups, stalled partitions, databases and their tables, transactions
that wait for too long, and what an embedded run has left behind.

Exit codes: 0 nothing is wrong, warnings included; %d something is.`, edgecmd.ExitOther),
		Args: noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			logger, err := f.logs.logger(cmd.ErrOrStderr())
			if err != nil {
				return err
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), f.timeout)
			defer cancel()
			d := &doctor{app: app, dataDir: dataDir}
			cfg, err := f.file.load(app)
			if e, ok := errors.AsType[*edgecmd.ExitError](err); ok {
				return e // no file to look at
			}
			if err != nil {
				d.add("platform file", checkFailed, "mend the file", "%v", err)
			} else {
				d.cfg, d.log = cfg, node.Stream(cfg, app.Name, logger)
				d.examine(ctx)
			}
			if err := write(cmd.OutOrStdout(), f.json, d.findings, func(w io.Writer) { printFindings(w, d.findings) }); err != nil {
				return err
			}
			wrong := 0
			for _, x := range d.findings {
				if x.Result == checkFailed {
					wrong++
				}
			}
			return problems(wrong)
		},
	}
	f.add(cmd, app, time.Minute)
	f.addDatabases(cmd)
	cmd.Flags().StringVar(&dataDir, "data-dir", "."+app.Name, "where an embedded run keeps its data")
	return cmd
}

func printFindings(w io.Writer, all []finding) {
	for _, f := range all {
		_, _ = terminal.Fprintf(w, "%s\t%s\t%s\n", f.Result, f.Check, oneLine(f.Text))
		if f.Remedy != "" {
			_, _ = terminal.Fprintf(w, "\t\t► %s\n", f.Remedy)
		}
	}
}

// brokerWait is how long the brokers may take to answer the first question.
const brokerWait = 10 * time.Second

func (d *doctor) examine(ctx context.Context) {
	if err := d.cfg.Validate(); err != nil {
		d.add("platform file", checkFailed, "mend the file", "%v", err)
	} else if err := d.cfg.CheckServers(); err != nil {
		d.add("platform file", checkFailed, "name the servers in the file, by a flag or by a variable", "%v", err)
	} else {
		d.add("platform file", checkOK, "", "%s in %s, %d Concerns", d.cfg.GetName(), d.cfg.GetEnvironment(), len(d.cfg.GetConcerns()))
	}
	d.brokers(ctx)
	for _, t := range d.cfg.GetStorage().GetTargets() {
		d.database(ctx, t)
	}
	d.leftovers()
}

// brokers checks all that needs them.
func (d *doctor) brokers(ctx context.Context) {
	if d.cfg.GetKafka().GetBootstrap() == "" {
		d.add("brokers", checkSkipped, "", "no address is known")
		return
	}
	admin, err := kafka.NewAdmin(d.log)
	if err != nil {
		d.add("brokers", checkFailed, "", "%v", err)
		return
	}
	defer admin.Close()
	first, cancel := context.WithTimeout(ctx, brokerWait)
	n, err := admin.Brokers(first)
	cancel()
	if err != nil {
		d.add("brokers", checkFailed, "start them, or name others with --kafka, "+platformfile.EnvKafkaBootstrap+" or kafka.bootstrap of the file", "%v", err)
		return
	}
	d.add("brokers", checkOK, "", "%d, at %s", n, d.cfg.GetKafka().GetBootstrap())
	version, err := registry.Current(ctx, d.log, d.cfg.Names())
	if err != nil {
		remedy := ""
		if txn.CodeOf(err) == errcode.NotFound {
			remedy = d.app.Name + " platform update"
		}
		d.add("published version", checkFailed, remedy, "%v", err)
		return
	}
	d.published(ctx, version)
	d.replication(ctx, admin, version.GetConfig(), n)
	d.settings(ctx, admin, version.GetConfig())
	d.running(ctx, version)
}

// published compares the published version with the file and the application.
func (d *doctor) published(ctx context.Context, version *rkcyv1.PlatformVersion) {
	const check = "published version"
	update := d.app.Name + " platform update"
	if err := node.Fits(d.app, version.GetConfig()); err != nil {
		d.add(check, checkFailed, "run the program that the platform was published for, or publish a file that fits this one: "+update, "%v", err)
	}
	u, err := rollout.PrepareUpdate(ctx, d.log, d.cfg)
	switch {
	case txn.CodeOf(err) == errcode.FailedPrecondition:
		d.add(check, checkFailed, fmt.Sprintf("version %d, published by %s, is newer than the file, or the file asks for what cannot be; see \"%s platform show\"",
			version.GetVersion(), version.GetAuthor(), d.app.Name), "the file cannot become the next version: %v", err)
		return
	case err != nil:
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	same := true
	for _, a := range u.Actions {
		same = false
		switch a.Kind {
		case rollout.ActionCreateTopic:
			d.add("topics", checkFailed, update, "topic %s does not exist", a.Topic.Name)
		case rollout.ActionPublish:
			d.add(check, checkWarning, update, "the file has changes that are not published: %s", strings.Join(a.Changes, "; "))
		case rollout.ActionAlterTopic: // follows from what is published
		}
	}
	if same {
		d.add(check, checkOK, "", "version %d is what the file says, and every topic exists", version.GetVersion())
	}
}

// replication checks that the topics can lose a broker as they are meant to.
func (d *doctor) replication(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig, brokers int) {
	const check = "replication"
	if int(p.GetReplicationFactor()) > brokers {
		d.add(check, checkFailed, "start the brokers that are missing", "%d replicas are published, but only %d brokers are there", p.GetReplicationFactor(), brokers)
	}
	if int(p.GetMinInsyncReplicas()) > brokers {
		d.add(check, checkFailed, "start the brokers that are missing", "a record needs %d replicas before it is written, but only %d brokers are there: nothing can be written",
			p.GetMinInsyncReplicas(), brokers)
	}
	replicas, err := admin.TopicReplicas(ctx)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	wrong := false
	for _, spec := range topology.Topics(p) {
		have, exists := replicas[spec.Name]
		switch {
		case !exists:
		case have.InSync < int(p.GetMinInsyncReplicas()):
			wrong = true
			d.add(check, checkFailed, "bring the brokers of its replicas back", "topic %s has %d replicas in sync, and needs %d: nothing can be written to it",
				spec.Name, have.InSync, p.GetMinInsyncReplicas())
		case have.Total != int(p.GetReplicationFactor()):
			wrong = true
			d.add(check, checkWarning, "reassign its partitions with the tools of Kafka", "topic %s has %d replicas, but %d are published", spec.Name, have.Total, p.GetReplicationFactor())
		case have.InSync < have.Total:
			wrong = true
			d.add(check, checkWarning, "", "topic %s has %d of %d replicas in sync", spec.Name, have.InSync, have.Total)
		}
	}
	switch {
	case !wrong && p.GetReplicationFactor() == 1:
		d.add(check, checkWarning, "for production use three brokers, and set replication_factor before the first platform update",
			"there is one replica of everything: what a broker's disk loses is lost")
	case !wrong:
		d.add(check, checkOK, "", "%d replicas, of which %d must have a record", p.GetReplicationFactor(), p.GetMinInsyncReplicas())
	}
}

// settings looks for topics that somebody has changed by hand. A retention on a
// state or storage topic loses data.
func (d *doctor) settings(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig) {
	const check = "topic settings"
	topics, err := admin.Topics(ctx)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	var names []string
	specs := topology.Topics(p)
	for _, spec := range specs {
		if _, exists := topics[spec.Name]; exists {
			names = append(names, spec.Name)
		}
	}
	configs, err := admin.TopicConfigs(ctx, names)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	wrong := false
	for _, spec := range specs {
		for _, name := range []string{"cleanup.policy", "retention.ms", "retention.bytes", "max.message.bytes", "min.insync.replicas"} {
			want, asked := spec.Config[name]
			have, known := configs[spec.Name][name]
			if asked && known && have != want {
				wrong = true
				d.add(check, checkFailed, fmt.Sprintf("set %s=%s again, with the tools of Kafka", name, want), "topic %s has %s=%s, but needs %s", spec.Name, name, have, want)
			}
		}
	}
	if !wrong {
		d.add(check, checkOK, "", "as published")
	}
}

// longWait is when a transaction waits for so long that something is wrong.
const longWait = 10 * time.Minute

// running looks at processes and transactions.
func (d *doctor) running(ctx context.Context, version *rkcyv1.PlatformVersion) {
	look := admin.New(admin.Config{Log: d.log, Program: d.app.Name, Router: topology.NewRouter(version.GetConfig())})
	s, err := look.GetStatus(ctx, &adminv1.GetStatusRequest{})
	if err != nil {
		d.add("processes", checkFailed, "", "%v", err)
		return
	}
	own := 0
	for _, p := range s.GetProblems() {
		if strings.HasPrefix(p, "topic ") {
			continue // told already
		}
		own++
		cause, remedy := admin.SplitProblem(p)
		d.add("processes", checkFailed, remedy, "%s", cause)
	}
	for _, p := range s.GetPauses() {
		d.add("pauses", checkWarning, d.app.Name+" resume …", "paused: %s, by %s since %s: %s", fieldText(p.ProtoReflect(), "scope"), p.GetAuthor(), moment(p.GetSinceMs()), p.GetReason())
	}
	if own == 0 {
		d.add("processes", checkOK, "", "every partition is served, by %s, and every storage target has its workers", plural(len(s.GetWorkers()), "worker"))
	}
	waiting, err := look.ListTransactions(ctx, &adminv1.ListTransactionsRequest{
		OlderThanMs: longWait.Milliseconds(), States: []string{"prepared", "waiting", "restarting"}, PageSize: 1,
	})
	if err != nil {
		d.add("transactions", checkFailed, "", "%v", err)
		return
	}
	stuck, old := s.GetWaiting()["stuck"], waiting.GetTotal()
	if stuck > 0 {
		d.add("transactions", checkFailed, fmt.Sprintf("see \"%[1]s txn list --state stuck\", mend the cause, and go on with \"%[1]s txn retry ID\"", d.app.Name),
			"%d sagas are stuck: their compensation is refused", stuck)
	}
	if old > 0 {
		d.add("transactions", checkWarning, fmt.Sprintf("see \"%s txn list --older-than %v\"", d.app.Name, longWait), "%d holds and waiting visits are older than %v", old, longWait)
	}
	if stuck+old == 0 {
		d.add("transactions", checkOK, "", "none is stuck, none waits for long")
	}
}

// database checks that a target answers and has its tables.
func (d *doctor) database(ctx context.Context, t *platformv1.Target) {
	check := "storage target " + t.GetName()
	if t.GetDsn() == "" {
		d.add(check, checkSkipped, "", "no address is known")
		return
	}
	db, err := pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: d.app.Mappings(), Logger: d.log.Logger})
	if err != nil {
		d.add(check, checkFailed, "mend its dsn", "%v", err)
		return
	}
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, brokerWait)
	defer cancel()
	err = db.CheckSchema(ctx)
	switch {
	case err == nil:
		parked, err := db.RejectedRows(ctx)
		switch {
		case err != nil:
			d.add(check, checkFailed, "", "%v", err)
		case len(parked) > 0:
			d.add(check, checkFailed, fmt.Sprintf("mend what refuses them; then \"%s db resume\" writes them", d.app.Name), "%s", node.RejectedRowsText(t.GetName(), parked))
		default:
			d.add(check, checkOK, "", "it answers, every table is as it must be, and it refuses no row")
		}
	case txn.CodeOf(err) == errcode.Unauthenticated:
		d.add(check, checkFailed, "mend its address, or what it lets in", "%v", err)
	case txn.CodeOf(err) == errcode.Unavailable:
		d.add(check, checkFailed, "start it, or name another with --postgres, "+platformfile.EnvPostgresDSN+" or dsn of the file", "%s does not answer: %v", pg.Redact(t.GetDsn()), err)
	default:
		d.add(check, checkFailed, d.app.Name+" db migrate", "%v", err)
	}
}
