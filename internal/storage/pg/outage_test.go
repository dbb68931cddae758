package pg_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net"
	"syscall"
	"testing"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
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
		"server shutdown":       {pg.Describe(&pgconn.PgError{Code: "57P01"}), errcode.Unavailable},
		"connection reset":      {pg.Describe(&net.OpError{Op: "read", Err: syscall.ECONNRESET}), errcode.Unavailable},
		"connection closed":     {pg.Describe(io.ErrUnexpectedEOF), errcode.Unavailable},
		"timeout":               {fmt.Errorf("query: %w", pg.Describe(context.DeadlineExceeded)), errcode.Unavailable},
		"wrong password":        {pg.Describe(&pgconn.PgError{Code: "28P01"}), errcode.Unauthenticated},
		"syntax error":          {pg.Describe(&pgconn.PgError{Code: "42601"}), errcode.Internal},
		"undecodable row":       {pg.Describe(errors.New("cannot scan NULL")), errcode.Internal},
		"truncated file":        {&fs.PathError{Op: "read", Err: io.ErrUnexpectedEOF}, errcode.Internal},
		"error that has a code": {txn.Errorf(errcode.Internal, "%w", pg.Describe(io.ErrUnexpectedEOF)), errcode.Internal},
	} {
		if got := pg.CodeOf(c.err); got != c.want {
			t.Errorf("%s: CodeOf(%v) = %v, want %v", name, c.err, got, c.want)
		}
	}
}
