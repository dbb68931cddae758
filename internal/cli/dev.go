package cli

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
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

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
)

// pollInterval is the time between two looks at the sources.
const pollInterval = 200 * time.Millisecond

// devLoop rebuilds and replaces the program of a project whenever its sources change. One child process has the
// embedded servers, and another one the application's roles. Both run "run --embedded"; see devFlags.
type devLoop struct {
	cmd                *cobra.Command
	generate           func(*cobra.Command) error
	output, migrations string
	// args holds the user's flags for "run".
	args    []string
	outputs *outputs

	// seen holds the sources of the last attempt, and generated the .proto files from which code was last generated.
	seen, generated sources
	// servers and app are nil until they have started.
	servers, app *child
}

// Dev returns the command "rkcy dev". generate regenerates the code of the project in the working directory.
func Dev(generate func(*cobra.Command) error) *cobra.Command {
	d := &devLoop{generate: generate}
	cmd := &cobra.Command{
		Use:   "dev [-- RUN FLAGS]",
		Short: "Run a project, and rebuild and restart it after each change",
		Long: `Run the project in the working directory, as with "run --embedded", and watch its sources.

After each change, the command generates the code, builds the program, drafts and applies a
migration for new tables, columns and indexes, and replaces the running program. The broker
and PostgreSQL keep running. If a step fails, the previous program stays.

Drafts are written to --migrations; review and commit them. A draft that needs a decision,
such as for a renamed field, is not applied until you have edited it.

Flags after -- are passed to "run". Ctrl-C stops everything.`,
		Example: "  go tool rkcy dev\n  go tool rkcy dev --output build/ledger -- --log-level info",
		RunE: func(cmd *cobra.Command, args []string) error {
			if len(args) > 0 && cmd.ArgsLenAtDash() != 0 {
				return usagef("%s takes no argument, but got %q; put flags for \"run\" after --", cmd.CommandPath(), args[0])
			}
			for _, name := range []string{"go.mod", d.migrations} {
				if _, err := os.Stat(name); err != nil {
					return usagef("%s not found; run this command in the project's root directory", name)
				}
			}
			d.cmd, d.args, d.outputs = cmd, args, newOutputs(cmd.OutOrStdout(), cmd.ErrOrStderr(), "text")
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
		d.app.halt()
		d.servers.halt()
	}()
	for last := scanSources(); ctx.Err() == nil; time.Sleep(pollInterval) {
		if d.servers.exited() {
			return errors.New("the embedded servers have stopped; see above")
		}
		if d.app.exited() {
			d.app = nil
			d.printf("the program has exited; waiting for a change")
		}
		now := scanSources()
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
	isProto := func(path string) bool { return filepath.Ext(path) == ".proto" }
	if protos := now.only(isProto); !maps.Equal(protos, d.generated) {
		if err := d.generate(d.cmd); err != nil {
			return err
		}
		// The build includes the generated files, so they must not cause another one.
		d.generated, d.seen = protos, scanSources().only(func(path string) bool { return !isProto(path) })
		maps.Copy(d.seen, protos)
	}
	d.printf("building")
	if err := d.build(ctx); err != nil {
		return fmt.Errorf("the build failed: %w", err)
	}
	d.printf("built %s", d.output)
	if d.servers == nil {
		servers := d.start(ctx, "servers", "--dev-servers")
		if err := servers.await(ctx, servers.ready); err != nil {
			return err
		}
		d.servers = servers
	}
	next := d.start(ctx, "app", "--dev-migrations", d.migrations)
	err := next.await(ctx, next.prepared)
	// The program reads its drafts from the directory, so they need no build either.
	maps.Copy(d.seen, scanSources().only(func(path string) bool {
		_, known := d.seen[path]
		return !known && strings.Contains(filepath.Base(path), "_"+devDraft) && filepath.Ext(path) == ".sql"
	}))
	if err != nil {
		return err
	}
	d.app.halt()
	d.app = next
	return nil
}

func (d *devLoop) build(ctx context.Context) error {
	cmd := exec.CommandContext(ctx, "go", "build", "-o", d.output, ".") //nolint:gosec // the user chooses the output
	cmd.Stdout, cmd.Stderr = d.cmd.OutOrStdout(), d.cmd.ErrOrStderr()
	// Interrupt the whole process group, because the go command does not stop its compilers.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	cmd.Cancel = func() error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGINT) }
	return cmd.Run()
}

// start runs the program in a child process, which outlives ctx until it is halted.
func (d *devLoop) start(ctx context.Context, role string, args ...string) *child {
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	program, _ := filepath.Abs(d.output) // fails only if the working directory is gone, and so does the start
	c := &child{
		name: d.output, role: role, args: slices.Concat([]string{"run", "--embedded", "--until-stdin-ends"}, args, d.args),
		output: d.outputs.of(role), logger: slog.New(slog.DiscardHandler), stop: stop,
		prepared: make(chan struct{}), ready: make(chan struct{}), done: make(chan struct{}),
	}
	go func() {
		c.startErr = c.run(ctx, program)
		close(c.done)
	}()
	return c
}

func (d *devLoop) printf(format string, args ...any) {
	d.outputs.mu.Lock()
	defer d.outputs.mu.Unlock()
	_, _ = terminal.Fprintf(d.outputs.out, "dev     | %s\n", terminal.Lines(fmt.Sprintf(format, args...)))
}

// await waits until a child has reached a stage. If it returns an error, the child has exited.
func (c *child) await(ctx context.Context, stage <-chan struct{}) error {
	select {
	case <-stage:
		return nil
	case <-c.done:
	case <-ctx.Done():
	}
	c.halt()
	return fmt.Errorf("the %s did not start: %w", c.role, errors.Join(c.startErr, ctx.Err()))
}

// halt stops a child, if there is one, and waits until it has exited.
func (c *child) halt() {
	if c != nil {
		c.stop()
		<-c.done
	}
}

// exited reports whether there is a child, and it has exited.
func (c *child) exited() bool {
	if c == nil {
		return false
	}
	select {
	case <-c.done:
		return true
	default:
		return false
	}
}

// sources holds the size and modification time of each source file, by path.
type sources map[string][2]int64

// scanSources lists the files below the working directory that may be part of the program. It omits the types to which
// a running program may write, such as logs and JSON.
func scanSources() sources {
	types := []string{".go", ".mod", ".sum", ".proto", ".sql", ".yaml", ".yml", ".html", ".css", ".js"}
	all := sources{}
	_ = filepath.WalkDir(".", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || path == "." {
			return nil //nolint:nilerr // a file may vanish during the walk
		}
		name := entry.Name()
		ignored := name[0] == '.' || name == "node_modules" || path == "build" || strings.HasSuffix(name, "_test.go")
		if ignored && entry.IsDir() {
			return filepath.SkipDir
		}
		if ignored || !slices.Contains(types, filepath.Ext(name)) {
			return nil
		}
		if info, err := os.Stat(path); err == nil {
			all[path] = [2]int64{info.Size(), info.ModTime().UnixNano()}
		}
		return nil
	})
	return all
}

// only returns the sources whose path matches.
func (s sources) only(match func(path string) bool) sources {
	s = maps.Clone(s)
	maps.DeleteFunc(s, func(path string, _ [2]int64) bool { return !match(path) })
	return s
}
