package pg_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/fstest"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestCodeOfRecognizesOutages(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		err  error
		want errcode.Code
	}{
		"no error":              {nil, 0},
		"server shutdown":       {pgclient.Describe(&pgconn.PgError{Code: "57P01"}), errcode.Unavailable},
		"connection reset":      {pgclient.Describe(&net.OpError{Op: "read", Err: syscall.ECONNRESET}), errcode.Unavailable},
		"connection closed":     {pgclient.Describe(io.ErrUnexpectedEOF), errcode.Unavailable},
		"timeout":               {fmt.Errorf("query: %w", pgclient.Describe(context.DeadlineExceeded)), errcode.Unavailable},
		"wrong password":        {pgclient.Describe(&pgconn.PgError{Code: "28P01"}), errcode.Unauthenticated},
		"syntax error":          {pgclient.Describe(&pgconn.PgError{Code: "42601"}), errcode.Internal},
		"undecodable row":       {pgclient.Describe(errors.New("cannot scan NULL")), errcode.Internal},
		"truncated file":        {&fs.PathError{Op: "read", Err: io.ErrUnexpectedEOF}, errcode.Internal},
		"error that has a code": {txn.Errorf(errcode.Internal, "%w", pgclient.Describe(io.ErrUnexpectedEOF)), errcode.Internal},
	} {
		if got := pgclient.CodeOf(c.err); got != c.want {
			t.Errorf("%s: CodeOf(%v) = %v, want %v", name, c.err, got, c.want)
		}
	}
}

// disconnect ends its own session with the error that a server sends when it shuts down.
const disconnect = "SELECT pg_terminate_backend(pg_backend_pid()), pg_sleep(60);"

// missingFile fails with SQLSTATE 58P01, which is in the class of system errors, but keeps the session.
const missingFile = "SELECT pg_read_file('missing');"

func TestSessionDistinguishesDisconnectFromRejection(t *testing.T) {
	t.Parallel()
	dsn := devpostgres.Test(t).NewDatabase(t)
	for _, write := range []bool{false, true} {
		s, err := pg.OpenSession(t.Context(), dsn, write)
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(t.Context())
		if _, err := s.Exec(t.Context(), missingFile, 1); pgclient.CodeOf(err) != errcode.FailedPrecondition {
			t.Errorf("write=%t: missing file: got %v (%v), want FailedPrecondition", write, err, pgclient.CodeOf(err))
		}
		_, err = s.Exec(t.Context(), disconnect, 1)
		if pgclient.CodeOf(err) != errcode.Unavailable || strings.Contains(err.Error(), "may have been committed") != write {
			t.Errorf("write=%t: disconnect: got %v (%v), want Unavailable, with a warning only for writes",
				write, err, pgclient.CodeOf(err))
		}
		if _, err := s.Tables(t.Context(), "any"); pgclient.CodeOf(err) != errcode.Unavailable {
			t.Errorf("write=%t: Tables after the disconnect: got %v (%v), want Unavailable", write, err, pgclient.CodeOf(err))
		}
	}
}

func TestMigrateDistinguishesDisconnectFromFailure(t *testing.T) {
	t.Parallel()
	dsn := devpostgres.Test(t).NewDatabase(t)
	for text, want := range map[string]errcode.Code{
		"-- +goose Up\n" + missingFile:                          errcode.Internal,
		"-- +goose Up\n" + disconnect:                           errcode.Unavailable,
		"-- +goose NO TRANSACTION\n-- +goose Up\n" + disconnect: errcode.Unavailable,
	} {
		_, err := pgmigrate.Up(t.Context(), dsn, fstest.MapFS{"00001_a.sql": {Data: []byte(text)}}, nil)
		if pgclient.CodeOf(err) != want || !strings.Contains(err.Error(), "00001_a.sql") {
			t.Errorf("%q: got %v (%v), want %v and the name of the migration", text, err, pgclient.CodeOf(err), want)
		}
	}
}
