package pg

import (
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

// selectTimeline returns "CLUSTER/TIMELINE". A primary and its standbys have the same cluster, and each promotion
// starts a higher timeline. That has eight hexadecimal digits, so timelines can be compared as strings.
const selectTimeline = `SELECT system_identifier || '/' || left(pg_walfile_name(pg_current_wal_lsn()), 8) FROM pg_control_system()`

// timelines keeps a Target away from former primaries. See docs/design/health.md#a-former-primary.
type timelines struct {
	// disconnect closes all connections.
	disconnect func()

	mu sync.Mutex
	// highest holds the highest known timeline of each cluster. A database that is restored from a dump is in another
	// cluster, whose timelines are unrelated.
	highest map[string]string
	// cluster is that of the server that was last accepted.
	cluster string
}

// Timeline implements writer.ReplicatedTarget.
func (t *timelines) Timeline() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.highest[t.cluster]
}

// RequireTimeline implements writer.ReplicatedTarget.
func (t *timelines) RequireTimeline(timeline string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	cluster, _, _ := strings.Cut(timeline, "/")
	if timeline <= t.highest[cluster] {
		return
	}
	t.highest[cluster] = timeline
	if cluster == t.cluster { // the open connections lead to the former primary
		t.disconnect()
	}
}

// checkTimeline returns ErrAbandoned if conn leads to a former primary.
func (t *timelines) checkTimeline(ctx context.Context, conn *pgconn.PgConn) error {
	timeline, err := pgclient.QueryText(ctx, conn, selectTimeline)
	if _, refused := errors.AsType[*pgconn.PgError](err); refused && !conn.IsClosed() { // a hosted service may withhold the functions
		return nil
	}
	if err != nil {
		return err
	}
	t.RequireTimeline(timeline)
	t.mu.Lock()
	defer t.mu.Unlock()
	cluster, _, _ := strings.Cut(timeline, "/")
	if timeline < t.highest[cluster] {
		return pgtable.ErrAbandoned
	}
	t.cluster = cluster
	return nil
}
