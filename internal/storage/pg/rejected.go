package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	pgxtype "github.com/jackc/pgx/v5/pgtype"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	rejectedTable = "rkcy_rejected"

	insertRejected = `INSERT INTO ` + rejectedTable + ` (concern, generation, partition, key, change, reason)
SELECT $1, $2, $3, u.key, u.change, u.reason FROM unnest($4::text[], $5::bytea[], $6::text[]) AS u(key, change, reason)
ON CONFLICT (concern, key) DO UPDATE SET generation = EXCLUDED.generation, partition = EXCLUDED.partition, change = EXCLUDED.change`
	selectRejected = `SELECT key, change FROM ` + rejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	listRejected   = `SELECT concern, key, reason, since FROM ` + rejectedTable + ` ORDER BY since, concern, key`

	// lockRejected locks rejected changes for a retry, skipping any that another process is
	// retrying. A writer that has a newer change for the same instance accesses this table before
	// the instance's row, so it is blocked until the retry ends.
	lockRejected = `SELECT concern, key, generation, partition, change FROM ` + rejectedTable + `
WHERE concern = ANY($1::text[]) ORDER BY random() LIMIT 1000 FOR UPDATE SKIP LOCKED`
	lockSome = `SELECT concern, key, generation, partition, change FROM ` + rejectedTable + `
WHERE (concern, key) IN (SELECT * FROM unnest($1::text[], $2::text[])) ORDER BY concern, key FOR UPDATE SKIP LOCKED`
	// deleteRejected removes the rejected changes of instances whose rows are being written.
	deleteRejected = `DELETE FROM ` + rejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	updateReason   = `UPDATE ` + rejectedTable + ` SET reason = $3 WHERE concern = $1 AND key = $2`
)

// queueRejected adds the statement that stores rejected changes, sorted by key.
func queueRejected(work *pgx.Batch, b *storage.Batch, last []batchChange) error {
	slices.SortFunc(last, func(a, b batchChange) int { return strings.Compare(a.change.GetKey(), b.change.GetKey()) })
	var keys, reasons pgxtype.FlatArray[string]
	var changes pgxtype.FlatArray[[]byte]
	for _, l := range last {
		key := l.change.GetKey()
		raw, err := proto.Marshal(l.change)
		if err == nil && !storable(key) {
			err = errors.New("its key cannot be stored in a text column")
		}
		if err != nil {
			return l.fail(err)
		}
		reason := strings.ReplaceAll(strings.ToValidUTF8(b.Rejected[key], "\uFFFD"), "\x00", "\uFFFD")
		keys, changes, reasons = append(keys, key), append(changes, raw), append(reasons, reason)
	}
	work.Queue(insertRejected, b.Partition.Concern, int64(b.Partition.Generation), b.Partition.Partition, keys, changes, reasons)
	return nil
}

// collectRejected returns the instances in rejected changes, by key. They supersede the table's rows.
func collectRejected(rows pgx.Rows) (map[string]*rkcyv1.Instance, error) {
	var out map[string]*rkcyv1.Instance
	var key string
	var raw []byte
	_, err := pgx.ForEachRow(rows, []any{&key, &raw}, func() error {
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(raw, c); err != nil {
			return scanError{fmt.Errorf("rejected change of %q: %w", key, err)}
		}
		if out == nil {
			out = map[string]*rkcyv1.Instance{}
		}
		out[key] = c.GetAfter()
		return nil
	})
	return out, err
}

// RejectedRows implements storage.Target.
func (t *Target) RejectedRows(ctx context.Context) ([]storage.RejectedRow, error) {
	rows, err := t.pool.Query(ctx, listRejected)
	if err != nil {
		return nil, fmt.Errorf("postgres: list rejected rows: %w", Describe(err))
	}
	var out []storage.RejectedRow
	var p storage.RejectedRow
	if _, err = pgx.ForEachRow(rows, []any{&p.Concern, &p.Key, &p.Reason, &p.Since}, func() error {
		out = append(out, p)
		return nil
	}); err != nil {
		return nil, fmt.Errorf("postgres: list rejected rows: %w", Describe(err))
	}
	return out, nil
}

// RetryRejected implements storage.Target.
func (t *Target) RetryRejected(ctx context.Context) ([]storage.RejectedRow, error) {
	concerns := make([]string, 0, len(t.tables))
	for name := range t.tables {
		concerns = append(concerns, name)
	}
	// Try all changes together first. This usually succeeds once the cause has been fixed.
	all, err := t.retry(ctx, lockRejected, concerns)
	if errors.Is(err, storage.ErrPermanent) {
		for _, group := range byTransaction(all) {
			if err = t.retryGroup(ctx, group); err != nil {
				break
			}
		}
	}
	if err != nil {
		return nil, err
	}
	return t.RejectedRows(ctx)
}

// byTransaction groups changes by the transaction that made them.
func byTransaction(all []storage.Batch) (groups [][]storage.Batch) {
	at := map[string]int{}
	for _, b := range all {
		id := string(b.Changes[0].GetTxnId())
		i, known := at[id]
		if !known || id == "" {
			i = len(groups)
			at[id], groups = i, append(groups, nil)
		}
		groups[i] = append(groups[i], b)
	}
	return groups
}

// retryGroup retries one group of changes. If they are rejected again, it records the reason and
// returns nil. It returns an error only if the database itself fails.
func (t *Target) retryGroup(ctx context.Context, group []storage.Batch) error {
	var concerns, keys []string
	for _, b := range group {
		concerns, keys = append(concerns, b.Partition.Concern), append(keys, b.Changes[0].GetKey())
	}
	_, err := t.retry(ctx, lockSome, concerns, keys)
	if !errors.Is(err, storage.ErrPermanent) {
		return err
	}
	for i := range keys {
		if _, err := t.pool.Exec(ctx, updateReason, concerns[i], keys[i], err.Error()); err != nil {
			return fmt.Errorf("postgres: %w", Describe(err))
		}
	}
	return nil
}

// retry writes rejected changes in one transaction, with deferrable constraints deferred. It
// returns each change as a separate batch.
func (t *Target) retry(ctx context.Context, lock string, args ...any) (all []storage.Batch, err error) {
	err = pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error {
		if _, err := tx.Exec(ctx, setWriterSession, transactionTimeout(ctx)); err != nil {
			return err
		}
		rows, err := tx.Query(ctx, lock, args...)
		if err != nil {
			return err
		}
		var p storage.Partition
		var key string
		var generation int64
		var raw []byte
		if _, err = pgx.ForEachRow(rows, []any{&p.Concern, &key, &generation, &p.Partition, &raw}, func() error {
			p.Generation = uint32(generation) //nolint:gosec // the stored value came from a uint32
			c := &rkcyv1.Change{}
			if err := proto.Unmarshal(raw, c); err != nil {
				return fmt.Errorf("rejected change of %s %q: %w", p.Concern, key, err)
			}
			all = append(all, storage.Batch{Partition: p, Changes: []*rkcyv1.Change{c}})
			return nil
		}); err != nil || len(all) == 0 {
			return err
		}
		work := &pgx.Batch{}
		work.Queue("SET CONSTRAINTS ALL DEFERRED")
		if err := t.queueRows(work, all); err != nil {
			return err
		}
		return tx.SendBatch(ctx, work).Close()
	})
	if err != nil && !errors.Is(err, storage.ErrPermanent) {
		err = applyError(err)
	}
	return all, err
}
