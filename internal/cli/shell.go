package cli

import (
	"bufio"
	"context"
	"io"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/rocketcycle/rocketcycle/internal/base/terminal"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
)

// shellRows is how many rows of an answer are shown.
const shellRows = 1000

func newShell(app node.Application) *cobra.Command {
	var file fileFlags
	var write bool
	cmd := &cobra.Command{
		Use:   "shell [SQL]",
		Short: "Ask the primary database in SQL",
		Long: `Ask the primary database in SQL: what is given, or what is typed, up to a line that
ends with a semicolon. Nothing has to be installed.

Rows are a copy of what transactions have committed, and arrive a moment later. So the
database refuses changes; with --write it takes them, and processors that have the
instance in memory do not learn of it.`,
		Example: "  " + app.Name + " db shell\n  " + app.Name + " db shell \"SELECT count(*) FROM " + firstConcern(app) + "\"",
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			return file.withDatabase(cmd.Context(), cmd, app, func(ctx context.Context, cfg platformfile.Config) error {
				t, err := primaryOf(cfg)
				if err != nil {
					return err
				}
				s, err := postgres.OpenSession(ctx, t.GetDsn(), write)
				if err != nil {
					return err
				}
				defer func() { _ = s.Close(context.WithoutCancel(ctx)) }()
				if len(args) > 0 {
					return ask(ctx, s, strings.Join(args, " "), cmd.OutOrStdout())
				}
				return converse(ctx, s, cmd)
			})
		},
	}
	file.add(cmd, app)
	cmd.Flags().BoolVar(&write, "write", false, "let statements change rows")
	return cmd
}

// converse asks what is typed. Only where nobody sits at a terminal does an error end it.
func converse(ctx context.Context, s *postgres.Session, cmd *cobra.Command) error {
	in, ok := cmd.InOrStdin().(*os.File)
	person := ok && term.IsTerminal(int(in.Fd())) //nolint:gosec // a file descriptor
	prompt := func(text string) {
		if person {
			_, _ = io.WriteString(cmd.ErrOrStderr(), text)
		}
	}
	lines := make(chan string)
	go func() { // ends with the input, or with the process
		defer close(lines)
		for r := bufio.NewReader(cmd.InOrStdin()); ; {
			line, err := r.ReadString('\n')
			if line != "" {
				select {
				case lines <- line:
				case <-ctx.Done():
					return
				}
			}
			if err != nil {
				return
			}
		}
	}()
	sql := ""
	prompt("SQL> ")
	for {
		var line string
		more := false
		select {
		case line, more = <-lines:
		case <-ctx.Done():
			prompt("\n")
			return nil
		}
		sql += line
		if more && !strings.HasSuffix(strings.TrimSpace(sql), ";") {
			if strings.TrimSpace(sql) != "" {
				prompt("...> ")
			}
			continue
		}
		if strings.TrimSpace(sql) != "" {
			err := ask(ctx, s, sql, cmd.OutOrStdout())
			if err != nil && !person {
				return err
			}
			if err != nil {
				_, _ = terminal.Fprintf(cmd.ErrOrStderr(), "%v\n", err)
			}
		}
		if !more {
			return nil
		}
		sql = ""
		prompt("SQL> ")
	}
}

// ask runs statements, and shows what they return.
func ask(ctx context.Context, s *postgres.Session, sql string, out io.Writer) error {
	answers, err := s.Ask(ctx, sql, shellRows)
	for _, a := range answers {
		if err := printAnswer(out, a); err != nil {
			return err
		}
	}
	return err
}

func printAnswer(out io.Writer, a postgres.Answer) error {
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
