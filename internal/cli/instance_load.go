package cli

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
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
	// Skipped is the number of rows that --resume has skipped, because their keys exist.
	Skipped int `json:"skipped"`
	// Failed is the number of rows that were refused.
	Failed int `json:"failed"`
}

// loadCommand is "instance load".
type loadCommand struct {
	platformFlags
	app    node.Application
	cmd    *cobra.Command
	reason string
	resume bool
	bar    progressBar
}

func newLoad(app node.Application) *cobra.Command {
	c := &loadCommand{app: app}
	c.cmd = &cobra.Command{
		Use:   "load CONCERN FILE",
		Short: "Create the instances in a file of JSON Lines or CSV",
		Long: `Create the instances in a file of JSON Lines or CSV, 500 in each transaction.

FILE has one JSON object on each line, or is CSV with a header of field names such as
"id,address.city". In CSV, an empty value leaves its field unset, and a list or a map is
written as JSON. Every row needs its key; a composite key can be given by its parts.
Use - for standard input.

Nothing is created if a row cannot be decoded or repeats a key. The rows then go through the
built-in create command, with the application's validation. Those that fail are reported
with their lines, and the others are created. The load gives up after 100 failures.

Like a job, a load yields to other writes while the database has a backlog. To continue after
an interruption, or after correcting the file, run it again with --resume.`,
		Example: fmt.Sprintf("  %s instance load %s rows.csv --reason \"initial data\"", app.Name, firstConcern(app)),
		Args:    cobra.ArbitraryArgs,
		RunE:    func(_ *cobra.Command, args []string) error { return c.run(args) },
	}
	c.add(c.cmd, app, 0)
	c.databases = true
	c.cmd.Flags().StringVar(&c.reason, "reason", "", "reason to record in the audit log (required)")
	c.cmd.Flags().BoolVar(&c.resume, "resume", false, "skip the rows whose keys exist, and leave those instances as they are")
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
	}
	concern, name := args[0], args[1]
	model, err := editableModel(c.app, concern)
	if err != nil {
		return err
	}
	if slices.ContainsFunc(c.app.Concerns, func(k node.Concern) bool { return k.Name == concern && k.Mapping.InsertOnly }) {
		return usagef("the table of %s has no key, so a load could not be resumed without duplicates; insert its rows with SQL", concern)
	}
	input := c.cmd.InOrStdin()
	if name != "-" {
		f, err := os.Open(name)
		if err != nil {
			return usagef("%w", err)
		}
		defer func() { _ = f.Close() }()
		input = f
	}
	file := bulkload.File{Model: model}
	file.Content, err = rewindable(input)
	if err != nil {
		return usagef("%w", err)
	}
	c.bar = progressBar{out: c.cmd.ErrOrStderr(), width: terminalWidth(c.cmd.ErrOrStderr()), percent: -1}
	rows, err := file.Check(c.reportRow)
	if err != nil {
		return usagef("%w; nothing was loaded", err)
	}
	return c.withPlatform(c.cmd, c.app, func(ctx context.Context, l *platformAccess) error {
		if l.cfg.Primary().GetDsn() == "" {
			return usagef("a load waits for the primary database; set its dsn in the platform file, or override it with --set")
		}
		return l.withLiveRouter(ctx, func(ctx context.Context) error {
			return l.withClient(ctx, func(client *txnsubmit.Client) error { return c.load(ctx, l, client, file, rows) })
		})
	})
}

// rewindable returns input in a form that can be read twice. It keeps the content of a pipe in memory.
func rewindable(input io.Reader) (io.ReadSeeker, error) {
	if f, ok := input.(*os.File); ok {
		if info, err := f.Stat(); err == nil && info.Mode().IsRegular() {
			return f, nil
		}
	}
	content, err := io.ReadAll(input)
	return bytes.NewReader(content), err
}

// load creates the rows of a valid file, and records that in the audit log.
func (c *loadCommand) load(ctx context.Context, l *platformAccess, client *txnsubmit.Client, file bulkload.File, rows int) error {
	database, closeDatabase, err := l.primaryDatabase(client)
	if err != nil {
		return err
	}
	defer closeDatabase()
	concern := file.Model.Concern
	audit := l.auditLog()
	op, err := audit.Begin(ctx, c.reason, "load instances", fmt.Sprintf("%s: %s", concern, plural(rows, "row")), nil)
	if err != nil {
		return err
	}
	load := &bulkload.Load{
		File: file, Runner: client.Background(), Resume: c.resume,
		Await:    func(ctx context.Context) error { return database.Await(ctx, concern, nil) },
		Progress: c.progress(rows),
		Bad:      c.reportRow,
		Waiting:  func(err error) { c.note("waiting: %s", txn.AsError(err).Message) },
	}
	counts, failure := load.Run(txnctx.WithRequest(ctx, "LoadInstances", author()))
	c.bar.clear()
	outcome := counts.String()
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
