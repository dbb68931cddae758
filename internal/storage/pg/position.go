package pg

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

const (
	appliedOffsetTable = "rkcy_applied_offset"

	selectPosition = `SELECT platform, environment, log_id, cut_number, time, frontier, diverged FROM ` + pgtable.PositionTable
	selectBinding  = `SELECT platform, environment, log_id, cut_number, diverged FROM ` + pgtable.PositionTable
	// advancePosition is a compare-and-set. A missing row counts as cut number 0. As in
	// storageapi.Position.Check, a missing row or an empty log identity matches any log.
	advancePosition = `INSERT INTO ` + pgtable.PositionTable + ` AS p (platform, environment, log_id, cut_number, time, frontier, diverged)
SELECT $1, $2, $3, $4, $5, $6, $7 WHERE $8::bigint = 0 OR EXISTS (SELECT FROM ` + pgtable.PositionTable + `)
ON CONFLICT (single) DO UPDATE SET platform = EXCLUDED.platform, environment = EXCLUDED.environment, log_id = EXCLUDED.log_id,
cut_number = EXCLUDED.cut_number, time = EXCLUDED.time, frontier = EXCLUDED.frontier, diverged = EXCLUDED.diverged
WHERE (p.platform, p.environment, p.log_id) IN ((EXCLUDED.platform, EXCLUDED.environment, EXCLUDED.log_id), ('', '', ''))
AND p.cut_number = $8 AND p.diverged = ''`

	// selectAppliedOffsets reads the applied offsets of the storage topics. It omits the offsets of the transaction
	// history, whose names begin with ":".
	selectAppliedOffsets = `SELECT concern, generation, partition, next_offset, last_number FROM ` +
		appliedOffsetTable + ` WHERE concern NOT LIKE ':%'`
	upsertAppliedOffsets = `INSERT INTO ` + appliedOffsetTable + ` (concern, generation, partition, next_offset, last_number)
SELECT * FROM unnest($1::text[], $2::bigint[], $3::integer[], $4::bigint[], $5::bigint[])
ON CONFLICT (concern, generation, partition) DO UPDATE
    SET next_offset = EXCLUDED.next_offset, last_number = EXCLUDED.last_number, updated = now()`
)

// Position implements storageapi.Target.
func (t *Target) Position(ctx context.Context) (storageapi.Position, error) {
	var p storageapi.Position
	work := &pgx.Batch{}
	work.Queue(beginRead)
	queueReadPosition(work, &p)
	work.Queue("COMMIT")
	// The pool closes the connection if it is released with an open transaction.
	err := t.pool.AcquireFunc(ctx, func(conn *pgxpool.Conn) error {
		if pgclient.IsPooled(conn.Conn()) { // a pooler can switch servers without closing the connection
			if err := t.checkTimeline(ctx, conn.Conn().PgConn()); err != nil {
				return err
			}
		}
		return conn.SendBatch(ctx, work).Close()
	})
	if err != nil {
		return storageapi.Position{}, fmt.Errorf("postgres: read the position: %w", pgclient.Describe(err))
	}
	return p, nil
}

// queueReadPosition adds the statements that read the position into *p. They must share a snapshot.
func queueReadPosition(work *pgx.Batch, p *storageapi.Position) {
	p.Applied = map[storageapi.Partition]storageapi.AppliedOffset{}
	work.Queue(selectPosition).Query(func(rows pgx.Rows) error {
		var at *time.Time
		_, err := pgx.ForEachRow(rows, []any{
			&p.Log.Platform, &p.Log.Environment, &p.Log.ID, &p.CutNumber, &at, &p.Frontier, &p.Diverged,
		}, func() error {
			if at != nil {
				p.Time = *at
			}
			return nil
		})
		return err
	})
	work.Queue(selectAppliedOffsets).Query(func(rows pgx.Rows) error { return collectApplied(rows, p.Applied) })
	queueReadMarks(work, p)
}

// collectApplied adds the result of selectAppliedOffsets to a map.
func collectApplied(rows pgx.Rows, applied map[storageapi.Partition]storageapi.AppliedOffset) error {
	var of storageapi.Partition
	var at storageapi.AppliedOffset
	_, err := pgx.ForEachRow(rows, []any{&of.Concern, &of.Generation, &of.Partition, &at.Next, &at.Number}, func() error {
		applied[of] = at
		return nil
	})
	return err
}

// queuePosition adds the statements that advance the position. Reading their results yields
// storageapi.ErrStale if the database is not at the position that u expects.
func queuePosition(work *pgx.Batch, u *storageapi.Update) {
	to := &u.To
	var at *time.Time
	if !to.Time.IsZero() {
		at = &to.Time
	}
	work.Queue(advancePosition, to.Log.Platform, to.Log.Environment, to.Log.ID, to.CutNumber, at, to.Frontier,
		to.Diverged, u.From).Exec(func(tag pgconn.CommandTag) error {
		if tag.RowsAffected() != 1 {
			return storageapi.ErrStale
		}
		return nil
	})
	if len(to.Applied) == 0 {
		return
	}
	var concerns []string
	var generations []uint32
	var partitions []int32
	var offsets []int64
	var numbers []uint64
	for _, p := range slices.SortedFunc(maps.Keys(to.Applied), storageapi.Partition.Compare) {
		concerns, generations, partitions = append(concerns, p.Concern), append(generations, p.Generation), append(partitions, p.Partition)
		offsets, numbers = append(offsets, to.Applied[p].Next), append(numbers, to.Applied[p].Number)
	}
	work.Queue(upsertAppliedOffsets, concerns, generations, partitions, offsets, numbers)
}
