package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Session is a connection for ad hoc SQL statements.
type Session struct{ conn *pgx.Conn }

// Result is the result of one statement.
type Result struct {
	Columns []string
	// Rows holds the first rows as text, with nil for NULL. More is the number of rows omitted.
	Rows [][]*string
	More int
	// Done is the command tag, such as "SELECT 3".
	Done string
}

// OpenSession connects to the database. Transactions default to read-only unless write is true.
func OpenSession(ctx context.Context, dsn string, write bool) (*Session, error) {
	cfg, err := ParseDSN(dsn)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "postgres: %w", err)
	}
	if !write {
		cfg.ConnConfig.RuntimeParams["default_transaction_read_only"] = "on"
	}
	conn, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, unavailable(fmt.Errorf("postgres: %w", Describe(err)))
	}
	return &Session{conn}, nil
}

// Close ends the session.
func (s *Session) Close(ctx context.Context) error { return s.conn.Close(ctx) }

// Exec runs semicolon-separated statements and returns the results of the successful ones. The last
// argument limits the number of rows in each result.
func (s *Session) Exec(ctx context.Context, sql string, most int) (answers []Result, err error) {
	results := s.conn.PgConn().Exec(ctx, sql)
	for results.NextResult() {
		r := results.ResultReader()
		a := Result{}
		for _, f := range r.FieldDescriptions() {
			a.Columns = append(a.Columns, f.Name)
		}
		for r.NextRow() {
			if len(a.Rows) == most {
				a.More++
				continue
			}
			a.Rows = append(a.Rows, texts(r))
		}
		done, err := r.Close()
		if err != nil {
			break // results.Close returns the same error
		}
		a.Done = done.String()
		answers = append(answers, a)
	}
	if err := results.Close(); err != nil {
		return answers, txn.Errorf(errcode.FailedPrecondition, "%w", Describe(err))
	}
	return answers, nil
}

func texts(r *pgconn.ResultReader) []*string {
	row := make([]*string, len(r.Values()))
	for i, v := range r.Values() {
		if v != nil {
			text := string(v)
			row[i] = &text
		}
	}
	return row
}
