package scaffold

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	"github.com/rocketcycle/rocketcycle/internal/cli/program"
	"github.com/rocketcycle/rocketcycle/internal/tool/codegen/compile"
	"github.com/rocketcycle/rocketcycle/internal/tool/deploy"
	"github.com/rocketcycle/rocketcycle/internal/tool/devloop"
	"github.com/rocketcycle/rocketcycle/internal/tool/importer"
)

// Tool returns the command line of rkcy.
func Tool() *cobra.Command {
	root := program.NewRoot("rkcy", "Create and develop Rocketcycle projects",
		`Create and develop Rocketcycle projects. A project's own program manages its platform.

  rkcy new NAME   create a project
  rkcy dev        run it, and restart it after each change
  rkcy gen        regenerate its code after changing a .proto file
  rkcy deploy     put it on a server`)
	root.AddCommand(Commands()...)
	return root
}

// Commands returns the subcommands of rkcy.
func Commands() []*cobra.Command {
	dev := devloop.Command(
		devloop.Step{Reads: isGenSource, Run: regenerate},
		devloop.Step{Reads: isPageSource, Run: preparePage, Optional: true},
		devloop.Step{Reads: isPageManifest, Helpers: new(pageServer).helpers, Optional: true},
	)
	return append([]*cobra.Command{newNew(), dev, newGen(), newPage(), newImport(), newGuard()}, deploy.Commands()...)
}

func usage(err error) error { return &edgecmd.ExitError{Code: edgecmd.ExitUsage, Err: err} }

func refused(err error) error { return &edgecmd.ExitError{Code: edgecmd.ExitRefused, Err: err} }

func newNew() *cobra.Command {
	var module, dir, replace string
	var empty, accounts bool
	source := importer.Config{Protos: "proto", Out: importedFile}
	cmd := &cobra.Command{
		Use:   "new [NAME]",
		Short: "Create a new project, with sample code or from an existing database",
		Long: `Create a new project with one sample Concern (an entity type), one sample transaction,
a live web page, and tests. The project is ready to build and run:

  rkcy new ledger
  cd ledger
  make dev                 # runs it, and restarts it after each change
  make test

With --accounts, users sign up, log in and reset their passwords on that page.

With --empty, the project has no sample. It runs once you have declared a Concern.

With --from, it has neither sample nor page. Instead, the tables of a PostgreSQL database become
its Concerns, as with "rkcy import", and it serves an API to create, read, update and delete
their rows. Without --table, the command takes every table on the search path that it can
import, and reports the others. It changes nothing in the database. "make run" then adds the
platform's tables to that database, and runs on it with an embedded broker.

NAME is the name of the program and of its platform. With --from, it defaults to the name of
the database. If the project's directory already exists, it must be empty. The project
depends on the version of Rocketcycle that this rkcy program was built from. If you built
rkcy from a source checkout, the project uses that checkout.`,
		Example: "  rkcy new ledger --module example.com/ledger\n  rkcy new tickets --empty --accounts\n" +
			"  rkcy new --from postgres://shop@127.0.0.1/shop",
		Args: func(cmd *cobra.Command, args []string) error {
			if len(args) > 1 || len(args) == 0 && source.DSN == "" {
				return usage(fmt.Errorf("%s takes one argument, the name of the project, but got %d; see %s --help",
					cmd.CommandPath(), len(args), cmd.CommandPath()))
			}
			return nil
		},
		RunE: func(cmd *cobra.Command, args []string) error {
			if (empty || accounts) && source.DSN != "" {
				return usage(errors.New("--from cannot be combined with --empty or --accounts"))
			}
			name, err := projectName(args, source)
			if err != nil {
				return usage(err)
			}
			p, err := newProject(cmd.Context(), name, module, dir, replace)
			if err != nil {
				return usage(err)
			}
			p.Empty = empty
			p.Accounts = accounts
			if source.DSN != "" {
				if err := p.adopt(cmd.Context(), source, cmd.OutOrStdout()); err != nil {
					return importError(err)
				}
			}
			return p.create(cmd.Context(), cmd.OutOrStdout(), cmd.ErrOrStderr())
		},
	}
	cmd.Flags().StringVar(&module, "module", "", "`PATH` of the Go module (default: the project's name)")
	cmd.Flags().StringVar(&dir, "dir", "", "create the project in the directory `DIR` (default: the project's name)")
	cmd.Flags().StringVar(&replace, "replace", "", "`PATH` of a checkout of rocketcycle to build with (default: the source of this rkcy)")
	cmd.Flags().BoolVar(&accounts, "accounts", false, "add sign-up and login")
	cmd.Flags().BoolVar(&empty, "empty", false, "leave out the sample")
	cmd.Flags().StringVar(&source.DSN, "from", "",
		"`ADDRESS` of a database whose tables become the Concerns, as postgres://user:password@host:port/name")
	tableFlags(cmd, &source)
	return cmd
}

// create writes the project's files and generates its code.
func (p *project) create(ctx context.Context, stdout, stderr io.Writer) error {
	files, err := p.files()
	if err != nil {
		return err
	}
	if p.Replace != "" {
		sums, err := p.sums()
		if err != nil {
			return err
		}
		files = append(files, compile.File{Name: "go.sum", Content: sums})
	}
	if err := compile.Write(p.dir, append(files, p.imported...)); err != nil {
		return err
	}
	next := "make dev    # then open http://localhost:11370"
	if p.Empty {
		next = "# declare a Concern in " + p.place("proto/app.proto") + ", and list it in main.go\n  " + next
	}
	if p.dsn != "" {
		if err := datadir.RecordDatabase(filepath.Join(p.dir, "."+p.Name), p.dsn); err != nil {
			return err
		}
		next = "make dev\n  build/" + p.Name + " edge --help"
	}
	again := func(err error, how string) error {
		return fmt.Errorf("%w\nthe project is in %s; fix the problem, then run this command in that directory: %s", err, p.dir, how)
	}
	_, _ = fmt.Fprintln(stderr, "Downloading the dependencies and building the code generators.")
	// Download the generator tools first. The -e flag makes go mod tidy ignore imports of the
	// generated packages, which do not exist yet.
	var output bytes.Buffer
	if _, err := goCommand(ctx, p.dir, &output, "mod", "tidy", "-e"); err != nil {
		return again(fmt.Errorf("%w\n%s", err, bytes.TrimSpace(output.Bytes())), "go mod tidy -e && go tool rkcy gen && go mod tidy")
	}
	code, err := generate(ctx, p.dir, "proto", stderr)
	if err != nil {
		return again(err, "go tool rkcy gen && go mod tidy")
	}
	if err := compile.Write(filepath.Join(p.dir, "proto"), code); err != nil {
		return err
	}
	if _, err := goCommand(ctx, p.dir, stderr, "mod", "tidy"); err != nil {
		return again(err, "go mod tidy")
	}
	_, err = fmt.Fprintf(stdout, "Created %s in directory %s. Next:\n\n  cd %s\n  %s\n", p.Name, p.dir, p.dir, next)
	return err
}

// sums returns an initial go.sum for the project, by merging the go.sum files of the platform's
// checkout. go mod tidy later removes the entries that the project does not need.
func (p *project) sums() (string, error) {
	var lines []string
	for _, name := range []string{"go.sum", filepath.Join("tools", "go.sum")} {
		raw, err := os.ReadFile(filepath.Join(p.Replace, name))
		if err != nil {
			return "", err
		}
		lines = append(lines, strings.Split(strings.TrimSpace(string(raw)), "\n")...)
	}
	slices.Sort(lines)
	return strings.Join(slices.Compact(lines), "\n") + "\n", nil
}
