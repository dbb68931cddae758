package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	rejectedTable = "rkcy_rejected"

	insertRejected = `INSERT INTO ` + rejectedTable +
		` (concern, generation, partition, key, change, reason) VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (concern, key) DO UPDATE SET generation = EXCLUDED.generation, partition = EXCLUDED.partition, change = EXCLUDED.change`
	rejectedKeys   = `SELECT concern, key FROM ` + rejectedTable
	selectRejected = `SELECT key, change FROM ` + rejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	listRejected   = `SELECT concern, key, reason, since FROM ` + rejectedTable + ` ORDER BY since, concern, key`

	// retryLock is the advisory lock that serializes retries. Without it, a retry would skip the
	// rows that another one has locked, and report them as still rejected.
	retryLock = 0x726b6379_72747279
	// lockRejected locks rejected changes for a retry, skipping any that a writer is replacing. A writer that has a
	// newer change for the same instance accesses this table before the instance's row, so it is blocked until the
	// retry ends. The order is random, so that changes that keep failing cannot keep the others beyond the limit.
	lockRejected = `SELECT concern, key, generation, partition, change FROM ` + rejectedTable + `
WHERE concern = ANY($1::text[]) ORDER BY random() LIMIT 1000 FOR UPDATE SKIP LOCKED`
	// deleteRejected removes the rejected changes of instances whose rows are being written.
	deleteRejected = `DELETE FROM ` + rejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	// lockChange locks and reads one rejected change.
	lockChange   = `SELECT change FROM ` + rejectedTable + ` WHERE concern = $1 AND key = $2 FOR UPDATE`
	updateReason = `UPDATE ` + rejectedTable + ` SET reason = $3 WHERE concern = $1 AND key = $2`
)

// maxRejected limits the number of rejected rows. If that many fail, the rows themselves are probably
// not at fault, so the update fails instead of setting more aside.
const maxRejected = 1000

// rejection is a change whose row the database has rejected.
type rejection struct {
	batchChange
	reason error
	// known is true if an earlier change of the instance was rejected as well.
	known bool
}

// storableReason returns the reason in a form that a text column can hold.
func (r rejection) storableReason() string {
	reason := r.reason.Error()
	if e, ok := errors.AsType[*pgconn.PgError](r.reason); ok && e.Code == pgclient.UniqueViolation && r.op == opInsert {
		reason += "; the instance is new, and does not overwrite a row that has an equal key or unique value: " +
			"delete either that row or the instance"
	}
	return strings.ReplaceAll(strings.ToValidUTF8(reason, "\uFFFD"), "\x00", "\uFFFD")
}

// bisect writes changes in an open transaction, except for those whose rows the database rejects. It
// stores these in the table of rejected rows, and returns them.
func (s *tableSet) bisect(ctx context.Context, db querier, changes []batchChange) ([]rejection, error) {
	rows, err := db.Query(ctx, rejectedKeys)
	if err != nil {
		return nil, err
	}
	known := map[[2]string]bool{}
	var concern, key string
	if _, err := pgx.ForEachRow(rows, []any{&concern, &key}, func() error {
		known[[2]string{concern, key}] = true
		return nil
	}); err != nil {
		return nil, err
	}
	isKnown := func(l batchChange) bool { return known[[2]string{l.partition.Concern, l.change.GetKey()}] }
	if err := s.combineRejected(ctx, db, changes, isKnown); err != nil {
		return nil, err
	}
	if err := allowReplay(ctx, db, changes); err != nil {
		return nil, err
	}
	// Bisect the previously rejected instances as a separate group. They are likely to fail again, and
	// bisecting all rows to find them would slow down every update.
	again := slices.DeleteFunc(slices.Clone(changes), func(l batchChange) bool { return !isKnown(l) })
	rejected, err := (&bisector{set: s, db: db}).bisect(ctx, slices.DeleteFunc(slices.Clone(changes), isKnown), again)
	if err != nil {
		return nil, err
	}
	// The earlier rejections of again are replaced by this update's. A table that is already above the limit stops only
	// the updates that would add to it.
	total := len(known) - len(again) + len(rejected)
	if total > max(maxRejected, len(known)) {
		return nil, tooManyRejected(s.tables, rejected)
	}
	for i := range rejected {
		rejected[i].known = isKnown(rejected[i].batchChange)
	}
	return rejected, storeRejected(ctx, db, rejected)
}

// combineRejected combines each of changes, in place, with the rejected change of its instance. Otherwise it would
// overwrite a row that a rejected change has failed to delete, or that has prevented an insertion.
func (s *tableSet) combineRejected(ctx context.Context, db querier, changes []batchChange, isRejected func(batchChange) bool) error {
	work := &pgx.Batch{}
	for i, l := range changes {
		if !isRejected(l) {
			continue
		}
		work.Queue(lockChange, l.partition.Concern, l.change.GetKey()).Query(func(rows pgx.Rows) error {
			return forEachChange(rows, func(earlier *rkcyv1.Change) error {
				changes[i].change = combined(earlier, l.change)
				changes[i].op = s.tables[l.partition.Concern].operationOf(changes[i].change)
				return nil
			})
		})
	}
	return db.SendBatch(ctx, work).Close()
}

// queueDeleteRejected adds the statement that removes the rejected changes that the given changes
// supersede. These must belong to one Concern. It fails with errRejected if combineRejected is needed.
func queueDeleteRejected(work *pgx.Batch, changes []batchChange) {
	work.Queue(deleteRejected+" RETURNING change", changes[0].partition.Concern, storableKeys(changes)).Query(func(rows pgx.Rows) error {
		return forEachChange(rows, func(c *rkcyv1.Change) error {
			// A rejected update can simply be overwritten. After a rejected deletion or creation, the row in the table
			// is not this instance's.
			if logrecord.Interrupts(c) || c.GetOrigin() == rkcyv1.Origin_ORIGIN_CREATED {
				return errRejected
			}
			return nil
		})
	})
}

// forEachChange calls fn with the change in each row.
func forEachChange(rows pgx.Rows, fn func(*rkcyv1.Change) error) error {
	var raw []byte
	_, err := pgx.ForEachRow(rows, []any{&raw}, func() error {
		c := &rkcyv1.Change{}
		if err := proto.Unmarshal(raw, c); err != nil {
			return fmt.Errorf("%w: a change in %s cannot be decoded: %w", storageapi.ErrPermanent, rejectedTable, err)
		}
		return fn(c)
	})
	return err
}

// storeRejected writes changes to the table of rejected rows.
func storeRejected(ctx context.Context, db querier, rejected []rejection) error {
	work := &pgx.Batch{}
	for _, r := range rejected {
		key, p := r.change.GetKey(), r.partition
		raw, err := proto.Marshal(r.change)
		if err == nil && !storable(key) {
			err = errors.New("its key cannot be stored in a text column")
		}
		if err != nil {
			return r.fail(err)
		}
		work.Queue(insertRejected, p.Concern, int64(p.Generation), p.Partition, key, raw, r.storableReason())
	}
	return db.SendBatch(ctx, work).Close()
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
	if err := t.releases.write(ctx, func(set *tableSet) error {
		return t.transact(ctx, func(tx pgx.Tx) error { return set.retry(ctx, tx) })
	}); err != nil {
		return nil, applyError(err)
	}
	return t.RejectedRows(ctx)
}

// retry writes the rejected changes that the database now accepts, and records the current reasons
// for the others.
func (s *tableSet) retry(ctx context.Context, tx pgx.Tx) error {
	if _, err := tx.Exec(ctx, setWriterSession, transactionTimeout(ctx)); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, "SELECT pg_advisory_xact_lock($1)", int64(retryLock)); err != nil {
		return err
	}
	rows, err := tx.Query(ctx, lockRejected, slices.Collect(maps.Keys(s.tables)))
	if err != nil {
		return err
	}
	var all []storageapi.Batch
	var p storageapi.Partition
	var key string
	var generation int64
	var raw []byte
	if _, err = pgx.ForEachRow(rows, []any{&p.Concern, &key, &generation, &p.Partition, &raw}, func() error {
		p.Generation = uint32(generation) //nolint:gosec // the stored value came from a uint32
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
	s.queueCheckNumber(work)
	if err := tx.SendBatch(ctx, work).Close(); err != nil || len(all) == 0 {
		return err
	}
	order, err := s.writeOrder(ctx, tx, true) // the remedy may have changed the foreign keys
	if err != nil {
		return err
	}
	changes, err := s.lastChanges(all, order)
	if err != nil {
		return err
	}
	if err := allowReplay(ctx, tx, changes); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, deferConstraints); err != nil {
		return err
	}
	rejected, err := (&bisector{set: s, db: tx}).bisect(ctx, changes)
	if err != nil {
		return err
	}
	work = &pgx.Batch{}
	for _, r := range rejected {
		work.Queue(updateReason, r.partition.Concern, r.change.GetKey(), r.storableReason())
	}
	return tx.SendBatch(ctx, work).Close()
}
