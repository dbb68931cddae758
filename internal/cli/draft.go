package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// draftName matches valid migration names.
var draftName = regexp.MustCompile(`^[a-z0-9_]{1,60}$`)

func newDraft(app node.Application) *cobra.Command {
	var file fileFlags
	var timeout time.Duration
	var name, dir string
	cmd := &cobra.Command{
		Use:   "draft",
		Short: "Generate a draft migration for missing tables and columns",
		Long: `Compare the tables of the primary storage target with the program's Concerns, and
generate a migration that adds whatever is missing. Review the draft before you use it.
The database must have all of the program's migrations, so run "db migrate" first.
A second migration builds the new indexes of existing tables concurrently, and drops those
of removed fields. It never drops an index or a constraint that you have added by hand.

Where you need to make a decision, such as whether a column is new or renamed, the draft
contains the comment "-- To be done by hand". The "db migrate" and "run" commands reject a
migration that still contains this comment. When you have finished the migration, rebuild
the program and run "db migrate".`,
		Example: "  " + app.Name + " db draft --name character_level --dir db/migrations",
		Args:    noArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if !draftName.MatchString(name) {
				return usagef("--name %q does not match %s", name, draftName)
			}
			ctx, cancel := context.WithTimeout(cmd.Context(), timeout)
			defer cancel()
			return file.withDatabase(ctx, cmd, app, func(ctx context.Context, cfg platformfile.Config) error {
				primary, err := primaryOf(cfg)
				if err != nil {
					return err
				}
				return writeDraft(ctx, cmd, app, primary, name, dir)
			})
		},
	}
	file.add(cmd, app)
	f := cmd.Flags()
	f.StringVar(&name, "name", "draft", "name of the migration")
	f.StringVar(&dir, "dir", "",
		"write the migration to this directory, as a numbered file NNNNN_NAME.sql (default: print it to standard output)")
	f.DurationVar(&timeout, "timeout", time.Minute, "time limit for the command")
	return cmd
}

func writeDraft(ctx context.Context, cmd *cobra.Command, app node.Application, primary *platformv1.Target, name, dir string) error {
	target, err := openTarget(app, primary, nil)
	if err != nil {
		return err
	}
	defer target.Close()
	var drafts []draft
	if err = pgmigrate.CheckDraftable(ctx, primary.GetDsn(), app.Migrations); err == nil {
		drafts, err = draftMigrations(ctx, target, name)
	}
	if err == nil && len(drafts) == 0 { // a draft cannot mend everything
		err = pg.CheckCurrent(ctx, target, app.Migrations)
	}
	if err != nil {
		return fmt.Errorf("storage target %s: %w", primary.GetName(), err)
	}
	out := cmd.OutOrStdout()
	if len(drafts) == 0 {
		_, err := terminal.Fprintf(out,
			"%s: the schema is up to date; if you changed a .proto file, generate the code and rebuild first\n",
			primary.GetName())
		return err
	}
	if dir != "" {
		return saveDrafts(drafts, app.Migrations, dir, out)
	}
	text := drafts[0].text
	for _, d := range drafts[1:] {
		text += "\n-- Save the rest as a second migration.\n" + d.text
	}
	_, err = io.WriteString(out, text)
	return err
}

// draft is a migration that has no number yet.
type draft struct{ name, text string }

// draftMigrations returns the migrations that a database needs, in order: at most one for tables and columns, and one
// for indexes.
func draftMigrations(ctx context.Context, target *pg.Target, name string) ([]draft, error) {
	tables, err := target.Draft(ctx)
	if err != nil {
		return nil, err
	}
	indexes, err := target.DraftIndexes(ctx)
	drafts := []draft{{name, tables}, {name + "_indexes", indexes}}
	return slices.DeleteFunc(drafts, func(d draft) bool { return d.text == "" }), err
}

// saveDrafts writes drafts to dir, with the numbers that follow those of the known migrations.
func saveDrafts(drafts []draft, known fs.FS, dir string, out io.Writer) error {
	number, err := nextMigration(known, dir)
	if err != nil {
		return err
	}
	for i, d := range drafts {
		path := filepath.Join(dir, fmt.Sprintf("%05d_%s.sql", number+int64(i), d.name))
		// Never overwrite a file: it may already have been reviewed.
		f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644) //nolint:gosec // source files are meant to be world-readable
		if err != nil {
			return usagef("%w", err)
		}
		_, err = f.WriteString(d.text)
		if err := errors.Join(err, f.Close()); err != nil {
			return err
		}
		if _, err := terminal.Fprintf(out, "wrote %s; review it before you commit it\n", path); err != nil {
			return err
		}
	}
	return nil
}

// nextMigration returns the number that follows the program's last migration. It fails if dir has a
// migration that is not built into the program, because the new draft would repeat its changes.
func nextMigration(known fs.FS, dir string) (int64, error) {
	built, builtErr := pgmigrate.Numbers(known)
	written, writtenErr := pgmigrate.Numbers(os.DirFS(dir))
	if err := errors.Join(builtErr, writtenErr); err != nil {
		return 0, err
	}
	for _, name := range slices.Sorted(maps.Keys(written)) {
		if _, ok := built[name]; !ok {
			return 0, usagef("the program was built without %s; rebuild it, or delete the file, before drafting another migration",
				filepath.Join(dir, name))
		}
	}
	var last int64
	for _, number := range built {
		last = max(last, number)
	}
	return last + 1, nil
}
