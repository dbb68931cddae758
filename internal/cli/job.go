package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/admin"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	jobv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/job/v1"
)

// jobCommand is a command that shows or controls a job. It needs access to the brokers: edges have no API for jobs.
type jobCommand struct {
	platformFlags
	app     node.Application
	cmd     *cobra.Command
	request jobv1.Control
	reason  string
	// follows is true if the command can wait for the end of the job.
	follows, detach, dryRun bool
	// failed turns a start into a retry.
	failed bool
}

func newJob(app node.Application) *cobra.Command {
	parent := group("job", "Start, cancel and inspect backfills and other bulk jobs")
	parent.Long = parent.Short + `. To pause one, use "platform pause --job NAME".`
	for _, sub := range [][2]string{
		{"list [NAME]", "Show the progress of all jobs, or that of one job and the instances for which it has failed"},
		{"start NAME", "Start a job, unless it is running, and wait for its end"},
		{"cancel NAME", "End a job's run and keep what it has done, or accept the failures of a finished one"},
	} {
		c := newJobCommand(app, sub[0], sub[1])
		c.cmd.Args, c.cmd.ValidArgs = cobra.ArbitraryArgs, app.JobNames()
		c.cmd.RunE = func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 || len(args) == 0 && cmd.Name() != "list" {
				return usagef("%[1]s takes the name of one job, but got %[2]d; see %[1]s --help", cmd.CommandPath(), len(args))
			}
			return c.run(args)
		}
		parent.AddCommand(c.cmd)
	}
	return parent
}

// newJobMode returns the mode --job of "platform pause" or "platform resume".
func newJobMode(app node.Application, action, short string) mode {
	c := newJobCommand(app, action, short)
	name := c.cmd.Flags().String("job", "", "select a job instead of a Concern")
	_ = c.cmd.RegisterFlagCompletionFunc("job", cobra.FixedCompletions(app.JobNames(), cobra.ShellCompDirectiveNoFileComp))
	c.cmd.Args = noArgs
	c.cmd.RunE = func(merged *cobra.Command, _ []string) error {
		c.cmd = merged // it has the context and the output
		return c.run([]string{*name})
	}
	return mode{"job", c.cmd}
}

func newJobCommand(app node.Application, use, short string) *jobCommand {
	cmd := &cobra.Command{Use: use, Short: short, Annotations: map[string]string{responseAnnotation: "message `rkcy.job.v1.Job`"}}
	c := &jobCommand{app: app, cmd: cmd, follows: cmd.Name() == "start" || cmd.Name() == "resume"}
	c.addFlags()
	return c
}

func (c *jobCommand) addFlags() {
	c.add(c.cmd, c.app, 0)
	flags := c.cmd.Flags()
	c.request.Action = c.cmd.Name()
	switch c.cmd.Name() {
	case "list":
		c.cmd.Annotations[responseAnnotation] += ", one per line; with NAME, then message `rkcy.job.v1.Failure`, one per line"
		return
	case "start":
		flags.Uint32Var(&c.request.Run, "run", 1,
			"number of the run; give the next one to run a finished or cancelled job again, for all instances")
		flags.BoolVar(&c.dryRun, "dry-run", false, "run the job from this command, roll back every batch, and show the failures")
		flags.BoolVar(&c.failed, "failed", false, "run a finished job again, but only for the instances that have failed")
	}
	flags.StringVar(&c.reason, "reason", "", "reason to record in the audit log")
	if c.follows {
		flags.Uint32Var(&c.request.Rate, "rate", 0, fmt.Sprintf(
			"most instances per second (initially %d); ten that the filter skips count as one", jobrun.DefaultRate))
		flags.Uint32Var(&c.request.Batch, "batch", 0, fmt.Sprintf("most instances per transaction (initially %d)", jobrun.DefaultBatch))
		flags.BoolVar(&c.detach, "detach", false, "do not wait; the job runs without this command in any case")
	}
}

// run runs the command for the job that args names, or for all jobs if it is empty.
func (c *jobCommand) run(args []string) error {
	if c.failed {
		c.request.Action = "retry"
	}
	switch {
	case c.failed && (c.dryRun || c.cmd.Flags().Changed("run")):
		return usagef("--failed cannot be combined with --dry-run or --run")
	case c.request.GetBatch() > jobrun.MaxBatch:
		return usagef("--batch: %d is too large; the limit is %d", c.request.GetBatch(), jobrun.MaxBatch)
	case len(c.reason) > admin.MaxReason:
		return usagef("--reason: the reason has %d bytes; the limit is %d", len(c.reason), admin.MaxReason)
	}
	names, err := choose("job", args, c.app.JobNames())
	if err := cmp.Or(err, c.app.Validate()); err != nil {
		return err
	}
	jobs := slices.DeleteFunc(c.app.ValidJobs(), func(j *jobrun.Job) bool { return !slices.Contains(names, j.Name) })
	return c.withPlatform(c.cmd, c.app, func(ctx context.Context, l *platformAccess) error {
		if l.router.Partitions(jobrun.ConcernName) == 0 {
			return txn.Errorf(errcode.FailedPrecondition, "the published platform has no jobs yet; run \"%s platform update\"", c.app.Name)
		}
		return l.withLiveRouter(ctx, func(ctx context.Context) error {
			return l.withClient(ctx, func(client *txnsubmit.Client) error {
				switch {
				case c.cmd.Name() == "list":
					return c.list(ctx, client, jobs, len(args) > 0)
				case c.dryRun:
					return c.runDry(ctx, l, client, jobs[0])
				}
				return c.control(ctx, l, client, jobs[0])
			})
		})
	})
}

func (c *jobCommand) list(ctx context.Context, client *txnsubmit.Client, jobs []*jobrun.Job, withFailures bool) error {
	for _, j := range jobs {
		s, err := jobrun.Read(ctx, client, j.Name)
		if err != nil {
			return err
		}
		c.print(c.cmd.OutOrStdout(), s, jobText(s))
		if withFailures {
			return jobrun.Failures(ctx, client, s, func(f *jobv1.Failure) { c.print(c.cmd.OutOrStdout(), f, failureText(f)) })
		}
	}
	return nil
}

// control sends the request, records it in the audit log, and follows the job.
func (c *jobCommand) control(ctx context.Context, l *platformAccess, client *txnsubmit.Client, j *jobrun.Job) error {
	var s *jobv1.Job
	if _, err := l.auditLog().Run(ctx, c.reason, c.request.GetAction()+" job", j.Name, func() (_ string, err error) {
		if s, err = txn.Do(ctx, client, j.Control(&c.request)); err != nil {
			return "", txn.AsError(err)
		}
		return jobText(s), nil
	}); err != nil {
		return err
	}
	if !c.follows || c.detach {
		c.print(c.cmd.OutOrStdout(), s, jobText(s))
		return nil
	}
	return c.withProgress(func(progress func(*jobv1.Job)) (*jobv1.Job, error) {
		for s.GetState() == jobv1.Job_STATE_RUNNING {
			progress(s)
			if supervise.Sleep(ctx, 250*time.Millisecond) != nil {
				return nil, txn.Errorf(errcode.Cancelled,
					"stopped waiting, but the job continues; to stop it, run \"%s platform pause --job %s\"", c.app.Name, j.Name)
			}
			if now, err := jobrun.Read(ctx, client, j.Name); err == nil {
				s = now
			} else if !txnstate.MayRunAgain(txnstate.ErrorToProto(txn.AsError(err))) { // the job outlasts an outage
				return nil, err
			}
		}
		return s, nil
	})
}

// runDry makes a dry run.
func (c *jobCommand) runDry(ctx context.Context, l *platformAccess, client *txnsubmit.Client, j *jobrun.Job) error {
	if l.cfg.Primary().GetDsn() == "" {
		return usagef("--dry-run reads the primary database; set its dsn in the platform file, or override it with --set")
	}
	database, closeDatabase, err := l.primaryDatabase(client)
	if err != nil {
		return err
	}
	defer closeDatabase()
	d := &jobrun.Driver{Job: j, Database: database}
	return c.withProgress(func(progress func(*jobv1.Job)) (*jobv1.Job, error) {
		failed := func(f *jobv1.Failure) { c.print(c.cmd.ErrOrStderr(), f, failureText(f)) }
		return d.DryRun(ctx, client.DryRun, &c.request, progress, failed)
	})
}

// withProgress shows a progress bar while run works, and then its result. It fails unless all instances have succeeded.
func (c *jobCommand) withProgress(run func(progress func(*jobv1.Job)) (*jobv1.Job, error)) error {
	stderr, problem := c.cmd.ErrOrStderr(), ""
	bar := &progressBar{out: stderr, width: terminalWidth(stderr), percent: -1}
	s, err := run(func(s *jobv1.Job) {
		if s.GetProblem() != problem && s.GetProblem() != "" {
			bar.clear()
			_, _ = terminal.Fprintf(stderr, "%s\n", jobText(s))
		}
		problem = s.GetProblem()
		bar.set(float64(s.GetScanned()) / float64(max(s.GetTotal(), 1)))
	})
	bar.clear()
	if err != nil {
		return err
	}
	c.print(c.cmd.OutOrStdout(), s, jobText(s))
	if c.dryRun {
		_, _ = terminal.Fprintf(stderr, "dry run: nothing was changed\n")
	}
	switch {
	case s.GetFailed() > 0 && c.dryRun:
		return txn.Errorf(errcode.FailedPrecondition, "the job would fail for %s", plural(int(s.GetFailed()), "instance"))
	case s.GetFailed() > 0:
		return txn.Errorf(errcode.FailedPrecondition, "the job has failed for %s; run \"%s instance job list %s\"",
			plural(int(s.GetFailed()), "instance"), c.app.Name, s.GetName())
	case s.GetState() != jobv1.Job_STATE_DONE:
		return txn.Errorf(errcode.FailedPrecondition, "the job was %s", jobrun.StateText(s))
	}
	return nil
}

// print prints one line: text, or m if the command has --json.
func (c *jobCommand) print(out io.Writer, m proto.Message, text string) {
	if !c.json {
		_, _ = terminal.Fprintf(out, "%s\n", text)
		return
	}
	raw, _ := protojson.MarshalOptions{UseProtoNames: true, EmitDefaultValues: true}.Marshal(m) // it was decoded, so it is valid
	_ = terminal.WriteJSON(out, json.RawMessage(raw))
}

func jobText(s *jobv1.Job) string {
	text := s.GetName() + ": " + jobrun.StateText(s)
	if s.GetSequence() > 0 {
		text += fmt.Sprintf(", %d of %d scanned, %d applied, %d failed", s.GetScanned(), s.GetTotal(), s.GetApplied(), s.GetFailed())
	}
	if s.GetIndexed() {
		text += ", through an index"
	}
	if s.GetProblem() != "" {
		text += "; " + s.GetProblem()
	}
	return text
}

func failureText(f *jobv1.Failure) string {
	return fmt.Sprintf("%q: %s: %s", f.GetKey(), f.GetCode(), f.GetMessage())
}
