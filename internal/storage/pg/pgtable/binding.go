package pgtable

import (
	"context"
	"errors"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// selectUsable is like selectBinding, but always has a row, and adds the number of the recorded models.
	selectUsable  = `SELECT ` + usableColumns + ` FROM ` + usableSource
	usableColumns = `COALESCE(platform, ''), COALESCE(environment, ''), COALESCE(log_id, ''), ` +
		`COALESCE(cut_number, 0), COALESCE(diverged, ''), ` + ModelNumber
	usableSource = `(SELECT) AS one LEFT JOIN ` + PositionTable + ` ON true`

	// selectUsableAndRejected adds the keys and the changes of the rejected rows among some keys of a Concern.
	selectUsableAndRejected = `SELECT ` + usableColumns + `, r.keys, r.changes FROM ` + usableSource +
		`, (SELECT array_agg(key) AS keys, array_agg(change) AS changes FROM ` + RejectedTable +
		` WHERE concern = $1 AND key = ANY($2::text[])) AS r`
)

// Binding holds the conditions under which the database may be read. Any other state of it would yield wrong instances.
type Binding struct {
	// Log is the log to which the database must belong, or nil if any will do.
	Log atomic.Pointer[storageapi.Log]
	// required is the lowest cut number at which the database may be read. It only increases.
	required atomic.Uint64
}

// Bind makes all later reads fail with errcode.Unavailable if the database belongs to another
// log, or has diverged from this one.
func (b *Binding) Bind(log storageapi.Log) { b.Log.Store(&log) }

// Require implements processor.Loader.
func (b *Binding) Require(cutNumber uint64) {
	have := b.required.Load()
	for have < cutNumber {
		b.required.CompareAndSwap(have, cutNumber)
		have = b.required.Load()
	}
}

// QueueCheck adds a statement that fails if the database cannot be used with the log passed to Bind, if it has not reached
// the cut number passed to Require, or if set is outdated. It must precede the reads that it protects, in the same batch
// or transaction. Those reads then run on the same server, and see a state that is at least as recent.
func (b *Binding) QueueCheck(work *pgx.Batch, set *Set) {
	check := b.checker(set)
	work.Queue(selectUsable).QueryRow(func(row pgx.Row) error { return check(row) })
}

// QueueCheckAndRejected is like QueueCheck. The same statement adds the instances in the rejected changes of some keys to
// rejected, as CollectRejected would return them.
func (b *Binding) QueueCheckAndRejected(work *pgx.Batch, set *Set, concern string, keys []string, rejected map[string]*rkcyv1.Instance) {
	check := b.checker(set)
	work.Queue(selectUsableAndRejected, concern, keys).QueryRow(func(row pgx.Row) (err error) {
		var found []string
		var changes [][]byte
		if err := check(row, &found, &changes); err != nil {
			return err
		}
		for i, key := range found {
			rejected[key], err = decodeRejected(key, changes[i])
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// checker returns the function that checks a row of usableColumns against the current conditions. It scans any further columns into
// more.
func (b *Binding) checker(set *Set) func(row pgx.Row, more ...any) error {
	log, required := b.Log.Load(), b.required.Load()
	return func(row pgx.Row, more ...any) error {
		var p storageapi.Position
		var number int64
		columns := []any{&p.Log.Platform, &p.Log.Environment, &p.Log.ID, &p.CutNumber, &p.Diverged, &number}
		if err := row.Scan(append(columns, more...)...); err != nil {
			return err
		}
		if log != nil {
			if err := p.Check(*log); err != nil {
				return txn.Errorf(errcode.Unavailable, "the database cannot be used: %w", err)
			}
		}
		if p.CutNumber < required {
			return txn.Errorf(errcode.Unavailable,
				"the database is behind the log, probably because it was restored or a standby was promoted; "+
					"it is at cut number %d, and can be used again when a storage worker has brought it to %d", p.CutNumber, required)
		}
		return set.checkNumber(number)
	}
}

// InSnapshot calls fn with a read-only transaction that sees one state of the database, which has passed QueueCheck. If
// complete is true, it fails with errcode.Unavailable if that state has rejected rows.
func (b *Binding) InSnapshot(ctx context.Context, db *pgxpool.Pool, set *Set, complete bool, fn func(pgx.Tx) error) error {
	tx, err := db.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly})
	if err != nil {
		return ReadError(err)
	}
	work := &pgx.Batch{}
	b.QueueCheck(work, set)
	if complete {
		work.Queue(`SELECT count(*) FROM ` + RejectedTable).QueryRow(func(row pgx.Row) error {
			var n int
			if err := row.Scan(&n); err != nil || n == 0 {
				return err
			}
			// The client is not at fault, and the message is for operators. With this code, an edge withholds it from end users.
			return txn.Errorf(errcode.Unavailable, "the database has rejected the rows of %d instances, "+
				"so its tables may contain parts of transactions; the command \"status\" lists those rows", n)
		})
	}
	if err = tx.SendBatch(ctx, work).Close(); err != nil {
		err = ReadError(err)
	} else {
		err = fn(tx)
	}
	if end := tx.Rollback(context.WithoutCancel(ctx)); err == nil && end != nil && !errors.Is(end, pgx.ErrTxClosed) {
		err = ReadError(end)
	}
	return err
}

func ReadError(err error) error { return LoadError("the platform", err) }
