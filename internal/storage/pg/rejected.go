package pg

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	selectRejected = `SELECT key, change FROM ` + pgtable.RejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	listRejected   = `SELECT concern, key, reason, since FROM ` + pgtable.RejectedTable + ` ORDER BY since, concern, key`

	// retryLock is the advisory lock that serializes retries. Without it, a retry would skip the
	// rows that another one has locked, and report them as still rejected.
	retryLock = 0x726b6379_72747279
	// lockRejected locks rejected changes for a retry, skipping any that a writer is replacing. A writer that has a
	// newer change for the same instance accesses this table before the instance's row, so it is blocked until the
	// retry ends. The order is random, so that changes that keep failing cannot keep the others beyond the limit.
	lockRejected = `SELECT concern, key, generation, partition, change FROM ` + pgtable.RejectedTable + `
WHERE concern = ANY($1::text[]) ORDER BY random() LIMIT 1000 FOR UPDATE SKIP LOCKED`
	updateReason = `UPDATE ` + pgtable.RejectedTable + ` SET reason = $3 WHERE concern = $1 AND key = $2`
)

// RejectedRows implements storageapi.Target.
func (t *Target) RejectedRows(ctx context.Context) ([]storageapi.RejectedRow, error) {
	rows, err := t.pool.Query(ctx, listRejected)
	if err != nil {
		return nil, fmt.Errorf("postgres: list rejected rows: %w", pgclient.Describe(err))
	}
	var out []storageapi.RejectedRow
	var p storageapi.RejectedRow
	if _, err = pgx.ForEachRow(rows, []any{&p.Concern, &p.Key, &p.Reason, &p.Since}, func() error {
		out = append(out, p)
		return nil
	}); err != nil {
		return nil, fmt.Errorf("postgres: list rejected rows: %w", pgclient.Describe(err))
	}
	return out, nil
}

// RetryRejected implements storageapi.Target.
func (t *Target) RetryRejected(ctx context.Context) ([]storageapi.RejectedRow, error) {
	if err := t.releases.write(ctx, func(set *pgtable.Set) error {
		return t.transact(ctx, func(tx pgx.Tx) error { return retryRejectedRows(ctx, set, tx) })
	}); err != nil {
		return nil, pgtable.ApplyError(err)
	}
	return t.RejectedRows(ctx)
}

// retryRejectedRows writes the rejected changes that the database now accepts, and records the current reasons
// for the others.
func retryRejectedRows(ctx context.Context, s *pgtable.Set, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, setWriterSession, transactionTimeout(ctx)); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", int64(retryLock)); err != nil {
		return err
	}
	rows, err := tx.Query(ctx, lockRejected, slices.Collect(maps.Keys(s.Tables)))
	if err != nil {
		return err
	}
	var all []storageapi.Batch
	var p storageapi.Partition
	var key string
	var generation int64
	var raw []byte
	if _, err = pgx.ForEachRow(rows, []any{&p.Concern, &key, &generation, &p.Partition, &raw}, func() error {
		p.Generation = uint32(generation)
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(raw, c); err != nil {
			return fmt.Errorf("rejected change of %s %q: %w", p.Concern, key, err)
		}
		all = append(all, storageapi.Batch{Partition: p, Changes: []*rkcyv1.Change{c}})
		return nil
	}); err != nil {
		return err
	}
	work := &pgx.Batch{}
	s.QueueCheckNumber(work)
	if err := tx.SendBatch(ctx, work).Close(); err != nil || len(all) == 0 {
		return err
	}
	order, err := s.WriteOrder(ctx, tx, true) // the remedy may have changed the foreign keys
	if err != nil {
		return err
	}
	changes, err := pgwrite.LastChanges(s, all, order)
	if err != nil {
		return err
	}
	if err := pgwrite.AllowReplay(ctx, s, tx, changes); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, pgwrite.DeferConstraints); err != nil {
		return err
	}
	rejected, err := (&pgwrite.Bisector{Set: s, DB: tx}).Bisect(ctx, changes)
	if err != nil {
		return err
	}
	work = &pgx.Batch{}
	for _, r := range rejected {
		work.Queue(updateReason, r.Partition.Concern, r.Change.GetKey(), r.StorableReason())
	}
	return tx.SendBatch(ctx, work).Close()
}
