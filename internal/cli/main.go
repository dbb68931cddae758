package cli

import (
	"errors"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// Main runs the program's command line and returns its exit code. The first interrupt starts a
// graceful shutdown; the second exits immediately.
func Main(app node.Application) int {
	return program.Execute(New(app), func(err error) string {
		if _, ok := errors.AsType[*kafka.UnreachableError](err); ok {
			return brokersHint(app.Name, err)
		}
		return ""
	})
}

// New returns the program's command line.
func New(app node.Application) *cobra.Command {
	root := program.NewRoot(app.Name, app.Name+", an application on Rocketcycle", longHelp(app.Name))
	root.CompletionOptions.HiddenDefaultCmd = true // longHelp mentions it
	platform, db, instance := newPlatform(app), newDatabase(app), group("instance", "Inspect, edit, load, repair and erase instances")
	log := group("log", "Recover from the loss of the log")
	db.AddCommand(newBackup(app), newVerify(app))
	instance.AddCommand(newLoad(app), newRepair(app), newErase(app))
	log.AddCommand(newRecover(app))
	root.AddCommand(newRun(app), platform, db, newTransactions(app), instance, log,
		group("dead-letters", "List, redrive and discard dead letters"), group("schedule", "Run a schedule"))
	modes := map[string][]mode{"platform resume": {{"rejected-rows", newRetryRejected(app)}}}
	if len(app.ConfigConcerns) > 0 {
		root.AddCommand(newConfig(app))
	}
	if len(app.Jobs) > 0 {
		instance.Short = "Inspect, edit, load, repair and erase instances, and run bulk jobs"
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

func longHelp(name string) string {
	return strings.ReplaceAll(`APP, an application on Rocketcycle.

  APP run --embedded         start it with its own broker and database
  APP run --update -f FILE   start it on your own servers
  APP completion --help      set up shell completion

Override any key of the platform file with --set, or with a variable such as `+platformfile.EnvKafkaBootstrap+`.`, "APP", name)
}

func usagef(format string, args ...any) error { return program.Usagef(format, args...) }

// noArgs is like cobra.NoArgs, but its error has the exit code for usage errors.
func noArgs(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return usagef("%s takes no argument, but got %q; see %s --help", cmd.CommandPath(), args[0], cmd.CommandPath())
	}
	return nil
}
