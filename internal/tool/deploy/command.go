package deploy

import (
	"errors"
	"os/exec"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
)

// Commands returns the rkcy subcommands deploy, compose and image.
func Commands() []*cobra.Command { return []*cobra.Command{newDeploy(), newCompose(), newImage()} }

func newDeploy() *cobra.Command {
	var restore string
	cmd := &cobra.Command{
		Use:   "deploy",
		Short: "Deploy a project to the servers in its deploy.yaml",
		Long: `Deploy the project in the working directory to the servers in its deploy.yaml.
A server needs only Docker, and this machine the docker command with its Compose and Buildx plugins.

The first run creates the directory secrets and the file admin.key. Each run builds the image
on the server, checks the new version, migrates the database, replaces the program, and takes
a backup. If the new version fails its checks, the previous one keeps running. If it fails to
start, the previous one is started again. If the command is interrupted, run it again.`,
		Example: "  go tool rkcy deploy\n  go tool rkcy deploy --restore backups/2027-03-01",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			p, err := loadProject()
			if err != nil {
				return program.Usagef("%w", err)
			}
			d := &deployment{project: p, restore: restore, stdout: cmd.OutOrStdout(), stderr: cmd.ErrOrStderr()}
			return d.run(cmd.Context())
		},
	}
	cmd.Flags().StringVar(&restore, "restore", "", "start a new server from the backup in the directory `DIR`")
	return cmd
}

func newCompose() *cobra.Command {
	var number int
	cmd := &cobra.Command{
		Use:   "compose [--server N] COMMAND [ARGUMENT...]",
		Short: "Run a command of Docker Compose on a project's server",
		Long: `Run Docker Compose on a server in deploy.yaml, with the variables that compose.yaml needs.
The service "cli" runs a command of the project's own program.`,
		Example: "  go tool rkcy compose logs --follow app\n  go tool rkcy compose run --rm cli status --deep\n" +
			"  go tool rkcy compose --server 2 ps",
		Args: cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			p, err := loadProject()
			if err != nil {
				return program.Usagef("%w", err)
			}
			if number < 1 || number > len(p.Servers) {
				return program.Usagef("--server is %d; it must be between 1 and %d", number, len(p.Servers))
			}
			e := p.engineOf(number-1, currentTag, cmd.OutOrStdout(), cmd.ErrOrStderr())
			e.stdin = cmd.InOrStdin()
			err = e.compose(cmd.Context(), args...)
			if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() { // scripts test the program's exit codes
				return &edgecmd.ExitError{Code: exit.ExitCode(), Err: err}
			}
			return err
		},
	}
	cmd.Flags().SetInterspersed(false) // the flags after the command are Compose's
	cmd.Flags().IntVar(&number, "server", 1, "position `N` of the server in deploy.yaml")
	return cmd
}

func newImage() *cobra.Command {
	return &cobra.Command{
		Use:   "image TAG",
		Short: "Build the container image of a project",
		Long: `Build the image of the project in the working directory, for a deployment of your own.

The command runs "docker build". If go.mod replaces Rocketcycle with a checkout, it first copies
that into the build context. A project that depends on a published version needs only "docker build".`,
		Example: "  go tool rkcy image ledger:1.4",
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if _, err := projectName(); err != nil {
				return program.Usagef("%w", err)
			}
			return buildImage(cmd.Context(), engine{stdout: cmd.OutOrStdout(), stderr: cmd.ErrOrStderr()}, args[0])
		},
	}
}
