package cli

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/ops/bulkload"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// progressInterval is the time between two lines of progress if standard error is no terminal.
const progressInterval = 10 * time.Second

// loadResult is the output of "instance load --json".
type loadResult struct {
	// Created is the number of instances that were created.
	Created int `json:"created"`
	// Skipped is the number of rows that --resume has skipped, because they exist or have been deleted.
	Skipped int `json:"skipped"`
	// Deleted is the number of skipped rows that have been deleted since an earlier load.
	Deleted int `json:"deleted"`
	// Failed is the number of rows that were refused.
	Failed int `json:"failed"`
}

// loadCommand is "instance load".
type loadCommand struct {
	platformFlags
	app      node.Application
	cmd      *cobra.Command
	reason   string
	resume   bool
	recreate bool
	format   bulkload.Format
	zone     string
	bar      progressBar
}

func newLoad(app node.Application) *cobra.Command {
	c := &loadCommand{app: app}
	c.cmd = &cobra.Command{
		Use:   "load CONCERN FILE",
		Short: "Create the instances in a file of CSV or JSON",
		Long: `Create the instances in a file of CSV or JSON, 500 in each transaction.

FILE is a sequence or an array of JSON objects, or CSV with a header of field names such as
"id,address.city", separated by commas, semicolons, tabs or bars. In CSV, an empty cell leaves
its field unset, and "" is an empty text, unless the header is in quotes too. A list or a map is
written as JSON. Every row needs its key; a composite key can be given by its parts. Use - for
standard input. The rows are held in memory.

Nothing is created if a cell is malformed or ambiguous, or if a key is repeated or exists. The
rows then go through the built-in create command, with the application's validation. Those that
fail are reported with their lines, and the others are created. The load gives up after 100
failures. None of the application's functions runs, so a load sets no timers.

Like a job, a load yields to other writes while the database has a backlog. To continue after
an interruption, or after correcting the file, run it again with --resume. Rows that have been
deleted since stay deleted, unless you pass --recreate.`,
		Example: fmt.Sprintf("  %s instance load %s rows.csv --reason \"initial data\"", app.Name, firstConcern(app)),
		Args:    cobra.ArbitraryArgs,
		RunE:    func(_ *cobra.Command, args []string) error { return c.run(args) },
	}
	c.add(c.cmd, app, 0)
	c.databases = true
	c.cmd.Flags().StringVar(&c.reason, "reason", "", "reason to record in the audit log (required)")
	c.cmd.Flags().BoolVar(&c.resume, "resume", false, "skip the rows that exist or have been deleted, and leave them as they are")
	c.cmd.Flags().BoolVar(&c.recreate, "recreate", false, "create rows even if they have been deleted since an earlier load")
	c.cmd.Flags().StringVar(&c.format.DecimalMark, "decimal-mark", "", `decimal mark of numbers such as 1.234 and 1,234: "." or ","`)
	c.cmd.Flags().StringVar(&c.format.DateOrder, "date-order", "", "order of dates such as 04/03/2024: dmy or mdy")
	c.cmd.Flags().StringVar(&c.zone, "time-zone", "", "time zone of times without an offset, such as UTC or Europe/Paris")
	return c.cmd
}

func (c *loadCommand) run(args []string) error {
	switch {
	case len(args) != 2:
		return usagef("%[1]s takes CONCERN FILE, but got %[2]s; see %[1]s --help", c.cmd.CommandPath(), plural(len(args), "argument"))
	case strings.TrimSpace(c.reason) == "":
		return usagef("--reason: a reason is required for the audit log")
	case len(c.reason) > admin.MaxReason:
		return usagef("--reason: the reason has %d bytes; the limit is %d", len(c.reason), admin.MaxReason)
	case !slices.Contains([]string{"", ".", ","}, c.format.DecimalMark):
		return usagef(`--decimal-mark: %q is neither "." nor ","`, c.format.DecimalMark)
	case !slices.Contains([]string{"", "dmy", "mdy"}, c.format.DateOrder):
		return usagef("--date-order: %q is neither dmy nor mdy", c.format.DateOrder)
	}
	if c.zone != "" {
		zone, err := time.LoadLocation(c.zone)
		if err != nil {
			return usagef("--time-zone: %q is unknown; use an IANA name, such as America/New_York", c.zone)
		}
		c.format.Zone = zone
	}
	c.bar = progressBar{out: c.cmd.ErrOrStderr(), width: terminalWidth(c.cmd.ErrOrStderr()), percent: -1}
	concern := args[0]
	file, err := c.read(concern, args[1])
	if err != nil {
		return err
	}
	return c.withPlatform(c.cmd, c.app, func(ctx context.Context, l *platformAccess) error {
		if l.cfg.Primary().GetDsn() == "" {
			return usagef("a load waits for the primary database; set its dsn in the platform file, or override it with --set")
		}
		return l.withLiveRouter(ctx, func(ctx context.Context) error {
			return l.withClient(ctx, func(client *txnsubmit.Client) error { return c.load(ctx, l, client, concern, file) })
		})
	})
}

// read returns the rows of a file, if all of them are valid.
func (c *loadCommand) read(concern, name string) (*bulkload.File, error) {
	definition, err := editableConcern(c.app, concern)
	if err != nil {
		return nil, err
	}
	if definition.Mapping.InsertOnly {
		return nil, usagef("the table of %s has no key, so a load could not be resumed without duplicates; insert its rows with SQL",
			concern)
	}
	var data []byte
	if name == "-" {
		data, err = io.ReadAll(c.cmd.InOrStdin())
	} else {
		data, err = os.ReadFile(name)
	}
	if err != nil {
		return nil, usagef("%w", err)
	}
	file, err := bulkload.Read(definition, data, c.format, c.reportRow)
	if err != nil {
		return nil, usagef("%w; nothing was loaded", err)
	}
	return file, nil
}

// load creates the rows of a valid file, and records that in the audit log.
func (c *loadCommand) load(ctx context.Context, l *platformAccess, client *txnsubmit.Client, concern string, file *bulkload.File) error {
	database, closeDatabase, err := l.primaryDatabase(client)
	if err != nil {
		return err
	}
	defer closeDatabase()
	target, err := openTarget(l.app, l.cfg.Primary(), l.log.Logger)
	if err != nil {
		return err
	}
	defer target.Close()
	load := &bulkload.Load{
		File: file, Runner: client.Background(), Database: target, Resume: c.resume, Recreate: c.recreate,
		Await:    func(ctx context.Context) error { return database.Await(ctx, concern, nil) },
		Progress: c.progress(file.Rows()),
		Bad:      c.reportRow,
		Waiting:  func(err error) { c.note("waiting: %s", txn.AsError(err).Message) },
	}
	state, err := registry.Read(ctx, l.log, l.router.Names())
	if err != nil {
		return err
	}
	if err := load.Prepare(ctx, state.Operations); err != nil {
		return err
	}
	audit := l.auditLog()
	op, err := audit.Begin(ctx, c.reason, bulkload.Action, file.Subject(), nil)
	if err != nil {
		return err
	}
	counts, failure := load.Run(txnctx.WithRequest(ctx, "LoadInstances", author()))
	c.bar.clear()
	outcome := load.Outcome()
	if failure != nil {
		outcome += "; then " + admin.FailureOutcome(failure)
	}
	_ = audit.End(ctx, op, outcome) // an error would make a complete load look like a failed one
	if c.json {
		err = terminal.WriteJSON(c.cmd.OutOrStdout(), loadResult(counts))
	} else {
		_, err = terminal.Fprintf(c.cmd.OutOrStdout(), "%s\n", counts)
	}
	switch {
	case failure != nil:
		return fmt.Errorf("%w; to continue, run the command again with --resume", failure)
	case counts.Failed > 0:
		return txn.Errorf(errcode.FailedPrecondition, "%s failed; correct the file, and run the command again with --resume",
			plural(counts.Failed, "row"))
	}
	return err
}

// progress returns a function that shows how much of the file is done: with a bar on a terminal, and otherwise with an
// occasional line.
func (c *loadCommand) progress(rows int) func(bulkload.Counts) {
	shown := time.Now()
	return func(counts bulkload.Counts) {
		done := counts.Created + counts.Skipped + counts.Failed
		c.bar.set(float64(done) / float64(rows))
		if c.bar.width == 0 && time.Since(shown) >= progressInterval {
			c.note("%d of %d rows", done, rows)
			shown = time.Now()
		}
	}
}

func (c *loadCommand) reportRow(line int, err error) {
	c.note("line %d: %s", line, txn.AsError(err).Message)
}

// note prints a line on standard error. The next progress draws the bar again.
func (c *loadCommand) note(format string, args ...any) {
	c.bar.clear()
	c.bar.percent = -1
	linePrinter(c.cmd.ErrOrStderr())(format, args...)
}
