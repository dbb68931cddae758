package deploy

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
)

// Commands returns the subcommands of rkcy that deploy and operate a project.
func Commands() []*cobra.Command { return runner(runDocker).commands() }

func (r runner) commands() []*cobra.Command {
	return []*cobra.Command{r.deploy(), r.status(), r.backup(), r.rollback(), r.undo(), r.compose(), r.image(), newVersion()}
}

// inSession returns the RunE of a command that works on the project's servers.
func (r runner) inSession(do func(ctx context.Context, s *session, args []string) error) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		s, err := openSession(r, cmd.InOrStdin(), cmd.OutOrStdout(), cmd.ErrOrStderr())
		if err != nil {
			return program.Usagef("%w", err)
		}
		defer s.close()
		return do(cmd.Context(), s, args)
	}
}

func (r runner) deploy() *cobra.Command {
	var restore string
	cmd := &cobra.Command{
		Use:   "deploy",
		Short: "Deploy a project to the servers in its deploy.yaml",
		Long: `Deploy the project in the working directory to the servers in its deploy.yaml.
A server needs only Docker, and this machine the docker command with its Compose and Buildx plugins.

The first run creates the directory secrets and the file admin.key. Each run builds the image
on the server, checks the new version, takes a backup, migrates the database, and replaces the
program. It then takes another backup, and copies it to the bucket or to this machine.

If the new version fails its checks, the previous one keeps running. If it fails to start, the
previous one is started again. If the command is interrupted, run it again. It also replaces one
lost server of three, or a lost database, without losing a transaction.`,
		Example: "  go tool rkcy deploy\n  go tool rkcy deploy --restore bucket\n" +
			"  go tool rkcy deploy --restore backups/2027-03-01T000100Z",
		Args: cobra.NoArgs,
		RunE: r.inSession(func(ctx context.Context, s *session, _ []string) error {
			return (&deployment{session: s, restore: restore}).deploy(ctx)
		}),
	}
	cmd.Flags().StringVar(&restore, "restore", "",
		"start a new server from a `BACKUP`: a directory, \"bucket\" for the newest one there, or \"bucket:NAME\"")
	return cmd
}

func (r runner) status() *cobra.Command {
	return &cobra.Command{
		Use:   "status",
		Short: "Show the version, the services, the backups and the problems of a deployment",
		Long: `Show the commit, the services and the backups of each server, and the status of the platform.

The command fails if there is a problem, or if no backup under 26 hours old has left the server.`,
		Example: "  go tool rkcy status",
		Args:    cobra.NoArgs,
		RunE:    r.inSession(func(ctx context.Context, s *session, _ []string) error { return s.status(ctx) }),
	}
}

func (r runner) backup() *cobra.Command {
	return &cobra.Command{
		Use:   "backup",
		Short: "Take a backup of a deployment, and copy it to this machine",
		Long: `Take a backup on each server, and copy it to the directory backups, and to the bucket if there is one.

The command removes the backups that it has fetched more than a week ago. To keep one, rename it.`,
		Example: "  go tool rkcy backup",
		Args:    cobra.NoArgs,
		RunE:    r.inSession(func(ctx context.Context, s *session, _ []string) error { return s.backUp(ctx, true) }),
	}
}

func (r runner) rollback() *cobra.Command {
	return &cobra.Command{
		Use:   "rollback",
		Short: "Return to the version before the last deployment",
		Long: `Start the image that was running before the last deployment. The command builds nothing, and
keeps all data, the migrations and the published configuration. Scheduled calls and sagas that only
the newer version can run wait for it. To discard what a release has done to the data, see "undo".`,
		Example: "  go tool rkcy rollback",
		Args:    cobra.NoArgs,
		RunE:    r.inSession(func(ctx context.Context, s *session, _ []string) error { return s.rollBack(ctx) }),
	}
}

func (r runner) undo() *cobra.Command {
	var yes, acceptLoss bool
	cmd := &cobra.Command{
		Use:   "undo [BACKUP]",
		Short: "Return the program and all data to the moment before a release",
		Long: `Return the program and all data to the moment before the last release, or to the backup on the
server that you name. All later transactions are lost, even correct ones.

The command says what will be lost, and asks first. It keeps the old database under another name.`,
		Example: "  go tool rkcy undo",
		Args:    cobra.MaximumNArgs(1),
		RunE: r.inSession(func(ctx context.Context, s *session, args []string) error {
			return (&undoing{session: s, backup: cmp.Or(args...), yes: yes, acceptLoss: acceptLoss}).undo(ctx)
		}),
	}
	cmd.Flags().BoolVar(&yes, "yes", false, "skip the confirmation prompt")
	cmd.Flags().BoolVar(&acceptLoss, "accept-loss", false,
		"also give up the transactions between the backup and the release, if the log no longer has them")
	return cmd
}

func (r runner) compose() *cobra.Command {
	var number int
	cmd := &cobra.Command{
		Use:   "compose [--server N] COMMAND [ARGUMENT...]",
		Short: "Run a command of Docker Compose on a project's server",
		Long: `Run Docker Compose on a server in deploy.yaml, with rkcy's compose file and the project's
compose.override.yaml. "config" prints the result of merging them.

The service "cli" runs a command of the project's own program, with the key in admin.key.`,
		Example: "  go tool rkcy compose logs --follow app\n  go tool rkcy compose run --rm cli status --callers\n" +
			"  go tool rkcy compose --server 2 ps",
		Args: cobra.MinimumNArgs(1),
		RunE: r.inSession(func(ctx context.Context, s *session, args []string) error {
			if number < 1 || number > len(s.Servers) {
				return program.Usagef("--server is %d; it must be between 1 and %d", number, len(s.Servers))
			}
			return s.runCompose(ctx, number-1, args)
		}),
	}
	cmd.Flags().SetInterspersed(false) // the flags after the command are Compose's
	cmd.Flags().IntVar(&number, "server", 1, "position `N` of the server in deploy.yaml")
	return cmd
}

// runCompose runs Compose at the user's terminal.
func (s *session) runCompose(ctx context.Context, index int, args []string) error {
	env := s.on(index, currentTag).env
	// The key stays on the server only as long as the container of one command.
	if variable := s.programVariable("API_KEY"); slices.Contains(args, "run") && os.Getenv(variable) == "" {
		key, err := reload.ReadText(cmp.Or(os.Getenv(variable+"_FILE"), adminKeyFile))
		if err != nil && !errors.Is(err, fs.ErrNotExist) { // most commands need no key
			return err
		}
		env = append(env, variable+"="+strings.TrimSpace(string(key)))
	}
	err := s.run(ctx, call{args: composeCommand(args...), env: env, stdin: s.stdin, stdout: s.stdout, stderr: s.stderr})
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.Exited() { // scripts test the program's exit codes
		return &edgecmd.ExitError{Code: exit.ExitCode(), Err: err}
	}
	return err
}

func (r runner) image() *cobra.Command {
	var printDockerfile bool
	cmd := &cobra.Command{
		Use:   "image TAG",
		Short: "Build the container image of a project",
		Long: `Build the image of the project in the working directory, for a deployment of your own.

The command runs "docker build", with the project's Dockerfile if it has one, and otherwise with
rkcy's. If go.mod replaces Rocketcycle with a checkout, it first copies that into the build context.`,
		Example: "  go tool rkcy image ledger:1.4\n  go tool rkcy image --dockerfile >Dockerfile",
		Args:    cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if printDockerfile == (len(args) == 1) {
				return program.Usagef("%s takes either a tag or --dockerfile; see %[1]s --help", cmd.CommandPath())
			}
			name, err := projectName()
			if err != nil {
				return program.Usagef("%w", err)
			}
			if printDockerfile {
				text, err := ourDockerfile(name)
				if err == nil {
					_, err = io.WriteString(cmd.OutOrStdout(), text)
				}
				return err
			}
			// The user has asked for the build itself, so show its progress.
			visible := func(ctx context.Context, c call) error {
				c.stdout, c.stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
				return r(ctx, c)
			}
			if err := buildImage(cmd.Context(), engine{run: visible}, name, projectCommit(cmd.Context()), args[0]); err != nil {
				return fmt.Errorf("build the image: %w", err)
			}
			return nil
		},
	}
	cmd.Flags().BoolVar(&printDockerfile, "dockerfile", false, "print rkcy's Dockerfile instead, as the start for one of your own")
	return cmd
}
