package pg

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/history"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// countClients counts the other client sessions of the database. It treats a NULL backend_type as a client,
	// because PostgreSQL hides that column for the sessions of other roles.
	countClients = `SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
AND usesysid IS NOT NULL AND coalesce(backend_type, 'client backend') = 'client backend'`
	// countActiveClients omits the sessions from this session's host that have been idle since $1. The
	// state of other roles' sessions may be hidden, in which case those sessions count as active.
	countActiveClients = countClients + `
AND (state = 'idle' AND state_change < $1 AND client_addr IS NOT DISTINCT FROM inet_client_addr()) IS NOT TRUE`
	// quietPeriod is how long a connection pooler's sessions must stay idle before they count as unused. A
	// process that uses the database cannot stay idle that long, because it reads the position every second.
	quietPeriod = 5 * time.Second

	// replacePosition is a compare-and-set on the log ID and the cut number.
	replacePosition = `INSERT INTO ` + pgtable.PositionTable +
		` AS p (platform, environment, log_id, cut_number, diverged) VALUES ($1, $2, $3, $4, $5)
ON CONFLICT (single) DO UPDATE SET platform = EXCLUDED.platform, environment = EXCLUDED.environment, log_id = EXCLUDED.log_id,
 cut_number = EXCLUDED.cut_number, diverged = EXCLUDED.diverged
WHERE p.log_id = $6 AND p.cut_number = $7`
	resetFrontier = `UPDATE ` + pgtable.PositionTable + ` SET time = NULL, frontier = NULL`

	resetAppliedOffsets = `DELETE FROM ` + appliedOffsetTable
	// resetKeys moves the rows with hashed idempotency keys to generation 0, which no log uses. Their partition
	// numbers are no longer valid, because the new log reuses generation numbers but may have other partition
	// counts. Every partition scans the rows of generations other than its own (see scanTableKeys), so each key is
	// still found.
	resetKeys     = `UPDATE ` + outcomeTable + ` SET generation = 0 WHERE hashed AND generation <> 0`
	resetRejected = `UPDATE ` + pgtable.RejectedTable + ` SET generation = 1, partition = 0`

	selectKeyRows = `SELECT key_terms, CASE WHEN hashed THEN records END FROM ` + outcomeTable
)

// OtherClients returns the number of other sessions in the database. It first closes the target's
// own idle connections, which the server may continue to list for a moment. A connection pooler keeps
// sessions open without clients, so its sessions count only if they are used within quietPeriod.
func (t *Target) OtherClients(ctx context.Context) (n int, err error) {
	t.reconnect()
	// The transaction holds its session, so a pooler has to serve other clients in other sessions.
	err = t.transact(ctx, func(tx pgx.Tx) (err error) {
		if !pgclient.IsPooled(tx.Conn()) {
			return tx.QueryRow(ctx, countClients).Scan(&n)
		}
		if err = pgclient.CheckSpare(ctx, t.pool, tx); err == nil {
			n, err = watchClients(ctx, tx)
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("postgres: count the clients: %w", pgclient.Describe(err))
	}
	return n, nil
}

// watchClients returns the number of active sessions as soon as there are any, or 0 after quietPeriod.
func watchClients(ctx context.Context, tx pgx.Tx) (n int, err error) {
	var since time.Time
	if err := tx.QueryRow(ctx, "SELECT clock_timestamp()").Scan(&since); err != nil {
		return 0, err
	}
	for end := time.Now().Add(quietPeriod); n == 0 && time.Now().Before(end); {
		// A transaction sees one snapshot of pg_stat_activity until it discards it.
		if _, err := tx.Exec(ctx, "SELECT pg_sleep(0.25), pg_stat_clear_snapshot()"); err != nil {
			return 0, err
		}
		if err := tx.QueryRow(ctx, countActiveClients, since).Scan(&n); err != nil {
			return 0, err
		}
	}
	return n, nil
}

// KeyBounds summarizes the idempotency keys that may have been used before a recovery, for the initial state
// of the new log. The bounds cover the keys of all idempotency records in the database, and every key whose
// embedded timestamp is earlier than the argument now.
func (t *Target) KeyBounds(ctx context.Context, now time.Time) (*rkcyv1.IdempotencyBounds, error) {
	bounds := &rkcyv1.IdempotencyBounds{HorizonMs: now.UnixMilli()}
	rows, err := t.pool.Query(ctx, selectKeyRows)
	if err == nil {
		var terms []int64
		var records []byte
		_, err = pgx.ForEachRow(rows, []any{&terms, &records}, func() error {
			entries, err := history.Unpack(records)
			if err != nil {
				return err
			}
			return idempotency.ExtendWithRow(bounds, terms, entries, now.UnixMilli())
		})
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: scan %s: %w", outcomeTable, pgclient.Describe(err))
	}
	return bounds, nil
}

// Detach changes the database's position by compare-and-set: if the database is at from, it stores to.Log,
// to.CutNumber and to.Diverged, and otherwise it returns storageapi.ErrStale. If to.Diverged is not empty, no
// process can use the database until Rebind is called.
func (t *Target) Detach(ctx context.Context, from, to storageapi.Position) error {
	err := t.transact(ctx, func(tx pgx.Tx) error { return setPosition(ctx, tx, from, to) })
	if err != nil {
		return fmt.Errorf("postgres: detach the database from its log: %w", pgclient.Describe(err))
	}
	return nil
}

// Rebind binds the database to the beginning of a new log, and keeps its instances. If discardPending is true, it deletes
// the pending transactions and scheduled calls. It returns storageapi.ErrStale if the database is not at from.
func (t *Target) Rebind(ctx context.Context, from storageapi.Position, log storageapi.Log, discardPending bool) error {
	err := t.transact(ctx, func(tx pgx.Tx) error {
		if err := setPosition(ctx, tx, from, storageapi.Position{Log: log}); err != nil {
			return err
		}
		return t.forgetLog(ctx, tx, discardPending)
	})
	if err != nil {
		return fmt.Errorf("postgres: bind the database to %v: %w", log, pgclient.Describe(err))
	}
	return nil
}

// CanRebind returns an error if the database would reject the changes of Rebind. It changes nothing.
func (t *Target) CanRebind(ctx context.Context, discardPending bool) error {
	err := t.dryRun(ctx, func(tx pgx.Tx) error { return t.forgetLog(ctx, tx, discardPending) })
	if err != nil {
		return fmt.Errorf("postgres: the database cannot be bound to a new log: %w", pgclient.Describe(err))
	}
	return nil
}

// dryRun is like transact, but always rolls back.
func (t *Target) dryRun(ctx context.Context, fn func(pgx.Tx) error) error {
	tx, err := t.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return err
	}
	return cmp.Or(fn(tx), tx.Rollback(ctx))
}

// forgetLog resets everything that refers to the records of the old log.
func (t *Target) forgetLog(ctx context.Context, tx pgx.Tx, discardPending bool) error {
	work := &pgx.Batch{}
	work.Queue(passGuard)
	queueResetMarks(work, t.cfg.Mappings)
	work.Queue(resetAppliedOffsets)
	work.Queue(resetKeys)
	work.Queue(resetRejected)
	work.Queue(resetFrontier)
	if discardPending {
		work.Queue(deleteAllPending)
		work.Queue(deleteAllScheduled)
	}
	return tx.SendBatch(ctx, work).Close()
}

// setPosition stores the log, cut number and Diverged field of to in the database's position, by compare-and-set.
// It returns storageapi.ErrStale if the stored log ID or cut number differs from that in from.
func setPosition(ctx context.Context, tx pgx.Tx, from, to storageapi.Position) error {
	tag, err := tx.Exec(ctx, replacePosition, to.Log.Platform, to.Log.Environment, to.Log.ID, to.CutNumber, to.Diverged,
		from.Log.ID, from.CutNumber)
	if err == nil && tag.RowsAffected() != 1 {
		return storageapi.ErrStale
	}
	return err
}
