package pg

import (
	"cmp"
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

const (
	// pingTimeout limits the check of an idle connection before it is reused.
	pingTimeout = 2 * time.Second
	// queryConns and historyConns are the sizes of pools.queries and pools.history.
	queryConns, historyConns = 6, 2
	// queryStatements limits the prepared statements of a connection in those pools. Clients choose the text of a
	// list's statement, and a long one takes megabytes of the server's memory.
	queryStatements = 64
)

// pools holds the connections to a database. Clients decide how many queries there are and how long they take, so
// these never get a connection that a transaction or the storage worker needs. Connections are opened on demand.
type pools struct {
	// pool serves loads, the storage worker and the platform's other work.
	pool *pgxpool.Pool
	// queries serves lists and the application's SQL.
	queries *pgxpool.Pool
	// history serves lookups of outcomes. One that waited behind lists would give up, and search the log instead.
	history *pgxpool.Pool
	*timelines
}

// openPools returns the pools without connecting.
func openPools(cfg Config) (p pools, err error) {
	base, err := pgclient.ParseDSN(cfg.DSN)
	if err != nil {
		return p, err
	}
	base.MinConns, base.MinIdleConns = 0, 0
	base.ConnConfig.ConnectTimeout = cmp.Or(base.ConnConfig.ConnectTimeout, cfg.LoadTimeout)
	base.PingTimeout = pingTimeout
	base.AfterConnect = pgtable.RegisterArrays
	p.timelines = &timelines{highest: map[string]string{}}
	validate := base.ConnConfig.ValidateConnect
	base.ConnConfig.ValidateConnect = func(ctx context.Context, conn *pgconn.PgConn) error { // after an error, the next host is tried
		if err := validate(ctx, conn); err != nil {
			return err
		}
		return p.checkTimeline(ctx, conn)
	}
	sized := func(conns int32, statements int) *pgxpool.Config {
		c := base.Copy()
		c.MaxConns = conns
		c.ConnConfig.StatementCacheCapacity = min(c.ConnConfig.StatementCacheCapacity, statements)
		c.ConnConfig.DescriptionCacheCapacity = statements
		return c
	}
	p.pool, err = pgclient.NewWritePool(sized(cfg.MaxConns, pgclient.StatementCacheSize)) // fails only for an invalid size
	if err != nil {
		return p, err
	}
	base.ConnConfig.Tracer = meter{} // callers pay only for the remaining pools
	p.queries, err = pgxpool.NewWithConfig(context.Background(), sized(queryConns, queryStatements))
	if err != nil {
		return p, err
	}
	p.history, err = pgxpool.NewWithConfig(context.Background(), sized(historyConns, queryStatements))
	p.disconnect = p.reconnect
	return p, err
}

// reconnect replaces all connections. Those in use are closed when they are released.
func (p pools) reconnect() {
	p.pool.Reset()
	p.queries.Reset()
	p.history.Reset()
}

// Close waits for calls in progress and closes all connections.
func (p pools) Close() {
	p.pool.Close()
	p.queries.Close()
	p.history.Close()
}
