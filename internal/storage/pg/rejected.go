package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	rejectedTable = "rkcy_rejected"

	insertRejected = `INSERT INTO ` + rejectedTable + ` (concern, generation, partition, key, change, reason) VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (concern, key) DO UPDATE SET generation = EXCLUDED.generation, partition = EXCLUDED.partition, change = EXCLUDED.change`
	rejectedKeys   = `SELECT concern, key FROM ` + rejectedTable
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

// sift writes changes in an open transaction, except for those whose rows the database rejects. It
// stores these in the table of rejected rows, and returns them.
func (t *Target) sift(ctx context.Context, db querier, changes []batchChange) ([]rejection, error) {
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
	// A row may be rejected only because it depends on a later one, so repeat while any row succeeds.
	var rejected []rejection
	for left := slices.DeleteFunc(slices.Clone(changes), isKnown); ; {
		s := &sieve{target: t, db: db, room: maxRejected - len(known)}
		if err := s.write(ctx, left); err != nil {
			return nil, err
		}
		if rejected = s.rejected; len(rejected) == len(left) {
			break
		}
		left = left[:0]
		for _, r := range rejected {
			left = append(left, r.batchChange)
		}
	}
	// Bisecting the instances that were rejected before would slow down every update. If they fail
	// together, RetryRejected tries them separately.
	again := slices.DeleteFunc(slices.Clone(changes), func(l batchChange) bool { return !isKnown(l) })
	if err := t.try(ctx, db, again); errors.Is(err, errRejected) {
		for _, l := range again {
			rejected = append(rejected, rejection{l, err, true})
		}
	} else if err != nil {
		return nil, err
	}
	return rejected, storeRejected(ctx, db, rejected)
}

// sieve finds rejected rows by bisection.
type sieve struct {
	target *Target
	db     querier
	// room is the number of rows that may be rejected.
	room     int
	rejected []rejection
}

// write writes the changes that the database accepts, and adds the others to s.rejected.
func (s *sieve) write(ctx context.Context, changes []batchChange) error {
	err := s.target.try(ctx, s.db, changes)
	switch {
	case !errors.Is(err, errRejected):
		return err
	case len(changes) > 1:
		if err := s.write(ctx, changes[:len(changes)/2]); err != nil {
			return err
		}
		return s.write(ctx, changes[len(changes)/2:])
	case len(s.rejected) >= s.room:
		return fmt.Errorf("more than %d rows are rejected, so the cause is probably in the table itself: %w", maxRejected, err)
	}
	s.rejected = append(s.rejected, rejection{batchChange: changes[0], reason: err})
	return nil
}

// try writes changes in an open transaction, and checks all deferred constraints. If the error wraps
// errRejected, none of the changes was written and the transaction can continue.
func (t *Target) try(ctx context.Context, db querier, changes []batchChange) error {
	if len(changes) == 0 {
		return nil
	}
	work := &pgx.Batch{}
	work.Queue("SAVEPOINT rows")
	if err := t.queueRows(work, changes); err != nil {
		return err
	}
	work.Queue("SET CONSTRAINTS ALL IMMEDIATE")
	work.Queue(deferConstraints)
	work.Queue("RELEASE rows")
	err := db.SendBatch(ctx, work).Close()
	if err == nil {
		return nil
	}
	if err = applyError(err); errors.Is(err, errRejected) {
		// Exec sends a statement without arguments as it is. A batch would prepare it first, which a
		// failed transaction does not allow.
		if _, err := db.Exec(ctx, "ROLLBACK TO rows; RELEASE rows"); err != nil {
			return err
		}
	}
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
		reason := strings.ReplaceAll(strings.ToValidUTF8(r.reason.Error(), "\uFFFD"), "\x00", "\uFFFD")
		work.Queue(insertRejected, p.Concern, int64(p.Generation), p.Partition, key, raw, reason)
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
		order, err := t.writeOrder(ctx, tx, false)
		if err != nil {
			return err
		}
		changes, err := t.lastChanges(all, order)
		if err != nil {
			return err
		}
		work := &pgx.Batch{}
		work.Queue(deferConstraints)
		if err := t.queueRows(work, changes); err != nil {
			return err
		}
		return tx.SendBatch(ctx, work).Close()
	})
	if err != nil {
		err = applyError(err)
	}
	return all, err
}
