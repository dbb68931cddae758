package pg

import (
	"context"
	"fmt"
	"time"
)

const (
	// eraseBatch limits the rows that one statement deletes.
	eraseBatch = 1000

	erasureTable   = "rkcy_erasure"
	insertErasures = `INSERT INTO ` + erasureTable + ` SELECT unnest($1::text[]) ON CONFLICT DO NOTHING`
	selectMissing  = `SELECT ARRAY(SELECT u FROM unnest($1::text[]) AS u WHERE NOT EXISTS (SELECT FROM ` + erasureTable + ` WHERE id = u))`

	// namingInbox selects all inbox commands of each transaction that has a command on one of the
	// instances.
	namingInbox = ` FROM ` + inboxTable + ` WHERE transaction IN (SELECT transaction FROM ` + inboxTable +
		` WHERE concern = $1 AND key = ANY($2::text[]))`
	countInbox   = `SELECT count(*), count(*) FILTER (WHERE answered IS NULL)` + namingInbox
	eraseInbox   = `DELETE` + namingInbox + ` AND (answered IS NOT NULL OR $3::boolean)`
	selectBefore = `SELECT EXISTS (SELECT FROM ` + outcomeTable +
		` WHERE NOT history AND written < $1), EXISTS (SELECT FROM ` + inboxTable + ` WHERE answered < $1)`
)

// Eraser removes copies of application data from the platform's own tables in a Target. It is safe for
// concurrent use.
type Eraser struct{ Target *Target }

// DeleteExpired deletes the outcome records that neither a retry within the window nor the history needs, and the inbox
// commands whose response is older than InboxRetention. The history begins at since.
func (e Eraser) DeleteExpired(ctx context.Context, window time.Duration, since time.Time) error {
	for deleted := int64(eraseBatch); deleted == eraseBatch; {
		tag, err := e.Target.pool.Exec(ctx, deleteOutcomes, window+expiryMargin, since, eraseBatch)
		if err != nil {
			return fmt.Errorf("postgres: delete expired rows of %s: %w", outcomeTable, Describe(err))
		}
		deleted = tag.RowsAffected()
	}
	if _, err := e.Target.pool.Exec(ctx, trimInbox, InboxRetention); err != nil {
		return fmt.Errorf("postgres: delete expired rows of %s: %w", inboxTable, Describe(err))
	}
	return nil
}

// Before reports whether the database has idempotency records that were written before the given time with the history
// off, so that an erasure cannot find them, and whether it has inbox commands that received their response before that time.
func (e Eraser) Before(ctx context.Context, at time.Time) (records, commands bool, err error) {
	if err := e.Target.pool.QueryRow(ctx, selectBefore, at).Scan(&records, &commands); err != nil {
		return false, false, fmt.Errorf("postgres: %w", Describe(err))
	}
	return records, commands, nil
}

// CountCommands counts the commands in the inbox that belong to a transaction on any of the instances, and
// those among them that have no response yet.
func (e Eraser) CountCommands(ctx context.Context, concern string, keys []string) (all, pending int, err error) {
	if err := e.Target.pool.QueryRow(ctx, countInbox, concern, keys).Scan(&all, &pending); err != nil {
		return 0, 0, fmt.Errorf("postgres: search %s: %w", inboxTable, Describe(err))
	}
	return all, pending, nil
}

// DeleteCommands deletes the commands that CountCommands counts. It keeps those without a response unless
// pending is true.
func (e Eraser) DeleteCommands(ctx context.Context, concern string, keys []string, pending bool) error {
	if _, err := e.Target.pool.Exec(ctx, eraseInbox, concern, keys, pending); err != nil {
		return fmt.Errorf("postgres: delete from %s: %w", inboxTable, Describe(err))
	}
	return nil
}

// Record notes that the database has been through the erasures with the given IDs.
func (e Eraser) Record(ctx context.Context, ids ...string) error {
	if _, err := e.Target.pool.Exec(ctx, insertErasures, ids); err != nil {
		return fmt.Errorf("postgres: write %s: %w", erasureTable, Describe(err))
	}
	return nil
}

// MissingErasures returns those of the IDs that have not been passed to Record.
func (e Eraser) MissingErasures(ctx context.Context, ids []string) (missing []string, err error) {
	if err := e.Target.pool.QueryRow(ctx, selectMissing, ids).Scan(&missing); err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", erasureTable, Describe(err))
	}
	return missing, nil
}
