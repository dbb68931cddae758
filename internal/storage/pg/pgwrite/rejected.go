package pgwrite

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	insertRejected = `INSERT INTO ` + pgtable.RejectedTable +
		` (concern, generation, partition, key, change, reason) VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (concern, key) DO UPDATE SET generation = EXCLUDED.generation, partition = EXCLUDED.partition, change = EXCLUDED.change`
	rejectedKeys = `SELECT concern, key FROM ` + pgtable.RejectedTable
	// deleteRejected removes the rejected changes of instances whose rows are being written.
	deleteRejected = `DELETE FROM ` + pgtable.RejectedTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	// lockChange locks and reads one rejected change.
	lockChange = `SELECT change FROM ` + pgtable.RejectedTable + ` WHERE concern = $1 AND key = $2 FOR UPDATE`
)

// MaxRejected limits the number of rejected rows. If that many fail, the rows themselves are probably
// not at fault, so the update fails instead of setting more aside.
const MaxRejected = 1000

// Rejection is a change whose row the database has rejected.
type Rejection struct {
	BatchChange
	Reason error
	// Known is true if an earlier change of the instance was rejected as well.
	Known bool
}

// StorableReason returns the reason in a form that a text column can hold.
func (r Rejection) StorableReason() string {
	reason := r.Reason.Error()
	if e, ok := errors.AsType[*pgconn.PgError](r.Reason); ok && e.Code == pgclient.UniqueViolation && r.op == opInsert {
		reason += "; the instance is new, and does not overwrite a row that has an equal key or unique value: " +
			"delete either that row or the instance"
	}
	return strings.ReplaceAll(strings.ToValidUTF8(reason, "\uFFFD"), "\x00", "\uFFFD")
}

// Bisect writes changes in an open transaction, except for those whose rows the database rejects. It
// stores these in the table of rejected rows, and returns them.
func Bisect(ctx context.Context, s *pgtable.Set, db pgtable.Querier, changes []BatchChange) ([]Rejection, error) {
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
	isKnown := func(l BatchChange) bool { return known[[2]string{l.Partition.Concern, l.Change.GetKey()}] }
	if err := combineRejected(ctx, s, db, changes, isKnown); err != nil {
		return nil, err
	}
	if err := AllowReplay(ctx, s, db, changes); err != nil {
		return nil, err
	}
	// Bisect the previously rejected instances as a separate group. They are likely to fail again, and
	// bisecting all rows to find them would slow down every update.
	again := slices.DeleteFunc(slices.Clone(changes), func(l BatchChange) bool { return !isKnown(l) })
	rejected, err := (&Bisector{Set: s, DB: db}).Bisect(ctx, slices.DeleteFunc(slices.Clone(changes), isKnown), again)
	if err != nil {
		return nil, err
	}
	// The earlier rejections of again are replaced by this update's. A table that is already above the limit stops only
	// the updates that would add to it.
	total := len(known) - len(again) + len(rejected)
	if total > max(MaxRejected, len(known)) {
		return nil, tooManyRejected(s.Tables, rejected)
	}
	for i := range rejected {
		rejected[i].Known = isKnown(rejected[i].BatchChange)
	}
	return rejected, storeRejected(ctx, db, rejected)
}

// combineRejected combines each of changes, in place, with the rejected change of its instance. Otherwise it would
// overwrite a row that a rejected change has failed to delete, or that has prevented an insertion.
func combineRejected(
	ctx context.Context, s *pgtable.Set, db pgtable.Querier, changes []BatchChange, isRejected func(BatchChange) bool,
) error {
	work := &pgx.Batch{}
	for i, l := range changes {
		if !isRejected(l) {
			continue
		}
		work.Queue(lockChange, l.Partition.Concern, l.Change.GetKey()).Query(func(rows pgx.Rows) error {
			return forEachChange(rows, func(earlier *rkcyv1.Change) error {
				changes[i].Change = combined(earlier, l.Change)
				changes[i].op = operationOf(s.Tables[l.Partition.Concern], changes[i].Change)
				return nil
			})
		})
	}
	return db.SendBatch(ctx, work).Close()
}

// queueDeleteRejected adds the statement that removes the rejected changes that the given changes
// supersede. These must belong to one Concern. It fails with ErrRejected if combineRejected is needed.
func queueDeleteRejected(work *pgx.Batch, changes []BatchChange) {
	work.Queue(deleteRejected+" RETURNING change", changes[0].Partition.Concern, storableKeys(changes)).Query(func(rows pgx.Rows) error {
		return forEachChange(rows, func(c *rkcyv1.Change) error {
			// A rejected update can simply be overwritten. After a rejected deletion or creation, the row in the table
			// is not this instance's.
			if logrecord.Interrupts(c) || c.GetOrigin() == rkcyv1.Origin_ORIGIN_CREATED {
				return pgtable.ErrRejected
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
			return fmt.Errorf("%w: a change in %s cannot be decoded: %w", storageapi.ErrPermanent, pgtable.RejectedTable, err)
		}
		return fn(c)
	})
	return err
}

// storeRejected writes changes to the table of rejected rows.
func storeRejected(ctx context.Context, db pgtable.Querier, rejected []Rejection) error {
	work := &pgx.Batch{}
	for _, r := range rejected {
		key, p := r.Change.GetKey(), r.Partition
		raw, err := proto.Marshal(r.Change)
		if err == nil && !pgtable.Storable(key) {
			err = errors.New("its key cannot be stored in a text column")
		}
		if err != nil {
			return r.fail(err)
		}
		work.Queue(insertRejected, p.Concern, int64(p.Generation), p.Partition, key, raw, r.StorableReason())
	}
	return db.SendBatch(ctx, work).Close()
}
