package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/structpb"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/health"
	"github.com/rocketcycle/rocketcycle/internal/health/checker"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	exampleID     = "0192a1b2-c3d4-7e5f-8a6b-7c8d9e0f1a2b"
	noDeadLetters = "no dead letters"
	// waitingTable is the layout for locks and waiting visits.
	waitingTable = "TRANSACTION: txn_id, STATE: state, SUBMITTED: submitted_ms, CONCERN: concern, KEY: key, " +
		"ACCESS: access, ATTEMPT: attempt, FUNCTION: function, SCHEDULED CALL: scheduled_call?, DUE: due_ms, " +
		"UNDO REASON: reason, DETAILS: calls cause"
	outcomeTable  = "CONCERN: concern, OFFSET: offset, OUTCOME: outcome, TRANSACTION: txn_id, STATE: state, ERROR: error"
	pauseTable    = "PAUSED: scope, SINCE: since_ms, AUTHOR: author, REASON: reason"
	scheduleTable = "SCHEDULE: name, STATE: state, NEXT: next_ms, LAST: last_ms, CRON: cron time_zone, METHOD: method, ERROR: error"
	bulkTable     = "TRANSACTION: txn_id, STATE: state, ERROR: error"
)

// operations returns the commands with which an application inspects and manages its platform.
func operations() []operation {
	const short, long = 15 * time.Second, 30 * time.Second
	return []operation{
		{
			use: "status", method: "PlatformService.GetStatus", examples: []string{"", "--watch", "--deep"}, timeout: long,
			databases: true, watch: true, text: printerFor(printStatus), failure: statusFailure,
		},
		{
			use: "watch", method: "PlatformService.WatchRecords",
			examples: []string{"", "--details --concern {c} --key ID --since 10m", "--since 1h --once --json"},
			reveals:  true, note: routingNote, text: printerFor(printRecord),
		},
		{
			use: "log decode TOPIC PARTITION OFFSET", method: "PlatformService.ReadRecords",
			examples: []string{"{c}.process 0 1234", "{c}.storage 0 0 --count 10 --json"}, timeout: short,
			reveals: true, text: printerFor(printRecords),
		},
		{
			use: "platform pause [CONCERN [PARTITION]]", method: "PlatformService.Pause",
			examples: []string{
				`{c} --reason "bad release"`, `{c} 2 --reason "hot partition"`, "--target main --reason maintenance",
			},
			timeout: short, table: columns(pauseTable), empty: "nothing is paused",
		},
		{
			use: "platform resume [CONCERN [PARTITION]]", method: "PlatformService.Resume",
			examples: []string{"{c} --reason fixed"}, timeout: short, table: columns(pauseTable), empty: "nothing is paused",
		},
		{
			use: "platform skip CHANGE-HANDLER ID", method: "PlatformService.Skip",
			examples: []string{`mails ` + exampleID + `-0 --reason "the address does not exist"`}, timeout: short,
			table: columns("CONCERN: concern, KEY: key, CHANGE: id, ERROR: error"), empty: "no other changes are failing",
		},
		{
			use: "schedule list", method: "PlatformService.ListSchedules", examples: []string{""}, timeout: short,
			watch: true, table: columns(scheduleTable), empty: "the platform file has no schedules",
		},
		{
			use: "schedule run SCHEDULE", method: "PlatformService.RunSchedule",
			examples: []string{`nightly-report --reason "the prices were wrong"`}, timeout: short,
			table: columns(scheduleTable),
		},
		{
			use: "schedule pause SCHEDULE", method: "PlatformService.Pause",
			examples: []string{"nightly-report --reason maintenance"}, without: "concern partition target",
			timeout: short, table: columns(pauseTable),
		},
		{
			use: "schedule resume SCHEDULE", method: "PlatformService.Resume",
			examples: []string{"nightly-report --reason fixed"}, without: "concern partition target", timeout: short,
			table: columns(pauseTable), empty: "nothing is paused",
		},
		{
			use: "log purge", method: "PlatformService.Purge",
			examples: []string{"--dry-run", `--kind dead-letter --older-than 24h --reason "reviewed"`},
			timeout:  time.Minute, table: columns("TOPIC: topic, PARTITION: partition, FROM: from, TO: to, KEPT: kept"),
			empty: "no records are old enough",
		},
		{
			use: "platform audit", method: "PlatformService.ListAudit",
			examples: []string{"", "--since 24h --json"}, timeout: short,
			table: columns("TIME: time_ms, AUTHOR: author, ACTION: action, REASON: reason, SUBJECT: subject outcome"),
			empty: "the audit log is empty",
		},
		{
			use: "dead-letters list", method: "PlatformService.ListDeadLetters", examples: []string{"--since 24h"},
			timeout: long, table: columns("TIME: time_ms, CONCERN: concern, OFFSET: offset, DISPOSITION: disposition, " +
				"REDRIVE: redrive_state, TRANSACTION: txn_id, FUNCTION: function, KEY: key, SOURCE: source_topic reason"),
			empty: noDeadLetters,
		},
		{
			use: "dead-letters show CONCERN OFFSET", method: "PlatformService.GetDeadLetter",
			examples: []string{"{c} 0"}, timeout: short, reveals: true, text: printerFor(printDeadLetter),
		},
		{
			use: "dead-letters redrive [CONCERN [OFFSET...]]", method: "PlatformService.Redrive",
			examples: []string{
				"--all --dry-run", `{c} 17 --wait --reason "handler fixed"`,
				`{c} --error "division by zero" --rate 5 --reason "handler fixed"`,
			}, timeout: 10 * time.Minute, table: columns(outcomeTable), empty: "no dead letter matches",
		},
		{
			use: "dead-letters discard [CONCERN [OFFSET...]]", method: "PlatformService.Discard",
			examples: []string{`{c} 17 --reason "sent again by the client"`}, without: "checked",
			timeout: 10 * time.Minute, table: columns(outcomeTable), empty: "no dead letter matches",
		},
		{
			use: "instance list CONCERN", method: "PlatformService.ListInstances",
			examples: []string{`{c} --order-by "id desc" --limit 20`}, timeout: long, reveals: true, databases: true,
			table: columns("KEY: key, VERSION: version, INSTANCE: instance"), empty: "no instance matches",
		},
		{
			use: "instance show CONCERN KEY", method: "PlatformService.ShowInstance", examples: []string{"{c} ID"},
			timeout: long, reveals: true, databases: true, text: printerFor(printInstance),
		},
		{
			use: "instance history CONCERN KEY", method: "PlatformService.InstanceHistory", examples: []string{"{c} ID"},
			timeout: long, reveals: true, table: columns("TIME: time_ms, GENERATION: generation, " +
				"OFFSET: offset, VERSION: version, TRANSACTION: txn_id, CHANGES: changes|instance"),
			empty: "the change feed has no changes of this instance",
		},
		{
			use: "instance locks CONCERN KEY", method: "PlatformService.ListTransactions", examples: []string{"{c} ID"},
			timeout: long, reveals: true, databases: true, table: columns(waitingTable), empty: "the instance has no locks or waiters",
		},
		{
			use: "txn list", method: "PlatformService.ListTransactions",
			examples: []string{
				"", "--state waiting --older-than 5s", "--state sleeping,awaiting --function Checkout",
				"--concern {c} --key ID --json",
			}, timeout: long, reveals: true, databases: true, table: columns(waitingTable),
			empty: "no transaction holds a lock or is waiting",
		},
		{
			use: "txn list", mode: "ended", method: "PlatformService.SearchTransactions",
			examples: []string{
				"--key brock --since 24h", "--function Trade --state aborted --since 24h --until 20h",
				`--error "division by zero" --json`,
			}, timeout: long, databases: true, text: printerFor(printSearchResults),
		},
		{
			use: "txn list", mode: "follow", method: "PlatformService.FollowTransactions",
			examples:  []string{"", "--state aborted,stuck --error overdrawn", "--concern {c} --since 10m --json"},
			databases: true, text: printerFor(printActivity),
		},
		{
			use: "txn show ID", method: "PlatformService.TraceTransaction", examples: []string{exampleID},
			timeout: long, reveals: true, databases: true, text: printerFor(printTrace), failure: unknownTransaction,
		},
		{
			use: "txn show ID", mode: "status", method: "TransactionService.GetTransaction",
			examples: []string{exampleID}, edge: true, text: printFields, failure: unknownTransaction,
		},
		{
			use: "txn show ID", mode: "wait", method: "TransactionService.WaitTransaction",
			examples: []string{exampleID + " --timeout 1m"}, edge: true, text: printFields, failure: unfinishedTransaction,
		},
		{
			use: "txn cancel ID", method: "TransactionService.CancelTransaction",
			examples: []string{exampleID + ` --reason "wrong amount"`, exampleID + ` --force --reason "settled by hand"`},
			edge:     true, text: printFields, failure: cancelFailure,
		},
		{
			use: "txn retry ID", method: "TransactionService.RetryTransaction",
			examples: []string{exampleID + ` --reason "the price list is back"`}, edge: true, text: printFields,
			failure: stuckTransaction,
		},
		{
			use: "txn resolve ID", method: "PlatformService.ResolveTransaction", examples: []string{
				exampleID + " --dry-run", exampleID + ` --reason "lost marker"`, exampleID + ` --abort --reason "lost visit"`,
			}, timeout: 10 * time.Minute, databases: true, text: printerFor(printResolution),
		},
		{
			use: "txn cancel-all", method: "PlatformService.CancelTransactions",
			examples: []string{
				"--concern {c} --older-than 10m --dry-run", `--concern {c} --older-than 10m --reason "bad release"`,
			},
			timeout: 5 * time.Minute, databases: true, table: columns(bulkTable), empty: "no transaction matches",
		},
		{
			use: "txn retry-all", method: "PlatformService.RetryTransactions",
			examples: []string{`--all --reason "the price list is back"`}, timeout: 5 * time.Minute,
			table: columns(bulkTable), empty: "no transaction matches",
		},
	}
}

// platformOperations returns the commands that manage the published configuration. The rkcy tool
// has them as well.
func platformOperations() []operation {
	const short = 15 * time.Second
	return []operation{
		{
			use: "platform show", method: "PlatformService.GetPlatform", examples: []string{"", "--version 2"},
			timeout: short, text: printerFor(printPlatform),
		},
		{
			use: "platform history", method: "PlatformService.ListVersions", examples: []string{""}, timeout: short,
			table: columns("VERSION: version.version, TIME: version.time_ms, AUTHOR: version.author, REASON: " +
				"version.reason, ROLLBACK TO: version.rollback_to?, CHANGES: changes"), empty: "nothing was published",
		},
		{
			use: "platform update", method: "PlatformService.UpdatePlatform",
			examples: []string{"--dry-run", `-f platform.yaml --expected-version 3 --reason "more partitions"`},
			timeout:  2 * time.Minute, databases: true, publishes: true, prepare: withFile, text: printerFor(printUpdate),
			failure: updateFailure,
		},
		{
			use: "platform rollback VERSION", method: "PlatformService.RollbackPlatform",
			examples: []string{"3 --dry-run", `3 --reason "too few replicas"`}, timeout: 2 * time.Minute,
			text: printerFor(printUpdate), failure: updateFailure,
		},
		{
			use: "platform diff [FROM [TO]]", method: "PlatformService.DiffVersions",
			examples: []string{"-f platform.yaml", "2", "2 4"}, timeout: short, text: printerFor(printDiff), prepare: withFile,
		},
	}
}

// clusterOperations returns the commands that show an edge's view of the cluster.
func clusterOperations() []operation {
	return []operation{
		{
			use: "edge nodes", method: "ClusterService.ListNodes", examples: []string{"", "--replica-set edge/default --watch"},
			edge: true, watch: true, text: printerFor(printNodes),
		},
		{
			use: "edge callers", method: "ClusterService.ListCallers", examples: []string{"", "--watch"}, edge: true,
			watch: true, table: columns("CALLER: caller, REQUESTS/MIN: requests, REJECTED/MIN: rejected, " +
				"IN FLIGHT: in_flight, BUDGET USED %: budget_used, LIMIT: limit, EDGE: edge"), empty: "no recent callers",
		},
		{
			use: "edge owners CONCERN", method: "ClusterService.ListOwners",
			examples: []string{"{c}", "{c} --watch --json"}, edge: true, watch: true, text: printerFor(printOwners),
		},
	}
}

// adminComments returns the comments of the admin services. Parsing them takes about 10 ms.
var adminComments = sync.OnceValue(func() edgecmd.Comments {
	return edgecmd.ReadComments(adminv1.OpenAPI, adminv1.PlatformOpenAPI, adminv1.ClusterOpenAPI)
})

// addOperations adds each operation to root, or to the command group named by the first word of
// operation.use. An existing command with the same name takes precedence.
func addOperations(root *cobra.Command, app node.Application, list []operation) {
	for len(list) > 0 {
		o := list[0]
		var modes []mode
		for ; len(list) > 0 && list[0].use == o.use; list = list[1:] {
			modes = append(modes, mode{list[0].mode, list[0].command(app, adminComments())})
		}
		cmd, parent := modes[0].cmd, root
		if len(modes) > 1 {
			cmd = mergeModes(modes)
		}
		if group, rest, _ := strings.Cut(o.use, " "); strings.HasPrefix(rest, cmd.Name()) {
			parent = subcommand(root, group)
		}
		if parent != nil && subcommand(parent, cmd.Name()) == nil {
			parent.AddCommand(cmd)
		}
	}
}

func subcommand(parent *cobra.Command, name string) *cobra.Command {
	for _, c := range parent.Commands() {
		if c.Name() == name {
			return c
		}
	}
	return nil
}

// group returns a command that only holds subcommands.
func group(use, short string) *cobra.Command {
	return &cobra.Command{Use: use, Short: short, Args: cobra.ArbitraryArgs, RunE: edgecmd.Group}
}

// printerFor adapts a function that prints one message type to the signature of operation.text.
func printerFor[M proto.Message](show func(io.Writer, M)) func(io.Writer, proto.Message) {
	return func(w io.Writer, m proto.Message) { show(w, m.(M)) } //nolint:forcetypeassert // M is the method's response type
}

// withFile sets the request's file field to the platform file, unless the request compares published versions. It
// applies only the overrides that get published, since the others may hold secrets.
func withFile(app node.Application, f *opsFlags, in proto.Message) error {
	if from, ok := in.(interface{ GetFrom() uint64 }); ok && from.GetFrom() != 0 {
		return nil
	}
	text := app.PlatformFile
	if f.file.file != "" {
		var err error
		if text, err = os.ReadFile(f.file.file); err != nil {
			return usagef("%w", err)
		}
	}
	cfg, err := f.file.read(app)
	if err != nil && f.edge != "" { // without --edge, loading the file reports this error along with others
		return err
	}
	if published := cfg.PublishedOverrides(); err == nil && len(published) > 0 {
		if cfg, err = f.file.parse(app, published); err != nil {
			return err
		}
		if text, err = (protojson.MarshalOptions{UseProtoNames: true, Multiline: true}).Marshal(cfg.File); err != nil {
			return err
		}
	}
	m := in.ProtoReflect()
	m.Set(m.Descriptor().Fields().ByName("file"), protoreflect.ValueOfString(string(text)))
	return nil
}

// printFields prints every field of a response.
func printFields(w io.Writer, out proto.Message) { _ = edgecmd.WriteText(w, out) }

func printDiff(w io.Writer, d *adminv1.DiffVersionsResponse) {
	if len(d.GetChanges()) == 0 {
		_, _ = terminal.Fprintf(w, "no difference\n")
	}
	for _, c := range d.GetChanges() {
		_, _ = terminal.Fprintf(w, "%s\n", c)
	}
}

// printUpdate prints the actions and the result of publishing a version.
func printUpdate(w io.Writer, u *adminv1.UpdatePlatformResponse) {
	p := func(format string, args ...any) { _, _ = terminal.Fprintf(w, format+"\n", args...) }
	for _, a := range u.GetActions() {
		p("%s", a.GetText())
	}
	if c := u.GetCheck(); c != nil {
		each := func(label string, lines []string) {
			for _, line := range lines {
				p("%s: %s", label, line)
			}
		}
		if len(c.GetConflicts())+len(c.GetUnchecked()) == 0 {
			p("the running program and this one can run together")
		}
		each("note", c.GetNotes())
		each("no way back", c.GetIrreversible())
		each("not checked", c.GetUnchecked())
		each("conflict", c.GetConflicts())
		each("violation", c.GetViolations())
	}
	switch u.GetResult() {
	case "nothing_to_do":
		p("nothing to do: version %d of %s in %s is published and every topic exists", u.GetVersion(), u.GetPlatform(), u.GetEnvironment())
		p("settings that are not published, such as preload, take effect when the processes restart")
		return
	case "dry_run":
		return
	}
	for _, note := range u.GetRepartition().GetNotes() {
		p("%s", note)
	}
	pause := ""
	if r := u.GetRepartition(); r.GetPauseMs() > 0 {
		pause = fmt.Sprintf("; longest pause %v", time.Duration(r.GetPauseMs())*time.Millisecond)
	} else if r != nil {
		pause = "; no processor was running"
	}
	p("done: version %d of %s in %s is published%s", u.GetVersion(), u.GetPlatform(), u.GetEnvironment(), pause)
	for _, m := range u.GetFenced() {
		if slices.Contains(m.GetRoles(), roleEdge) {
			p("fenced: transactions from %s are rejected until it is restarted", memberText(m))
		} else {
			p("fenced: %s will exit when it reads the fence, and must be restarted", memberText(m))
		}
	}
	for _, m := range u.GetMissing() {
		p("not acknowledged: %s", memberText(m))
	}
	if len(u.GetMissing()) == 0 {
		p("acknowledged by %s", plural(len(u.GetAcknowledged()), "member"))
	}
}

func memberText(m *adminv1.Member) string {
	return fmt.Sprintf("%s (%v on %s, since %s)", m.GetId(), m.GetRoles(), m.GetHost(), formatTime(m.GetStartedMs()))
}

func updateFailure(out proto.Message) error {
	u, _ := out.(*adminv1.UpdatePlatformResponse)
	if len(u.GetMissing()) == 0 {
		return problems(len(u.GetCheck().GetConflicts()) + len(u.GetCheck().GetViolations()))
	}
	return txn.Errorf(errcode.Unavailable,
		"version %d is published, but %s did not acknowledge it in time; check or stop the listed processes",
		u.GetVersion(), plural(len(u.GetMissing()), "member"))
}

// unknownTransaction returns a NotFound error if the response shows that the transaction is
// unknown.
func unknownTransaction(out proto.Message) error {
	id := ""
	switch t := out.(type) {
	case *adminv1.TransactionTrace:
		if len(t.GetRecords()) == 0 && t.GetState() == txnlog.StateUnknown {
			id = t.GetTxnId()
		}
	case *adminv1.TransactionStatus:
		if t.GetState() == adminv1.TransactionStatus_STATE_UNKNOWN {
			id = t.GetId()
		}
	}
	if id == "" {
		return nil
	}
	return txn.Errorf(errcode.NotFound, "transaction %s not found (it may have expired)", id)
}

// unfinishedTransaction is like unknownTransaction, but also returns an error if a wait has timed out.
func unfinishedTransaction(out proto.Message) error {
	switch t, _ := out.(*adminv1.TransactionStatus); t.GetState() {
	case adminv1.TransactionStatus_STATE_RUNNING, adminv1.TransactionStatus_STATE_DELAYED,
		adminv1.TransactionStatus_STATE_SLEEPING, adminv1.TransactionStatus_STATE_AWAITING:
		return txn.Errorf(errcode.DeadlineExceeded,
			`transaction %s has not ended yet; run "txn show --wait" with a longer --timeout to get its outcome`, t.GetId())
	default:
		return unknownTransaction(out)
	}
}

// stuckTransaction is like unknownTransaction, but also returns an error for a stuck saga.
func stuckTransaction(out proto.Message) error {
	if t, _ := out.(*adminv1.TransactionStatus); t.GetState() == adminv1.TransactionStatus_STATE_STUCK {
		return txn.Errorf(errcode.FailedPrecondition,
			`saga %s is stuck: it keeps failing, has a step that cannot be undone, or no processor has handled the request yet; `+
				`follow it with "txn show --status", and continue it with "txn retry" or abandon it with "txn cancel --force"`, t.GetId())
	}
	return unknownTransaction(out)
}

// cancelFailure returns an error unless the transaction has committed or aborted.
func cancelFailure(out proto.Message) error {
	return cmp.Or(unfinishedTransaction(out), stuckTransaction(out))
}

func statusFailure(out proto.Message) error {
	s, _ := out.(*adminv1.PlatformStatus)
	return problems(len(health.Failures(s.GetProblems())))
}

// problems returns an error saying that a check found n problems, or nil if n is 0.
func problems(n int) error {
	switch n {
	case 0:
		return nil
	case 1:
		return &edgecmd.ExitError{Code: edgecmd.ExitOther, Err: errors.New("there is 1 problem")}
	}
	return &edgecmd.ExitError{Code: edgecmd.ExitOther, Err: fmt.Errorf("there are %d problems", n)}
}

func printStatus(w io.Writer, s *adminv1.PlatformStatus) {
	p := func(format string, args ...any) { _, _ = terminal.Fprintf(w, format+"\n", args...) }
	p("%s in %s, version %d, published %s by %s; %s", s.GetPlatform(), s.GetEnvironment(), s.GetVersion(),
		formatTime(s.GetPublishedMs()), s.GetAuthor(), plural(int(s.GetBrokers()), "broker"))
	p("")
	writeRows(w, columns("PROCESSOR: client, FROM: host, PARTITIONS: partitions, STANDBY: standby"), messages(s.GetWorkers()))
	p("")
	printLoad(w, checker.Loads(s))
	p("PARTITION\tOWNER\tLAG")
	for _, c := range s.GetConcerns() {
		for _, part := range c.GetPartitions() {
			p("%s[%d]\t%s\t%s", c.GetName(), part.GetPartition(), firstOf(part.GetOwner(), "none"),
				formatCount(part.GetLag(), part.GetExact()))
		}
	}
	p("")
	p("TARGET\tCONCERN\tLAG\tWORKERS")
	for _, t := range s.GetStorage() {
		p("%s\t%s\t%s\t%s", t.GetTarget(), t.GetConcern(), formatCount(t.GetLag(), t.GetExact()), strings.Join(t.GetMembers(), ", "))
	}
	if len(s.GetSources()) > 0 {
		p("")
		p("SOURCE\tTOPIC\tLAG\tEDGES")
	}
	for _, x := range s.GetSources() {
		p("%s\t%s\t%s\t%s", x.GetName(), x.GetTopic(), formatCount(x.GetLag(), x.GetExact()), strings.Join(x.GetMembers(), ", "))
	}
	p("")
	writeRows(w, columns("DATABASE: target, STATE: state, ADDRESS: address"), messages(s.GetDatabases()))
	var open []string
	for _, state := range slices.Sorted(maps.Keys(s.GetWaiting())) {
		open = append(open, fmt.Sprint(s.GetWaiting()[state], " ", state))
	}
	if n := s.GetScheduledCalls(); n > 0 {
		open = append(open, plural(int(n), "scheduled call"))
	}
	if len(open) > 0 {
		p("open transactions: %s", strings.Join(open, ", "))
	}
	if o := s.GetOldestOpen(); o != nil {
		p("oldest open transaction: %s, %s, %s old, on %s[%d] %q",
			o.GetTxnId(), o.GetState(), age(o.GetSubmittedMs()), o.GetConcern(), o.GetPartition(), o.GetKey())
	}
	for _, text := range health.Texts(s.GetProblems()) {
		p("%s", oneLine(text))
	}
	if len(s.GetProblems()) == 0 {
		p("no problems")
	}
}

// oneLine joins the lines of text. Connection errors have one line per address tried.
func oneLine(text string) string {
	return strings.ReplaceAll(strings.ReplaceAll(text, "\n\t", " "), "\n", "; ")
}

func printResolution(w io.Writer, r *adminv1.ResolveTransactionResponse) {
	if len(r.GetAt()) > 0 {
		writeRows(w, columns("STATE: state, CONCERN: concern, PARTITION: partition, KEY: key, ACCESS: access, "+
			"ATTEMPT: attempt, SAGA ATTEMPT: saga_attempt"), messages(r.GetAt()))
	}
	for _, e := range r.GetEvidence() {
		_, _ = terminal.Fprintf(w, "evidence: %s\n", e)
	}
	_, _ = terminal.Fprintf(w, "result: %s\n", r.GetResult())
}

func printPlatform(w io.Writer, v *rkcyv1.PlatformVersion) {
	for _, line := range versionLines(v) {
		_, _ = terminal.Fprintf(w, "%s\n", line)
	}
}

// routingNote explains why a watch shows few visits, unless the platform routes them through the log.
func routingNote(ctx context.Context, c caller) (note string) {
	get := (&operation{method: "PlatformService.GetPlatform"}).descriptor()
	_ = c(ctx, get, &adminv1.GetPlatformRequest{}, nil, func(out proto.Message) error { // the watch reports any error itself
		if v, ok := out.(*rkcyv1.PlatformVersion); ok && !v.GetConfig().GetLogRouting() {
			note = "most visits bypass the process topics; " +
				"to see them all, set \"routing: log\" in the platform file and run \"platform update\""
		}
		return nil
	})
	return note
}

// printRecord writes a record as a line, and its content below it.
func printRecord(w io.Writer, r *adminv1.WatchedRecord) {
	place := fmt.Sprintf("%s[%d]@%d", firstOf(r.GetConcern(), "platform"), r.GetPartition(), r.GetOffset())
	line := fmt.Sprintf("%s %-8s %-24s %-11s %s", formatTimeMillis(r.GetTimeMs()), r.GetKind(), place, r.GetWhat(),
		firstOf(r.GetTxnId(), "-"))
	if r.GetKey() != "" {
		line += fmt.Sprintf(" %q", r.GetKey())
	}
	if r.GetText() != "" {
		line += " " + strings.ReplaceAll(r.GetText(), "\n", "; ")
	}
	_, _ = terminal.Fprintf(w, "%s\n", line)
	if r.GetRecord() != nil {
		_, _ = io.WriteString(w, indentedJSON(r.GetRecord(), "    ")+"\n")
	}
}

func printRecords(w io.Writer, out *adminv1.ReadRecordsResponse) {
	for _, r := range out.GetRecords() {
		printRecord(w, r)
	}
}

func printDeadLetter(w io.Writer, e *adminv1.DeadLetter) {
	p := func(format string, args ...any) { _, _ = terminal.Fprintf(w, format+"\n", args...) }
	p("%s %d, dead-lettered %s: %s", e.GetConcern(), e.GetOffset(), formatTime(e.GetTimeMs()), e.GetReason())
	p("from %s[%d]@%d, transaction %s, key %q", e.GetSourceTopic(), e.GetSourcePartition(), e.GetSourceOffset(),
		firstOf(e.GetTxnId(), "none"), e.GetKey())
	if e.GetFunction() != "" {
		p("function: %s", e.GetFunction())
	}
	p("disposition: %s; redrive: %s", e.GetDisposition(), firstOf(e.GetRedriveState(), "nothing"))
	_, _ = io.WriteString(w, indentedJSON(e.GetRecord(), "    ")+"\n")
}

func printInstance(w io.Writer, s *adminv1.InstanceView) {
	p := func(format string, args ...any) { _, _ = terminal.Fprintf(w, format+"\n", args...) }
	p("%s %q, partition %d", s.GetConcern(), s.GetKey(), s.GetPartition())
	switch {
	case s.GetSource() == "feed" && s.GetCommitted() == nil:
		p("committed: deleted by %s, at offset %d", s.GetTxnId(), s.GetOffset())
	case s.GetCommitted() == nil:
		p("committed: the instance does not exist")
	case s.GetSource() == "feed":
		p("committed: version %d by %s, at offset %d of the change feed", s.GetVersion(), s.GetTxnId(), s.GetOffset())
	default:
		p("committed: version %d, from the primary database; the recent part of the change feed has no change for "+
			"this instance; run \"db verify\" to search the whole feed", s.GetVersion())
	}
	value := func(v *structpb.Value) {
		if v != nil {
			p("  %s", jsonText(v.AsInterface()))
		}
	}
	value(s.GetCommitted())
	for _, h := range s.GetHolders() {
		p("lock: %s, held by %s, submitted %s ago", h.GetAccess(), h.GetTxnId(), age(h.GetSubmittedMs()))
		value(h.GetIntent())
	}
	for i, q := range s.GetQueue() {
		p("waiter %d: %s, %s, %s, submitted %s ago", i+1, q.GetTxnId(), q.GetState(), q.GetAccess(), age(q.GetSubmittedMs()))
	}
	for _, d := range s.GetDatabases() {
		switch {
		case d.GetError() != "":
			p("database %s: query failed: %s", d.GetTarget(), firstLine(d.GetError()))
		case len(d.GetDiffers()) == 0 && d.GetRow() == nil:
			p("database %s: no row, as expected", d.GetTarget())
		case len(d.GetDiffers()) == 0 && s.GetSource() != "feed":
			p("database %s: version %d, not checked against the log", d.GetTarget(), d.GetVersion())
		case len(d.GetDiffers()) == 0:
			p("database %s: up to date, version %d", d.GetTarget(), d.GetVersion())
		default:
			p("database %s: version %d, differs", d.GetTarget(), d.GetVersion())
			for _, diff := range d.GetDiffers() {
				p("  %s", diff)
			}
		}
	}
}

func printTrace(w io.Writer, t *adminv1.TransactionTrace) {
	line := func(name, text string) {
		if text != "" {
			_, _ = terminal.Fprintf(w, "%s\t%s\n", name, text)
		}
	}
	if t.GetSummary() != "" {
		_, _ = terminal.Fprintf(w, "%s\n\n", t.GetSummary())
	}
	for _, c := range columns("transaction: txn_id, state: state, request: request, function: function, " +
		"caller: caller, submitted: submitted_ms, not before: not_before_ms, ended: ended_ms, attempts: attempts, " +
		"repeat of: original_txn_id, trace: trace_id") {
		line(c.heading, fieldText(t.ProtoReflect(), c.fields[0]))
	}
	if e := t.GetError(); e != nil {
		line("error", strings.TrimPrefix(e.GetCode().String(), "CODE_")+": "+e.GetMessage())
	}
	if t.GetSaga() {
		line("isolation", "saga")
	}
	for _, name := range []string{"cause", "payload", "response"} {
		line(name, fieldText(t.ProtoReflect(), name))
	}
	for i, s := range t.GetSteps() {
		_, _ = terminal.Fprintf(w, "\n")
		printStep(line, fmt.Sprintf("step %d", i+1), "  ", s)
	}
	if len(t.GetRecords()) > 0 {
		_, _ = terminal.Fprintf(w, "\n")
	}
	for _, r := range t.GetRecords() {
		what := r.GetWhat()
		if r.GetKey() != "" {
			what += fmt.Sprintf(" %q", r.GetKey())
		}
		line(fmt.Sprintf("%s[%d] @%d", r.GetTopic(), r.GetPartition(), r.GetOffset()), fmt.Sprintf("%s  %s %s",
			formatTimeMillis(r.GetTimeMs()), what, r.GetText()))
	}
	if t.GetTruncated() {
		_, _ = terminal.Fprintf(w, "some records may be omitted\n")
	}
}

// printStep passes the lines that describe a step, and the calls within it, to the line function.
func printStep(line func(name, text string), name, indent string, s *adminv1.TracedStep) {
	text := s.GetAccess()
	if s.GetCommand() != "" {
		text = fmt.Sprintf("%s.%s %s, %s", s.GetConcern(), s.GetCommand(), s.GetKey(), text)
	} else if s.GetFunction() != "" {
		text = s.GetFunction() + ", " + text
	}
	if s.GetUntilMs() > 0 {
		text += " until " + formatTime(s.GetUntilMs())
	}
	if s.GetAdded() {
		text += ", added by the processor"
	}
	if s.GetOutcome() != "" {
		text += ": " + s.GetOutcome()
	}
	line(name, text)
	for _, field := range []string{"payload", "result", "before", "after"} {
		line(indent+field, fieldText(s.ProtoReflect(), field))
	}
	if e := s.GetError(); e != nil {
		line(indent+"error", strings.TrimSuffix(errcode.Name(e.GetCode())+": "+e.GetMessage(), ": "))
	}
	if s.GetBeforeUnknown() {
		line(indent+"version", fmt.Sprintf("? -> %d", s.GetAfterVersion()))
	} else if s.GetChanged() {
		line(indent+"version", fmt.Sprintf("%d -> %d", s.GetBeforeVersion(), s.GetAfterVersion()))
	}
	line(indent+"compensation", s.GetCompensation())
	for i, call := range s.GetCalls() {
		printStep(line, fmt.Sprintf("%scall %d", indent, i+1), indent+"  ", call)
	}
}

func printSearchResults(w io.Writer, out *adminv1.SearchTransactionsResponse) {
	if len(out.GetTransactions()) == 0 {
		_, _ = terminal.Fprintf(w, "no ended transaction matches\n")
	}
	for _, t := range out.GetTransactions() {
		printActivity(w, t)
	}
}

// printActivity prints a transaction on one line: its end time (or its submission time, if it is
// still open), state, ID, duration, request, caller, instances and error.
func printActivity(w io.Writer, t *adminv1.Activity) {
	if t.GetAfterGap() {
		_, _ = terminal.Fprintf(w, "some transactions are not shown, because too many have ended at once; add a filter\n")
	}
	at, took := t.GetEndedMs(), (time.Duration(t.GetEndedMs()-t.GetSubmittedMs()) * time.Millisecond).String()
	var commands, instances []string
	add := func(list *[]string, one string) {
		if !slices.Contains(*list, one) {
			*list = append(*list, one)
		}
	}
	for _, s := range t.GetSteps() {
		add(&commands, s.GetCommand())
		add(&instances, s.GetConcern()+" "+s.GetKey())
	}
	text := firstOf(t.GetRequest(), firstOf(t.GetFunction(), strings.Join(commands, "+")))
	if f := t.GetFunction(); f != text && f != "" && !strings.HasSuffix(f, "."+text) {
		text += " (" + f + ")"
	}
	if t.GetCaller() != "" {
		text += " by " + t.GetCaller()
	}
	if len(instances) > 0 {
		text += " on " + strings.Join(instances, ", ")
	}
	if more := int(t.GetStepCount()) - len(t.GetSteps()); more > 0 {
		text += fmt.Sprintf(" and %d more steps", more)
	}
	if t.GetOriginalTxnId() != "" {
		text += " (repeat of " + t.GetOriginalTxnId() + ")"
	}
	if e := t.GetError(); e != nil {
		text += ": " + firstLine(e.GetMessage())
	}
	_, _ = terminal.Fprintf(w, "%s %-9s %s %5s %s\n", formatTime(at), t.GetState(), t.GetTxnId(), took, text)
}

func printNodes(w io.Writer, out *adminv1.ListNodesResponse) {
	if len(out.GetNodes()) == 0 { // an unfiltered list always includes the responding edge, so the filter matched nothing
		_, _ = terminal.Fprintf(w, "no node is in that replica set; omit --replica-set and add --json to see the sets of all nodes\n")
		return
	}
	_, _ = terminal.Fprintf(w, "NODE\tROLES\tGRPC\tHTTP\tTUNNEL\tGOSSIP\t\n")
	for _, n := range out.GetNodes() {
		self := ""
		if n.GetId() == out.GetSelf() {
			self = "(this edge)"
		}
		_, _ = terminal.Fprintf(w, "%s\t%s\t%s\t%s\t%s\t%s\t%s\n", n.GetId(), strings.Join(n.GetRoles(), ","),
			firstOf(n.GetGrpc(), "-"), firstOf(n.GetHttp(), "-"), firstOf(n.GetTunnel(), "-"), firstOf(n.GetGossip(), "-"), self)
	}
}

func printOwners(w io.Writer, out *adminv1.ListOwnersResponse) {
	_, _ = terminal.Fprintf(w, "PARTITION\tOWNER\tTUNNEL\tGRPC\tEPOCH\n")
	for _, p := range out.GetPartitions() {
		owner := p.GetOwner()
		_, _ = terminal.Fprintf(w, "%s[%d]\t%s\t%s\t%s\t%d\n", out.GetConcern(), p.GetPartition(),
			firstOf(owner.GetId(), "none"), firstOf(owner.GetTunnel(), "-"), firstOf(owner.GetGrpc(), "-"), p.GetEpoch())
	}
}

// newTransactions returns the "txn" command group. Its commands inherit the flags for calling an
// edge.
func newTransactions(app node.Application) *cobra.Command {
	cmd := group("txn", "Find, follow, cancel and retry transactions")
	edgecmd.AddFlags(cmd, edgeConfig(app))
	if s := app.MainService(); s.Descriptor != nil {
		explain := edgeConfig(app)
		explain.Use, explain.Short, explain.Explain = "explain",
			"Run a request's transaction, show its calls and their results, and roll it back", true
		explain.Service, explain.OpenAPI = s.Descriptor, s.OpenAPI
		cmd.AddCommand(edgecmd.New(explain))
	}
	return cmd
}
