// Package devloop implements "rkcy dev", which rebuilds and restarts a project after each change.
package devloop

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/child"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
)

const (
	// pollInterval is the time between two looks at the sources.
	pollInterval = 200 * time.Millisecond
	// retryInterval is the time between two runs of a step that has failed, if no source changes.
	retryInterval = 2 * time.Second
)

// devLoop rebuilds and replaces the program of a project whenever its sources change. One child process has the
// embedded servers, and another one the application's roles. Both run "run --embedded"; see devFlags in package cli.
type devLoop struct {
	cmd                *cobra.Command
	steps              []Step
	output, migrations string
	// args holds the user's flags for "run".
	args    []string
	outputs *child.Outputs

	inputs buildInputs
	// seen holds the sources of the last attempt.
	seen sources
	// built holds the sources of the program at output, and that file itself. It is nil if they are unknown.
	built sources
	// failed is the step that has ended the last attempt, if any, and failedAt the time of its last run.
	failed   *Step
	failedAt time.Time
	// servers and app are nil until they have started.
	servers, app *child.Process
}

// Step generates files of the project in the working directory, before "rkcy dev" builds it.
type Step struct {
	// Reads reports whether a change of the file with this relative path requires another run.
	Reads func(path string) bool
	Run   func(*cobra.Command) error
	// Optional means that the program is built even if the step fails.
	Optional bool
	// Helpers, which only an optional step may have, takes the place of Run. It returns programs that run until the
	// step runs again, and the flags with which the project's program finds them.
	Helpers func(context.Context) (programs []child.Config, runFlags []string, _ error)

	// running and runFlags hold the last result of Helpers.
	running  []*child.Process
	runFlags []string
	// done holds the files that the last successful run has read.
	done sources
}

// Command returns the command "rkcy dev".
func Command(steps ...Step) *cobra.Command {
	d := &devLoop{steps: steps}
	cmd := &cobra.Command{
		Use:   "dev [-- RUN FLAGS]",
		Short: "Run a project, and rebuild and restart it after each change",
		Long: `Run the project in the working directory, as with "run --embedded", and watch its sources,
including embedded files and the modules that go.mod replaces with directories.

After each change, the command generates the code, builds the program, drafts
and applies a migration for new tables, columns and indexes, and replaces the running program.
The broker and PostgreSQL keep running. If a step other than the page fails, the previous
program stays. After "kill -9", the program is built and started again.

The web page comes from Vite, at the program's own address. A change to it needs no restart.

The program has no debug information, unless GOFLAGS sets -ldflags or -gcflags.

Drafts are written to --migrations; review and commit them. A draft that needs a decision,
such as for a renamed field, is not applied until you have edited it.

Flags after -- are passed to "run". Ctrl-C stops everything.`,
		Example: "  go tool rkcy dev\n  go tool rkcy dev --output build/ledger -- --log-level info",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
				return program.Usagef("%s takes no argument, but got %q; put flags for \"run\" after --", cmd.CommandPath(), args[0])
			}
			for _, name := range []string{"go.mod", d.migrations} {
				if _, err := os.Stat(name); err != nil {
					return program.Usagef("%s not found; run this command in the project's root directory", name)
				}
			}
			d.cmd, d.args, d.outputs = cmd, args, child.NewOutputs(cmd.OutOrStdout(), cmd.ErrOrStderr(), "text")
			return d.run(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&d.output, "output", "build/app", "write the program to this `FILE`")
	cmd.Flags().StringVar(&d.migrations, "migrations", "db/migrations", "`DIR` that contains the migrations")
	return cmd
}

func (d *devLoop) run(ctx context.Context) error {
	// "go tool" forwards an interrupt that the terminal also delivers. The duplicate must not cut the shutdown short.
	interrupts := make(chan os.Signal, 1)
	signal.Notify(interrupts, os.Interrupt)
	defer signal.Stop(interrupts)
	defer func() {
		d.app.Halt()
		d.servers.Halt()
		for i := range d.steps {
			d.steps[i].haltHelpers()
		}
	}()
	for last := d.scan(); ctx.Err() == nil; time.Sleep(pollInterval) {
		if d.servers.Exited() {
			return errors.New("the embedded servers have stopped; see above")
		}
		if d.app.Exited() {
			// A program that has failed by itself would only fail again.
			if d.app.Killed() {
				d.printf("the program was killed; restarting it")
				// The output may be a later build that has failed to start, so take all steps again.
				d.seen, d.built = nil, nil
			} else {
				d.printf("the program has exited; waiting for a change")
			}
			d.app = nil
		}
		d.retryFailedStep(ctx)
		now := d.scan()
		settled := maps.Equal(now, last) // an editor may save in several steps
		last = now
		if !settled || maps.Equal(now, d.seen) {
			continue
		}
		switch err := d.update(ctx, now); {
		case err == nil, ctx.Err() != nil:
		case d.app != nil:
			d.printf("%v; the previous program is still running", err)
		default:
			d.printf("%v; waiting for a change", err)
		}
	}
	return nil
}

// update builds the sources and replaces the program.
func (d *devLoop) update(ctx context.Context, now sources) error {
	d.seen = now
	if err := d.generate(ctx, now); err != nil {
		return err
	}
	if d.needsBuild() {
		if err := d.build(ctx, now); err != nil {
			return err
		}
	}
	if d.servers == nil {
		servers := d.start(ctx, "servers", "--dev-servers")
		if err := servers.Await(ctx, servers.Ready()); err != nil {
			return err
		}
		d.servers = servers
	}
	flags := []string{"--dev-migrations", d.migrations}
	for _, step := range d.steps {
		flags = append(flags, step.runFlags...)
	}
	next := d.start(ctx, "app", flags...)
	err := next.Await(ctx, next.Prepared())
	// The program reads its drafts from the directory, so they need no restart.
	drafts := d.scan().only(func(path string) bool {
		_, known := d.seen[path]
		return !known && strings.Contains(filepath.Base(path), "_"+child.DraftName) && filepath.Ext(path) == ".sql"
	})
	maps.Copy(d.seen, drafts)
	if err != nil {
		return err
	}
	if len(drafts) > 0 {
		d.embedDrafts(ctx, now)
	}
	d.app.Halt()
	d.app = next
	return nil
}

// embedDrafts builds the program again. Its other commands, and a copy that is deployed, have only the embedded migrations.
func (d *devLoop) embedDrafts(ctx context.Context, beforeSteps sources) {
	running := d.seen
	if err := d.build(ctx, beforeSteps); err != nil && ctx.Err() == nil {
		d.printf("%v; %s lacks the new migration", err, d.output)
	}
	d.seen = running // a file that was saved meanwhile must still cause a restart
}

// generate runs the steps whose files have changed.
func (d *devLoop) generate(ctx context.Context, now sources) error {
	d.failed = nil
	for i := range d.steps {
		step := &d.steps[i]
		read := now.only(filepath.IsLocal).only(step.Reads)
		if maps.Equal(read, step.done) && !slices.ContainsFunc(step.running, (*child.Process).Exited) {
			continue
		}
		switch err := d.runStep(ctx, step); {
		case err == nil:
			step.done = read
		case step.Optional:
			d.printf("%v", err)
		default:
			d.failed, d.failedAt = step, time.Now()
			return err
		}
	}
	return nil
}

// runStep runs a step, and replaces its helpers.
func (d *devLoop) runStep(ctx context.Context, step *Step) error {
	if step.Helpers == nil {
		return step.Run(d.cmd)
	}
	step.haltHelpers()
	programs, runFlags, err := step.Helpers(ctx)
	step.runFlags = runFlags
	for _, cfg := range programs {
		cfg.Name = cfg.Program
		cfg.Outputs = d.outputs
		cfg.Logger = slog.New(slog.DiscardHandler)
		step.running = append(step.running, child.Start(ctx, cfg))
	}
	return err
}

func (s *Step) haltHelpers() {
	for _, helper := range s.running {
		helper.Halt()
	}
	s.running = nil
}

// retryFailedStep causes another attempt once the failed step succeeds. The cause of a failure need not be among the
// sources: it may be a dangling link, a permission, or the network. The user has seen the error, so these runs are silent.
func (d *devLoop) retryFailedStep(ctx context.Context) {
	if d.failed == nil || time.Since(d.failedAt) < retryInterval {
		return
	}
	silent := &cobra.Command{}
	silent.SetContext(ctx)
	silent.SetOut(io.Discard)
	silent.SetErr(io.Discard)
	if err := d.failed.Run(silent); err == nil {
		d.seen = nil
	}
	d.failedAt = time.Now()
}

// watchBuild finds the inputs of the next build, and marks them as seen, so that generated files cause no second build.
// Each file is recorded as it was before it was first read, or a change since then would be missed.
func (d *devLoop) watchBuild(ctx context.Context, beforeSteps sources) error {
	beforeList := d.scan()
	inputs, err := listBuildInputs(ctx)
	if err != nil {
		return err
	}
	d.inputs = inputs
	d.seen = d.scan().only(func(path string) bool { return !d.stepReads(path) })
	for path := range d.seen {
		if earlier, ok := beforeList[path]; ok {
			d.seen[path] = earlier
		}
	}
	maps.Copy(d.seen, beforeSteps.only(d.stepReads))
	return nil
}

// scan returns the current sources. They include the migrations, which the program need not embed.
func (d *devLoop) scan() sources {
	all := d.inputs.scan(d.stepReads)
	all.add(d.migrations, func(path string) bool { return filepath.Ext(path) == ".sql" })
	return all
}

func (d *devLoop) stepReads(path string) bool {
	return filepath.IsLocal(path) && slices.ContainsFunc(d.steps, func(s Step) bool { return s.Reads(path) })
}

// needsBuild reports whether anything has changed since the last build.
func (d *devLoop) needsBuild() bool {
	now := d.scan()
	now.add(d.output, anyFile)
	return d.built == nil || !maps.Equal(now, d.built)
}

// build writes the program to d.output.
func (d *devLoop) build(ctx context.Context, beforeSteps sources) error {
	d.printf("building")
	d.built = nil
	if err := d.watchBuild(ctx, beforeSteps); err != nil {
		return err
	}
	goFlags, err := exec.CommandContext(ctx, "go", "env", "GOFLAGS").Output()
	if err != nil {
		return fmt.Errorf("go env: %w", err)
	}
	args := slices.Concat([]string{"build", "-o", d.output}, linkFlags(string(goFlags)), []string{"."})
	cmd := exec.CommandContext(ctx, "go", args...)
	// The linker keeps nearly all that it allocates, so collections only cost it time. The user's own values
	// come last, and win.
	cmd.Env = append([]string{"GOGC=off", "GOMEMLIMIT=1GiB"}, os.Environ()...)
	cmd.Stdout, cmd.Stderr = d.cmd.OutOrStdout(), d.cmd.ErrOrStderr()
	// Interrupt the whole process group, because the go command does not stop its compilers.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("the build failed: %w", err)
	}
	if now := d.scan(); maps.Equal(now, d.seen) { // otherwise, the build may have read either version of a file
		now.add(d.output, anyFile)
		d.built = now
	}
	d.printf("built %s", d.output)
	return nil
}

// linkFlags returns the flags that omit the symbol table and the debug information, which take half of the linker's
// time. Stack traces and profiles need neither. If GOFLAGS has flags for the linker, ours would replace them; if it has
// some for the compiler, the user probably wants to debug.
func linkFlags(goFlags string) []string {
	if strings.Contains(goFlags, "-ldflags") || strings.Contains(goFlags, "-gcflags") {
		return nil
	}
	if _, err := exec.LookPath("ld.gold"); err == nil { // it is faster than the default linker
		return []string{"-ldflags=-s -extldflags=-fuse-ld=gold"}
	}
	return []string{"-ldflags=-s"}
}

// start runs the program in a child process, which outlives ctx until it is halted.
func (d *devLoop) start(ctx context.Context, role string, args ...string) *child.Process {
	path, _ := filepath.Abs(d.output) // fails only if the working directory is gone, and so does the start
	return child.Start(ctx, child.Config{
		Program: path, Name: d.output, Args: slices.Concat([]string{"run", "--embedded", "--until-stdin-ends"}, args, d.args),
		Role: role, Outputs: d.outputs, Logger: slog.New(slog.DiscardHandler),
	})
}

func (d *devLoop) printf(format string, args ...any) {
	d.outputs.Print("dev", fmt.Sprintf(format, args...))
}
