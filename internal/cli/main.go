package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/protofile"
	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Main runs the program's command line and returns its exit code. The first interrupt starts a
// graceful shutdown; the second exits immediately.
func Main(app node.Application) int { return execute(app.Name, New(app)) }

// Tool runs the command line of rkcy, which is not tied to an application, and returns its exit
// code.
func Tool(commands ...*cobra.Command) int { return execute("rkcy", NewTool(commands...)) }

// NewTool returns the command line of rkcy.
func NewTool(commands ...*cobra.Command) *cobra.Command {
	root := newRoot("rkcy", "Create and develop Rocketcycle projects",
		`Create and develop Rocketcycle projects. A project's own program manages its platform.

  rkcy new NAME   create a project
  rkcy dev        run it, and restart it after each change
  rkcy gen        regenerate its code after changing a .proto file`)
	root.AddCommand(commands...)
	return root
}

// trimEnvironment removes the carriage returns that a shell leaves in variables when it reads a file with CRLF, such as
// a .env file from Windows. In an address or a password, they would cause failures that nobody can see the reason for.
func trimEnvironment() {
	for _, entry := range os.Environ() {
		if entry, found := strings.CutSuffix(entry, "\r"); found {
			name, value, _ := strings.Cut(entry, "=")
			_ = os.Setenv(name, value) // the name is valid
		}
	}
}

func execute(name string, root *cobra.Command) int {
	trimEnvironment()
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	go func() {
		<-ctx.Done()
		stop() // restore default handling, so that a second signal exits
	}()
	err := root.ExecuteContext(ctx)
	if err != nil {
		_, _ = io.WriteString(os.Stderr, formatError(name, err)+"\n")
	}
	return ExitCode(err)
}

// formatError formats an error with the program's name and, if applicable, a hint. JSON errors are
// left unchanged for scripts. Continuation lines are indented, so that text in an error cannot pose
// as a separate message.
func formatError(name string, err error) string {
	text := terminal.Lines(err.Error())
	if strings.HasPrefix(text, "{") {
		return text
	}
	if _, ok := errors.AsType[*kafka.UnreachableError](err); ok {
		text += "\n" + brokersHint(name, err)
	}
	lines := strings.Split(name+": "+text, "\n")
	for i, l := range lines[1:] {
		if !strings.HasPrefix(l, "  ") {
			lines[i+1] = "  " + l
		}
	}
	return strings.Join(lines, "\n")
}

// New returns the program's command line.
func New(app node.Application) *cobra.Command {
	root := newRoot(app.Name, app.Name+", an application on Rocketcycle", longHelp(app.Name))
	root.CompletionOptions.HiddenDefaultCmd = true // longHelp mentions it
	platform, db, instance := newPlatform(app), newDatabase(app), group("instance", "Inspect, repair and erase instances")
	log := group("log", "Recover from the loss of the log")
	db.AddCommand(newBackup(app), newVerify(app))
	instance.AddCommand(newRepair(app), newErase(app))
	log.AddCommand(newRecover(app))
	root.AddCommand(newRun(app), platform, db, newTransactions(app), instance, log,
		group("dead-letters", "List, redrive and discard dead letters"), group("schedule", "Run a schedule"))
	modes := map[string][]mode{"platform resume": {{"rejected-rows", newRetryRejected(app)}}}
	if len(app.ConfigConcerns) > 0 {
		root.AddCommand(newConfig(app))
	}
	if len(app.Jobs) > 0 {
		instance.Short = "Inspect, repair and erase instances, and run bulk jobs"
		instance.AddCommand(newJob(app))
		modes["platform pause"] = []mode{newJobMode(app, "pause", "Stop a job until it is resumed")}
		modes["platform resume"] = append(modes["platform resume"],
			newJobMode(app, "resume", "Continue a job or change its rate, and wait for its end"))
	}
	addAdminCommands(root, app, modes)
	if len(app.Services) > 0 {
		platform.AddCommand(newToken(app))
	}
	if s := app.MainService(); s.Descriptor != nil {
		cfg := edgeConfig(app)
		cfg.Service, cfg.OpenAPI, cfg.Examples = s.Descriptor, s.OpenAPI, app.Examples
		root.AddCommand(edgecmd.New(cfg))
	}
	groupByTask(root)
	root.AddCommand(app.Commands...)
	return root
}

// groupByTask arranges the built-in commands in the help. The application's own commands follow them.
func groupByTask(root *cobra.Command) {
	for _, task := range []struct{ title, commands string }{
		{"Run and call", "run edge"},
		{"Set up and change", "platform config db"},
		{"Inspect", "status watch txn instance"},
		{"Operate", "dead-letters schedule log"},
	} {
		root.AddGroup(&cobra.Group{ID: task.title, Title: task.title + ":"})
		for name := range strings.FieldsSeq(task.commands) {
			if cmd := subcommand(root, name); cmd != nil {
				cmd.GroupID = task.title
			}
		}
	}
}

func newRoot(name, short, long string) *cobra.Command {
	root := &cobra.Command{
		Use: name, Short: short, Long: long,
		SilenceUsage: true, SilenceErrors: true,
		Args: cobra.ArbitraryArgs, RunE: edgecmd.Group,
	}
	root.SetFlagErrorFunc(func(cmd *cobra.Command, err error) error {
		return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: fmt.Errorf("%w; see %s --help", err, cmd.CommandPath())}
	})
	return root
}

func longHelp(name string) string {
	return strings.ReplaceAll(`APP, an application on Rocketcycle.

  APP run --embedded         start it with its own broker and database
  APP run --update -f FILE   start it on your own servers
  APP completion --help      set up shell completion

Override any key of the platform file with --set, or with a variable such as `+platformfile.EnvKafkaBootstrap+`.`, "APP", name)
}

// ExitCode returns the exit code of the program for an error.
func ExitCode(err error) int {
	if err == nil {
		return 0
	}
	if e, ok := errors.AsType[*edgecmd.ExitError](err); ok {
		return e.Code
	}
	if _, ok := errors.AsType[protofile.Faults](err); ok {
		return edgecmd.ExitUsage
	}
	switch pgclient.CodeOf(err) {
	case errcode.InvalidArgument:
		return edgecmd.ExitUsage
	case errcode.Unavailable, errcode.DeadlineExceeded, errcode.ResourceExhausted:
		return edgecmd.ExitUnavailable
	case errcode.Internal, errcode.DataLoss, errcode.Cancelled, rkcyv1.Code_CODE_UNSPECIFIED:
		return edgecmd.ExitOther
	default:
		return edgecmd.ExitRefused
	}
}

func usagef(format string, args ...any) error {
	return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: fmt.Errorf(format, args...)}
}

// noArgs is like cobra.NoArgs, but its error has the exit code for usage errors.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usagef("%s takes no argument, but got %q; see %s --help", cmd.CommandPath(), args[0], cmd.CommandPath())
	}
	return nil
}
