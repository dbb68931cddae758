package pg

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	platformTable = "rkcy_platform"

	// platformOutdated is true if the database follows log $1, and its copy ends before offset $2 of that log.
	platformOutdated = `EXISTS (SELECT FROM ` + pgtable.PositionTable + ` WHERE log_id = $1 AND diverged = '')
AND NOT EXISTS (SELECT FROM ` + platformTable + ` WHERE log_id = $1 AND next_offset >= $2)`
	insertPlatform = `INSERT INTO ` + platformTable + ` AS p (log_id, next_offset, state) SELECT $1::text, $2::bigint, $3::bytea`
	onPlatformRow  = ` ON CONFLICT (single) DO UPDATE SET log_id = EXCLUDED.log_id, ` +
		`next_offset = EXCLUDED.next_offset, state = EXCLUDED.state`
	// updatePlatform repeats the comparison on the locked row, because several storage processes write it.
	updatePlatform = insertPlatform + ` WHERE ` + platformOutdated + onPlatformRow + ` WHERE p.log_id <> $1 OR p.next_offset < $2`
)

// PlatformCopy is a database's copy of the state of the platform topic; see registry.State.Durable. It is safe for
// concurrent use.
type PlatformCopy struct{ Target *Target }

// Outdated reports whether Update would write a state with the given offset.
func (c PlatformCopy) Outdated(ctx context.Context, logID string, offset int64) (outdated bool, err error) {
	if err := c.Target.pool.QueryRow(ctx, "SELECT "+platformOutdated, logID, offset).Scan(&outdated); err != nil {
		return false, fmt.Errorf("postgres: read %s: %w", platformTable, pgclient.Describe(err))
	}
	return outdated, nil
}

// Update stores a state of the given log, unless the database does not follow that log, or has a later state.
func (c PlatformCopy) Update(ctx context.Context, logID string, state *rkcyv1.PlatformSnapshot) error {
	return c.write(ctx, updatePlatform, logID, state)
}

// Replace stores the state with which a new log begins.
func (c PlatformCopy) Replace(ctx context.Context, logID string, state *rkcyv1.PlatformSnapshot) error {
	return c.write(ctx, insertPlatform+onPlatformRow, logID, state)
}

func (c PlatformCopy) write(ctx context.Context, sql, logID string, state *rkcyv1.PlatformSnapshot) error {
	raw, err := proto.MarshalOptions{}.MarshalAppend([]byte{}, state) // nil would be NULL
	if err == nil {
		_, err = c.Target.pool.Exec(ctx, sql, logID, state.GetOffset(), raw)
	}
	if err != nil {
		return fmt.Errorf("postgres: write %s: %w", platformTable, pgclient.Describe(err))
	}
	return nil
}

// Read returns the stored state, or nil if there is none.
func (c PlatformCopy) Read(ctx context.Context) (*rkcyv1.PlatformSnapshot, error) {
	var raw []byte
	state := &rkcyv1.PlatformSnapshot{}
	err := c.Target.pool.QueryRow(ctx, "SELECT state FROM "+platformTable).Scan(&raw)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil, nil // nil means that no state is stored
	}
	if err := errors.Join(err, proto.Unmarshal(raw, state)); err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", platformTable, pgclient.Describe(err))
	}
	return state, nil
}
