package pg

import (
	"context"
	"fmt"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

const (
	// eraseBatch limits the rows that one statement deletes.
	eraseBatch = 1000

	erasureTable   = "rkcy_erasure"
	insertErasures = `INSERT INTO ` + erasureTable + ` SELECT unnest($1::text[]) ON CONFLICT DO NOTHING`
	selectMissing  = `SELECT ARRAY(SELECT u FROM unnest($1::text[]) AS u WHERE NOT EXISTS (SELECT FROM ` + erasureTable + ` WHERE id = u))`

	selectBefore = `SELECT EXISTS (SELECT FROM ` + outcomeTable + ` WHERE NOT history AND written < $1)`
)

// Eraser removes copies of application data from the platform's own tables in a Target. It is safe for
// concurrent use.
type Eraser struct{ Target *Target }

// DeleteExpired deletes the outcome records that neither a retry within the window nor the history needs.
// The history begins at since.
func (e Eraser) DeleteExpired(ctx context.Context, window time.Duration, since time.Time) error {
	for deleted := int64(eraseBatch); deleted == eraseBatch; {
		tag, err := e.Target.pool.Exec(ctx, deleteOutcomes, window+idempotency.ExpiryMargin, since, eraseBatch)
		if err != nil {
			return fmt.Errorf("postgres: delete expired rows of %s: %w", outcomeTable, pgclient.Describe(err))
		}
		deleted = tag.RowsAffected()
	}
	return nil
}

// Before reports whether the database has idempotency records that were written before the given time with the history
// off, so that an erasure cannot find them.
func (e Eraser) Before(ctx context.Context, at time.Time) (records bool, err error) {
	if err := e.Target.pool.QueryRow(ctx, selectBefore, at).Scan(&records); err != nil {
		return false, fmt.Errorf("postgres: %w", pgclient.Describe(err))
	}
	return records, nil
}

// Record notes that the database has been through the erasures with the given IDs.
func (e Eraser) Record(ctx context.Context, ids ...string) error {
	if _, err := e.Target.pool.Exec(ctx, insertErasures, ids); err != nil {
		return fmt.Errorf("postgres: write %s: %w", erasureTable, pgclient.Describe(err))
	}
	return nil
}

// MissingErasures returns those of the IDs that have not been passed to Record.
func (e Eraser) MissingErasures(ctx context.Context, ids []string) (missing []string, err error) {
	if err := e.Target.pool.QueryRow(ctx, selectMissing, ids).Scan(&missing); err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", erasureTable, pgclient.Describe(err))
	}
	return missing, nil
}
