package cli

import (
	"context"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/node"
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

// adminCommands returns the commands with which an application inspects and manages its platform.
func adminCommands() []adminCommand {
	const short, long = 15 * time.Second, 30 * time.Second
	return []adminCommand{
		{
			use: "status", method: "PlatformService.GetStatus", examples: []string{"", "--watch", "--deep"}, timeout: long,
			databases: true, watch: true, text: printerFor(printStatus), failure: statusFailure,
		},
		{
			use: "status", mode: "nodes", method: "ClusterService.ListNodes", examples: []string{"", "--replica-set edge/default --watch"},
			edge: true, watch: true, text: printerFor(printNodes),
		},
		{
			use: "status", mode: "callers", method: "ClusterService.ListCallers", examples: []string{""}, edge: true,
			watch: true, table: columns("CALLER: caller, REQUESTS/MIN: requests, REJECTED/MIN: rejected, " +
				"IN FLIGHT: in_flight, BUDGET USED %: budget_used, LIMIT: limit, EDGE: edge"), empty: "no recent callers",
		},
		{
			use: "status", mode: "schedules", method: "PlatformService.ListSchedules", examples: []string{""}, timeout: short,
			watch: true, table: columns(scheduleTable), empty: "the platform file has no schedules",
		},
		{
			use: "watch", method: "PlatformService.WatchRecords",
			examples: []string{"", "--details --concern {c} --key ID --since 10m", "--since 1h --once --json"},
			reveals:  true, note: routingNote, text: printerFor(printRecord),
		},
		{
			use: "platform pause [CONCERN [PARTITION]]", method: "PlatformService.Pause",
			examples: []string{
				`{c} --reason "bad release"`, `{c} 2 --reason "hot partition"`, "--target main --reason maintenance",
				"--schedule nightly-report --reason maintenance",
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
			use: "schedule run SCHEDULE", method: "PlatformService.RunSchedule",
			examples: []string{`nightly-report --reason "the prices were wrong"`}, timeout: short,
			table: columns(scheduleTable),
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
				`{c} --error "division by zero" --reason "handler fixed"`,
			}, timeout: 10 * time.Minute, table: columns(outcomeTable), empty: "no dead letter matches",
		},
		{
			use: "dead-letters discard [CONCERN [OFFSET...]]", method: "PlatformService.Discard",
			examples: []string{`{c} 17 --reason "done by hand"`}, without: "checked",
			timeout: 10 * time.Minute, table: columns(outcomeTable), empty: "no dead letter matches",
		},
		{
			use: "instance list CONCERN", method: "PlatformService.ListInstances",
			examples: []string{`{c} --order-by "id desc" --limit 20`}, timeout: long, reveals: true, databases: true,
			table: columns("KEY: key, VERSION: version, INSTANCE: instance"), empty: "no instance matches",
			without: "newest_first describe",
		},
		{
			use: "instance show CONCERN KEY", method: "PlatformService.ShowInstance", examples: []string{"{c} ID"},
			timeout: long, reveals: true, databases: true, text: printerFor(printInstance),
		},
		{
			use: "instance show CONCERN KEY", mode: "history", method: "PlatformService.InstanceHistory", examples: []string{"{c} ID"},
			timeout: long, reveals: true, table: columns("TIME: time_ms, GENERATION: generation, " +
				"OFFSET: offset, VERSION: version, TRANSACTION: txn_id, CHANGES: changes|instance"),
			empty: "the change feed has no changes of this instance",
		},
		{
			use: "instance create CONCERN" + assignments, method: "PlatformService.CreateInstance",
			examples: []string{`{c} id=ID name=Ann --reason "ticket 4711"`}, timeout: long, text: printerFor(printEdit),
		},
		{
			use: "instance update CONCERN KEY" + assignments, method: "PlatformService.UpdateInstance",
			examples: []string{`{c} ID name=Anne --version 3 --reason "ticket 4711"`}, timeout: long, text: printerFor(printEdit),
		},
		{
			use: "instance delete CONCERN KEY", method: "PlatformService.DeleteInstance",
			examples: []string{`{c} ID --version 3 --reason "abuse"`}, timeout: long, text: printerFor(printEdit),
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
			use: "txn cancel", method: "PlatformService.CancelTransactions",
			examples: []string{
				"--concern {c} --older-than 10m --dry-run", `--concern {c} --older-than 10m --reason "bad release"`,
			},
			timeout: 5 * time.Minute, databases: true, table: columns(bulkTable), empty: "no transaction matches",
		},
		{
			use: "txn retry ID", method: "TransactionService.RetryTransaction",
			examples: []string{exampleID + ` --reason "the price list is back"`}, edge: true, text: printFields,
			failure: stuckTransaction,
		},
		{
			use: "txn retry", method: "PlatformService.RetryTransactions",
			examples: []string{`--all --reason "the price list is back"`}, timeout: 5 * time.Minute,
			table: columns(bulkTable), empty: "no transaction matches",
		},
		{
			use: "txn resolve ID", method: "PlatformService.ResolveTransaction", examples: []string{
				exampleID + " --dry-run", exampleID + ` --reason "lost marker"`, exampleID + ` --abort --reason "lost visit"`,
			}, timeout: 10 * time.Minute, databases: true, text: printerFor(printResolution),
		},
		{
			use: "platform show", method: "PlatformService.GetPlatform", examples: []string{"", "--version 2"},
			timeout: short, text: printerFor(printPlatform),
		},
		{
			use: "platform show", mode: "history", method: "PlatformService.ListVersions", examples: []string{""}, timeout: short,
			table: columns("VERSION: version.version, TIME: version.time_ms, AUTHOR: version.author, REASON: " +
				"version.reason, CHANGES: changes"), empty: "nothing was published",
		},
		{
			use: "platform show", mode: "audit", method: "PlatformService.ListAudit",
			examples: []string{"", "--since 24h --json"}, timeout: short,
			table: columns("TIME: time_ms, AUTHOR: author, ACTION: action, REASON: reason, SUBJECT: subject outcome"),
			empty: "no entry of the audit log matches",
		},
		{
			use: "platform update", method: "PlatformService.UpdatePlatform",
			examples: []string{"--dry-run", `-f platform.yaml --expected-version 3 --reason "more partitions"`},
			timeout:  2 * time.Minute, databases: true, publishes: true, prepare: withFile, text: printerFor(printUpdate),
			failure: updateFailure,
		},
	}
}

// withFile sets the request's file field to the platform file. It applies only the overrides that get published, since
// the others may hold secrets.
func withFile(app node.Application, f *platformFlags, in proto.Message) error {
	text := app.PlatformFile
	if f.file.file != "" {
		var err error
		if text, err = reload.ReadText(f.file.file); err != nil {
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

// routingNote explains why a watch shows few visits, unless the platform routes them through the log.
func routingNote(ctx context.Context, c caller) (note string) {
	get := (&adminCommand{method: "PlatformService.GetPlatform"}).descriptor()
	_ = c(ctx, get, &adminv1.GetPlatformRequest{}, nil, func(out proto.Message) error { // the watch reports any error itself
		if v, ok := out.(*rkcyv1.PlatformVersion); ok && !v.GetConfig().GetLogRouting() {
			note = "most visits bypass the process topics; " +
				"to see them all, set \"routing: log\" in the platform file and run \"platform update\""
		}
		return nil
	})
	return note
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
