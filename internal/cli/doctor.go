package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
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
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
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
	// Remedy is the suggested fix.
	Remedy string `json:"remedy,omitempty"`
}

// doctor runs the checks and collects their findings. If a check fails, the checks that depend on
// it are skipped.
type doctor struct {
	app      node.Application
	cfg      platformfile.Config
	log      kafka.Config
	dataDir  string
	findings []finding
	// published is nil if the published version could not be read.
	published *rkcyv1.PlatformConfig
}

func (d *doctor) add(check, result, remedy, format string, args ...any) {
	d.findings = append(d.findings, finding{Check: check, Result: result, Text: pg.Redact(fmt.Sprintf(format, args...)), Remedy: remedy})
}

func newDoctor(app node.Application) *cobra.Command {
	var f opsFlags
	var dataDir string
	cmd := &cobra.Command{
		Use:   "doctor",
		Short: "Check for common problems and suggest fixes",
		Long: fmt.Sprintf(`Check for common problems and suggest fixes. The command changes nothing.

It checks the platform file, the brokers, topics and their settings, the published version,
consumer groups, stalled partitions, the load of the workers, databases and their tables,
transactions that have waited too long, and leftovers of an embedded run.

The exit code is 0 if there are no problems or only warnings, and %d otherwise.`, edgecmd.ExitOther),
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
				return e // the platform file could not be loaded, so no check can run
			}
			if err != nil {
				d.add("platform file", checkFailed, "fix the file", "%v", err)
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
	f.databases = true
	cmd.Flags().StringVar(&dataDir, "data-dir", "."+app.Name, "directory in which \"run --embedded\" keeps its data")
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

// brokerWait is the timeout for the first request to the brokers, and for each database check.
const brokerWait = 10 * time.Second

func (d *doctor) examine(ctx context.Context) {
	if err := d.cfg.Validate(); err != nil {
		d.add("platform file", checkFailed, "fix the file", "%v", err)
	} else if err := d.cfg.CheckServers(); err != nil {
		d.add("platform file", checkFailed, "set the server addresses in the file, with flags or with environment variables", "%v", err)
	} else {
		d.add("platform file", checkOK, "", "%s in %s, %d Concerns", d.cfg.GetName(), d.cfg.GetEnvironment(), len(d.cfg.GetConcerns()))
	}
	d.brokers(ctx)
	for _, t := range d.cfg.GetStorage().GetTargets() {
		d.database(ctx, t)
	}
	d.leftovers()
}

// brokers runs all checks that need the brokers.
func (d *doctor) brokers(ctx context.Context) {
	if d.cfg.GetKafka().GetBootstrap() == "" {
		d.add("brokers", checkSkipped, "", "no address is configured")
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
		d.add("brokers", checkFailed, "start the brokers, or set their address with "+platformfile.EnvKafkaBootstrap+
			" or kafka.bootstrap in the platform file", "%v", err)
		return
	}
	d.add("brokers", checkOK, "", "%d, at %s", n, d.cfg.GetKafka().GetBootstrap())
	version, err := registry.Current(ctx, d.log, d.cfg.Names())
	if err != nil {
		remedy := ""
		if txn.CodeOf(err) == errcode.NotFound {
			remedy = d.app.Name + " platform update"
			if lost := checkNeverPublished(ctx, d.app, d.cfg); lost != nil {
				remedy, err = "", lost
			}
		}
		d.add("published version", checkFailed, remedy, "%v", err)
		return
	}
	d.published = version.GetConfig()
	if d.checkLogTopics(ctx, admin, version) {
		d.checkVersion(ctx, version)
	}
	d.replication(ctx, admin, version.GetConfig(), n)
	d.durability(ctx, admin, version.GetConfig())
	d.settings(ctx, admin, version.GetConfig())
	d.checkProcesses(ctx, version)
}

// checkLogTopics reports whether the process, state, journal, storage and cut topics are intact, and adds
// a finding if not. "platform update" cannot repair the loss of such a topic by creating an empty one,
// because the other topics depend on its records.
func (d *doctor) checkLogTopics(ctx context.Context, admin *kafka.Admin, version *rkcyv1.PlatformVersion) bool {
	const check = "topics"
	topics, err := admin.Topics(ctx)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return false
	}
	if err := registry.CheckTopics(ctx, admin, version); err != nil {
		cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
		d.add(check, checkFailed, remedy, "%s", cause)
		return false
	}
	complete := true
	for _, spec := range topology.Topics(d.published) {
		if _, exists := topics[spec.Name]; !exists && topology.IsIrreplaceable(spec.Name) {
			complete = false
			d.add(check, checkFailed, fmt.Sprintf("stop all processes and run \"%s log recover\"", d.app.Name),
				"topic %s does not exist, and an empty one cannot replace it", spec.Name)
		}
	}
	return complete
}

// checkVersion compares the published version with the file and the application.
func (d *doctor) checkVersion(ctx context.Context, version *rkcyv1.PlatformVersion) {
	const check = "published version"
	update := d.app.Name + " platform update"
	if err := node.Fits(d.app, version.GetConfig()); err != nil {
		d.add(check, checkFailed,
			"run the program that the platform was published for, or publish a file that matches this program: "+update,
			"%v", err)
	}
	u, err := rollout.PrepareUpdate(ctx, d.log, d.cfg)
	switch {
	case txn.CodeOf(err) == errcode.FailedPrecondition:
		d.add(check, checkFailed, fmt.Sprintf("version %d, published by %s, is newer than the file, "+
			"or the file makes a change that is not allowed; see \"%s platform show\"",
			version.GetVersion(), version.GetAuthor(), d.app.Name), "the file cannot be published: %v", err)
		return
	case err != nil:
		d.add(check, checkFailed, "", "%v", err)
		return
	}
	same := true
	for _, a := range u.Actions {
		same = same && a.Kind == rollout.ActionAlterTopic
		switch a.Kind {
		case rollout.ActionCreateTopic:
			d.add("topics", checkFailed, update, "topic %s does not exist", a.Topic.Name)
		case rollout.ActionPublish:
			d.add(check, checkWarning, update, "the file has changes that are not published: %s", strings.Join(a.Changes, "; "))
		case rollout.ActionAlterTopic, rollout.ActionAddPartitions:
			// Not reported here: the ActionPublish case covers changes in the file, and doctor.settings covers manual
			// ones.
		}
	}
	if same {
		d.add(check, checkOK, "", "version %d matches the file, and every topic exists", version.GetVersion())
	}
}

// replication checks that every topic has the published number of replicas, and that they are in
// sync.
func (d *doctor) replication(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig, brokers int) {
	const check = "replication"
	if int(p.GetReplicationFactor()) > brokers {
		d.add(check, checkFailed, "start the missing brokers", "replication_factor is %d, but only %d brokers are available",
			p.GetReplicationFactor(), brokers)
	}
	if int(p.GetMinInsyncReplicas()) > brokers {
		d.add(check, checkFailed, "start the missing brokers",
			"min_insync_replicas is %d, but only %d brokers are available, so nothing can be written",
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
			d.add(check, checkFailed, "start the brokers that host its replicas",
				"topic %s has %d replicas in sync but needs %d, so nothing can be written to it",
				spec.Name, have.InSync, p.GetMinInsyncReplicas())
		case have.Total != int(p.GetReplicationFactor()):
			wrong = true
			d.add(check, checkWarning, "reassign its partitions with kafka-reassign-partitions",
				"topic %s has %d replicas, but replication_factor is %d", spec.Name, have.Total, p.GetReplicationFactor())
		case have.InSync < have.Total:
			wrong = true
			d.add(check, checkWarning, "", "topic %s has %d of %d replicas in sync", spec.Name, have.InSync, have.Total)
		}
	}
	switch {
	case !wrong && p.GetReplicationFactor() == 1:
		d.add(check, checkWarning, "for production use three brokers, and set replication_factor before the first platform update",
			"topics have only one replica, so a disk failure loses data")
	case !wrong:
		d.add(check, checkOK, "", "%d replicas, of which %d must acknowledge each record",
			p.GetReplicationFactor(), p.GetMinInsyncReplicas())
	}
}

// durability warns if a power loss could lose acknowledged records, which is the case if
// min.insync.replicas is 1 and a topic lacks flush.messages=1. Kafka does not fsync by default.
func (d *doctor) durability(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig) {
	const check = "durability"
	if p.GetMinInsyncReplicas() > 1 {
		d.add(check, checkOK, "", "an acknowledged record survives unless %d brokers lose power at once", p.GetMinInsyncReplicas())
		return
	}
	var topics []string
	for _, spec := range topology.Topics(p) {
		topics = append(topics, spec.Name)
	}
	configs, err := admin.TopicConfigs(ctx, topics)
	if err != nil { // the checks of the topics and their settings report the cause
		d.add(check, checkSkipped, "", "%v", err)
		return
	}
	if i := slices.IndexFunc(topics, func(t string) bool { return configs[t]["flush.messages"] != "1" }); i >= 0 {
		d.add(check, checkWarning, "use three brokers with min_insync_replicas 2, or start the brokers with log.flush.interval.messages=1",
			"one replica suffices to acknowledge a record, and topic %s is not flushed to disk first, "+
				"so a power loss can lose acknowledged transactions", topics[i])
		return
	}
	d.add(check, checkOK, "", "every record is flushed to disk before it is acknowledged")
}

// settings finds topics whose settings were changed manually. A retention limit on a state or
// storage topic loses data.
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
			if n, err := strconv.Atoi(have); name == kafka.SettingMessageBytes && err == nil && n > topology.MessageBytes(p) {
				continue // a higher limit is harmless
			}
			if asked && known && have != want {
				wrong = true
				remedy := fmt.Sprintf("restore %s=%s with kafka-configs", name, want)
				if name == kafka.SettingMessageBytes {
					remedy += fmt.Sprintf("; if the brokers do not allow that, "+
						"set kafka.max_message_bytes to their limit and run \"%s platform update\"", d.app.Name)
				}
				d.add(check, checkFailed, remedy, "topic %s has %s=%s, but needs %s", spec.Name, name, have, want)
			}
		}
	}
	if !wrong {
		d.add(check, checkOK, "", "as published")
	}
}

// longWait is the age at which an open transaction is reported.
const longWait = 10 * time.Minute

// checkProcesses checks the processes and the open transactions.
func (d *doctor) checkProcesses(ctx context.Context, version *rkcyv1.PlatformVersion) {
	look := admin.New(admin.Config{Log: d.log, Program: d.app.Name, Router: topology.NewRouter(version.GetConfig())})
	s, err := look.GetStatus(ctx, &adminv1.GetStatusRequest{})
	if err != nil {
		d.add("processes", checkFailed, "", "%v", err)
		return
	}
	own := 0
	for _, p := range s.GetProblems() {
		if strings.HasPrefix(p, "topic ") {
			continue // the topic checks have already reported this problem
		}
		own++
		cause, remedy := admin.SplitProblem(p)
		d.add("processes", checkFailed, remedy, "%s", cause)
	}
	for _, w := range s.GetWarnings() {
		cause, remedy := admin.SplitProblem(w)
		d.add("topics", checkWarning, remedy, "%s", cause)
	}
	for _, p := range s.GetPauses() {
		d.add("pauses", checkWarning, d.app.Name+" resume …", "paused: %s, by %s since %s: %s",
			fieldText(p.ProtoReflect(), "scope"), p.GetAuthor(), formatTime(p.GetSinceMs()), p.GetReason())
	}
	if own == 0 {
		d.add("processes", checkOK, "", "every partition has an owner (%s), and every storage target has workers",
			plural(len(s.GetWorkers()), "processor"))
	}
	d.checkLoad(s)
	waiting, err := look.ListTransactions(ctx, &adminv1.ListTransactionsRequest{
		OlderThanMs: longWait.Milliseconds(), States: []string{"prepared", "waiting", "restarting"}, PageSize: 1,
	})
	if err != nil {
		d.add("transactions", checkFailed, "", "%v", err)
		return
	}
	stuck, old := s.GetWaiting()["stuck"], waiting.GetTotal() // stuck sagas are among the problems above
	if old > 0 {
		d.add("transactions", checkWarning, fmt.Sprintf("see \"%s txn list --older-than %v\"", d.app.Name, longWait),
			"%d locks and waiting visits are older than %v", old, longWait)
	}
	if stuck+old == 0 {
		d.add("transactions", checkOK, "", "no stuck or long-waiting transactions")
	}
}

// database checks that a target is reachable, has the expected schema, matches the log and has no
// rejected rows.
func (d *doctor) database(ctx context.Context, t *platformv1.Target) {
	check := "storage target " + t.GetName()
	if t.GetDsn() == "" {
		d.add(check, checkSkipped, "", "no address is configured")
		return
	}
	db, err := pg.Open(pg.Config{DSN: t.GetDsn(), Mappings: d.app.Mappings(), Logger: d.log.Logger})
	if err != nil {
		d.add(check, checkFailed, "fix the target's dsn", "%v", err)
		return
	}
	defer db.Close()
	ctx, cancel := context.WithTimeout(ctx, brokerWait)
	defer cancel()
	if locked, _ := db.LockedTables(ctx); len(locked) > 0 { // CheckSchema reports a failure
		d.add(check, checkFailed, pg.LockRemedy, "%s", strings.Join(locked, "; "))
		return
	}
	err = db.CheckSchema(ctx)
	switch {
	case err == nil:
		d.checkGuards(ctx, check, db)
		if err := pg.CheckIndexes(ctx, db); err != nil {
			d.add(check, checkFailed, "drop the index, or change the .proto file as described", "%v", err)
		}
		if !d.checkPosition(ctx, check, db) {
			return
		}
		route := "reachable"
		if pooled, err := pg.CheckPooler(ctx, db); err != nil {
			d.add(check, checkFailed, "", "%v", err)
			return
		} else if pooled {
			route += " through a connection pooler"
		}
		rejected, err := db.RejectedRows(ctx)
		switch {
		case err != nil:
			d.add(check, checkFailed, "", "%v", err)
		case len(rejected) > 0:
			d.add(check, checkFailed, fmt.Sprintf("fix the cause, then run \"%s db resume\"", d.app.Name), "%s",
				node.RejectedRowsText(t.GetName(), rejected))
		default:
			d.add(check, checkOK, "", "%s, schema up to date, no rejected rows", route)
		}
	case txn.CodeOf(err) == errcode.Unauthenticated:
		d.add(check, checkFailed, "fix the credentials or parameters in its dsn, or the database's access rules", "%v", err)
	case txn.CodeOf(err) == errcode.Unavailable:
		d.add(check, checkFailed, "start the database, or set its address with "+platformfile.EnvPostgresDSN+
			" or dsn in the platform file", "%s is unreachable: %v", pg.Redact(t.GetDsn()), err)
	case errors.Is(err, pg.ErrUnsafeSchema):
		d.add(check, checkFailed, "change the tables or the .proto file as described", "%v", err)
	default:
		d.add(check, checkFailed, d.app.Name+" db migrate", "%v", err)
	}
}

// checkGuards adds a finding if other programs can write to the tables that migrations have created.
func (d *doctor) checkGuards(ctx context.Context, check string, db *pg.Target) {
	switch tables, err := pg.Unguarded(ctx, db); {
	case err != nil:
		d.add(check, checkFailed, "", "%v", err)
	case len(tables) > 0:
		d.add(check, checkWarning, fmt.Sprintf("run \"%[1]s db migrate\", and then \"%[1]s db verify\"", d.app.Name),
			"other programs can write to %s, because the write guard is missing or disabled", strings.Join(tables, ", "))
	}
}

// checkPosition reports whether a database's position is consistent with the log, so that a storage worker
// can resume applying changes from it, and adds a finding if not. If the published version could not be
// read from the brokers, it detects only an inconsistency that a storage worker has already recorded in
// the database.
func (d *doctor) checkPosition(ctx context.Context, check string, db *pg.Target) bool {
	at, err := db.Position(ctx)
	if err != nil {
		d.add(check, checkFailed, "", "%v", err)
		return false
	}
	if d.published == nil {
		err = at.Check(at.Log)
	} else {
		err = writer.Check(ctx, d.log, d.published, at)
	}
	switch {
	case txn.CodeOf(err) == errcode.FailedPrecondition:
		cause, remedy, _ := strings.Cut(txn.AsError(err).Message, "; ")
		d.add(check, checkFailed, remedy, "%s", cause)
	case err != nil:
		d.add(check, checkFailed, "", "cannot compare the database with the log: %v", err)
	}
	return err == nil
}
