package cli

import (
	"context"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
)

// maxSQLRows is the number of rows shown for each statement.
const maxSQLRows = 1000

func newSQL(app node.Application) *cobra.Command {
	var file fileFlags
	var write bool
	cmd := &cobra.Command{
		Use:   "sql STATEMENTS",
		Short: "Run SQL statements on the primary database",
		Long: `Run SQL statements on the primary database and show up to 1000 rows of each result.
For an interactive session, use psql.

The tables are only a copy of the platform's committed state, and lag slightly behind it.
Statements are therefore read-only by default. With --write, statements may change rows,
except in the tables of Concerns, which have a write guard. Change those with
"instance create", "instance update", "instance delete", "instance load" or a job.`,
		Example: "  " + app.Name + " db sql \"SELECT count(*) FROM " + firstConcern(app) + "\"",
		Args:    cobra.MinimumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			return file.withDatabase(cmd.Context(), cmd, app, func(ctx context.Context, cfg platformfile.Config) error {
				t, err := primaryOf(cfg)
				if err != nil {
					return err
				}
				s, err := pg.OpenSession(ctx, t.GetDsn(), write)
				if err != nil {
					return err
				}
				defer func() { _ = s.Close(context.WithoutCancel(ctx)) }()
				return runSQL(ctx, s, strings.Join(args, " "), cmd.OutOrStdout())
			})
		},
	}
	file.add(cmd, app)
	cmd.Flags().BoolVar(&write, "write", false, "allow the SQL statements to change rows; by default they are read-only")
	return cmd
}

// runSQL runs statements and prints their results.
func runSQL(ctx context.Context, s *pg.Session, sql string, out io.Writer) error {
	answers, err := s.Exec(ctx, sql, maxSQLRows)
	for _, a := range answers {
		if err := printAnswer(out, a); err != nil {
			return err
		}
	}
	return err
}

func printAnswer(out io.Writer, a pg.Result) error {
	w := tabwriter.NewWriter(out, 0, 8, 2, ' ', 0)
	line := func(n int, value func(int) string) {
		for i := range n {
			end := "\t"
			if i == n-1 {
				end = "\n"
			}
			_, _ = terminal.Fprintf(w, "%s"+end, value(i))
		}
	}
	line(len(a.Columns), func(i int) string { return a.Columns[i] })
	for _, row := range a.Rows {
		line(len(row), func(i int) string {
			if row[i] == nil {
				return "NULL"
			}
			return *row[i]
		})
	}
	if a.More > 0 {
		_, _ = terminal.Fprintf(w, "and %d more rows\n", a.More)
	}
	if err := w.Flush(); err != nil || len(a.Columns) > 0 {
		return err
	}
	_, err := terminal.Fprintf(out, "%s\n", a.Done)
	return err
}
