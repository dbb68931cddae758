package postgres

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Session is a connection on which a person types statements.
type Session struct{ conn *pgx.Conn }

// Answer is what a statement returned.
type Answer struct {
	Columns []string
	// Rows are the first ones, as text; nil is NULL. More says how many others there are.
	Rows [][]*string
	More int
	// Done is what the server says of it, as SELECT 3.
	Done string
}

// OpenSession connects. Unless write is set, the server refuses changes.
func OpenSession(ctx context.Context, dsn string, write bool) (*Session, error) {
	cfg, err := parse(dsn)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "postgres: %w", err)
	}
	if !write {
		cfg.ConnConfig.RuntimeParams["default_transaction_read_only"] = "on"
	}
	conn, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, unasked(fmt.Errorf("postgres: %w", describe(err)))
	}
	return &Session{conn}, nil
}

// Close ends the session.
func (s *Session) Close(ctx context.Context) error { return s.conn.Close(ctx) }

// Ask runs statements, with semicolons between them, and returns the answers of those
// that succeeded, each with at most so many rows.
func (s *Session) Ask(ctx context.Context, sql string, most int) (answers []Answer, err error) {
	results := s.conn.PgConn().Exec(ctx, sql)
	for results.NextResult() {
		r := results.ResultReader()
		a := Answer{}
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
			break // Close has it, too
		}
		a.Done = done.String()
		answers = append(answers, a)
	}
	if err := results.Close(); err != nil {
		return answers, txn.Errorf(errcode.FailedPrecondition, "%w", describe(err))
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
