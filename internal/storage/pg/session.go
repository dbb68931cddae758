package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Session is a connection for ad hoc SQL statements.
type Session struct {
	conn  *pgx.Conn
	write bool
}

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
	cfg, err := pgclient.ParseDSN(dsn)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "postgres: %w", err)
	}
	conn, err := pgx.ConnectConfig(ctx, cfg.ConnConfig)
	if err != nil {
		return nil, pgclient.Unavailable(fmt.Errorf("postgres: %w", pgclient.Describe(err)))
	}
	return &Session{conn, write}, nil
}

// Close ends the session.
func (s *Session) Close(ctx context.Context) error { return s.conn.Close(ctx) }

// Exec runs semicolon-separated statements and returns the results of the successful ones. The last
// argument limits the number of rows in each result. Behind a connection pooler, Exec rejects
// statements that change the session. If the connection is lost, the error has the code Unavailable
// and the outcome of a write is unknown.
func (s *Session) Exec(ctx context.Context, sql string, most int) (answers []Result, err error) {
	if pgclient.IsPooled(s.conn) {
		if err := pgclient.RejectSessionState(sql); err != nil {
			return nil, err
		}
	}
	if s.write {
		answers, err = collectResults(s.conn.PgConn().Exec(ctx, sql), most)
	} else {
		answers, err = s.execReadOnly(ctx, sql, most)
	}
	if err == nil {
		return answers, nil
	}
	err = pgclient.Describe(err)
	if s.write && pgclient.IsDisconnect(err) {
		err = fmt.Errorf("%w; the statements may have been committed, so check the data before you repeat them", err)
	}
	return answers, pgclient.StatementError(err)
}

// execReadOnly runs statements in a read-only transaction, and begins another one whenever a
// statement ends it. A pooler would reject or ignore default_transaction_read_only.
func (s *Session) execReadOnly(ctx context.Context, sql string, most int) (answers []Result, err error) {
	conn := s.conn.PgConn()
	defer func() {
		if conn.TxStatus() != 'I' {
			_, _ = s.conn.Exec(ctx, "ROLLBACK") // fails only if the connection is unusable
		}
	}()
	for _, statement := range pgclient.SplitStatements(sql) {
		if conn.TxStatus() == 'I' {
			if _, err := s.conn.Exec(ctx, "BEGIN READ ONLY"); err != nil {
				return answers, err
			}
		}
		// The extended protocol accepts only one statement, so none can hide after a COMMIT.
		work := &pgconn.Batch{}
		work.ExecParams(statement.Text, nil, nil, nil, nil)
		more, err := collectResults(conn.ExecBatch(ctx, work), most)
		if answers = append(answers, more...); err != nil {
			return answers, err
		}
	}
	return answers, nil
}

// collectResults returns the results of the successful statements, each with up to most rows.
func collectResults(results *pgconn.MultiResultReader, most int) (answers []Result, err error) {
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
	return answers, results.Close()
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
