package pgclient

import (
	"context"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
)

// NewWritePool returns a pool for work that is retried until it succeeds. It does not connect.
//
// A session keeps the settings that its database and its role had when it began. One that began during a spell of
// default_transaction_read_only, or of a short statement_timeout, would fail every retry long after an operator has reset
// the setting. The pool therefore replaces its connections after each error that such a setting can cause.
func NewWritePool(cfg *pgxpool.Config) (pool *pgxpool.Pool, err error) {
	cfg = cfg.Copy()
	cfg.MinConns, cfg.MinIdleConns = 0, 0 // so that no error can arrive before the pool is returned
	keepOpen := cfg.ConnConfig.OnPgError
	cfg.ConnConfig.OnPgError = func(conn *pgconn.PgConn, e *pgconn.PgError) bool {
		if HasCode(e, ReadOnly, QueryCanceled, LockNotAvailable) {
			pool.Reset() // connections in use are closed when they are released
		}
		return keepOpen(conn, e)
	}
	return pgxpool.NewWithConfig(context.Background(), cfg)
}
