package postgres

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Tx is a database transaction, for hand-written or sqlc-generated queries.
type Tx = pgx.Tx

// Reader gives services read access to a platform's primary database. It is safe for concurrent
// use.
type Reader interface {
	// Read calls fn with a read-only transaction whose queries all see the same snapshot. seen
	// specifies how fresh the snapshot must be. Errors from fn are returned unchanged. Other errors
	// are of type *txn.Error, with errcode.Unavailable if the database is unavailable or lags too
	// far.
	Read(ctx context.Context, seen storage.Seen, fn func(Tx) error) error
}

// ReaderOf returns the Reader associated with the runner that an edge passes to its services. If
// there is no database, as in some tests, every Read fails with errcode.Unimplemented.
func ReaderOf(runner txn.Runner) Reader {
	for runner != nil {
		if r, ok := runner.(Reader); ok {
			return r
		}
		inner, ok := runner.(interface{ Unwrap() txn.Runner })
		if !ok {
			break
		}
		runner = inner.Unwrap()
	}
	return noReader{}
}

type noReader struct{}

func (noReader) Read(context.Context, storage.Seen, func(Tx) error) error {
	return txn.Errorf(errcode.Unimplemented, "this edge has no database to read from; in tests use platformtest with a DSN")
}

// Read calls fn with a read-only transaction. If tail is not nil, the transaction sees the rows of
// the given partitions plus the unapplied changes that tail returns. Each affected table is
// shadowed by a temporary view of the same name, so queries must not schema-qualify it.
func (t *Target) Read(ctx context.Context, partitions []storage.Partition, tail storage.Tail, fn func(Tx) error) error {
	if tail == nil {
		return readOnly(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, fn)
	}
	// Use a new connection. A pooled one may have cached plans that bypass the views.
	conn, err := pgx.ConnectConfig(ctx, t.pool.Config().ConnConfig)
	if err != nil {
		return snapshotError(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	return readOnly(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		marks, err := watermarks(ctx, tx, partitions) // the first query establishes the snapshot
		if err != nil {
			return snapshotError(err)
		}
		changes, err := tail(ctx, marks)
		if err != nil {
			return err
		}
		if err := t.shadow(ctx, tx, partitions, changes); err != nil {
			return snapshotError(err)
		}
		if _, err := tx.Exec(ctx, "SET TRANSACTION READ ONLY"); err != nil {
			return snapshotError(err)
		}
		return fn(tx)
	})
}

func snapshotError(err error) error { return loadError("the platform", err) }

// readOnly runs fn in a transaction that is always rolled back.
func readOnly(ctx context.Context, db interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}, options pgx.TxOptions, fn func(pgx.Tx) error) error {
	tx, err := db.BeginTx(ctx, options)
	if err != nil {
		return snapshotError(err)
	}
	err = fn(tx)
	if end := tx.Rollback(context.WithoutCancel(ctx)); err == nil && end != nil && !errors.Is(end, pgx.ErrTxClosed) {
		err = snapshotError(end)
	}
	return err
}

// shadow creates temporary views over the tables that have unapplied changes. The rollback removes
// them.
func (t *Target) shadow(ctx context.Context, tx pgx.Tx, partitions []storage.Partition, changes map[string][]*rkcyv1.Change) error {
	concerns := map[string]bool{}
	for _, p := range partitions {
		concerns[p.Concern] = true
	}
	for n, name := range slices.Sorted(maps.Keys(concerns)) {
		last, err := t.parkedOf(ctx, tx, name)
		if err != nil {
			return err
		}
		for i, c := range changes[name] {
			last[c.GetKey()] = batchChange{batch: &storage.Batch{Partition: storage.Partition{Concern: name}}, index: i, change: c}
		}
		if len(last) == 0 {
			continue
		}
		if err := t.tables[name].shadow(ctx, tx, n, last); err != nil {
			return fmt.Errorf("table %s: %w", t.tables[name].mapping.Table, err)
		}
	}
	return nil
}

// parkedOf returns a Concern's rejected changes, which are committed even though the table lacks
// them.
func (t *Target) parkedOf(ctx context.Context, tx pgx.Tx, concern string) (map[string]batchChange, error) {
	rows, err := tx.Query(ctx, `SELECT key, change FROM `+parkedTable+` WHERE concern = $1`, concern)
	if err != nil {
		return nil, err
	}
	parked, err := collectParked(rows)
	out := map[string]batchChange{}
	for key, after := range parked {
		out[key] = batchChange{batch: &storage.Batch{}, change: &rkcyv1.Change{Key: key, After: after}}
	}
	return out, err
}

// shadow creates a view that combines the latest changes of some instances with the table's other
// rows.
func (t *table) shadow(ctx context.Context, tx pgx.Tx, n int, last map[string]batchChange) error {
	var rows []row
	var keys, gone []string
	for _, key := range slices.Sorted(maps.Keys(last)) {
		if !storable(key) {
			continue
		}
		keys = append(keys, key)
		if last[key].change.GetAfter().GetVersion() == 0 {
			gone = append(gone, key)
			continue
		}
		r, err := t.encode(last[key])
		if err != nil {
			return err
		}
		rows = append(rows, r)
	}
	args, some := t.keyArgs(keys)
	if !some {
		return nil
	}
	// Create two temporary tables: "later" holds the new versions of the changed rows, and
	// "changed" holds their old versions, whose keys the view excludes.
	m, own, changed := t.mapping, nameOf(t.mapping), fmt.Sprintf("pg_temp.rkcy_changed_%d", n)
	m.Schema, m.Table, m.Children = "pg_temp", fmt.Sprintf("rkcy_later_%d", n), slices.Clone(m.Children)
	for i := range m.Children {
		m.Children[i].Table = fmt.Sprintf("rkcy_later_%d_%d", n, i)
	}
	later := newTable(m)
	var key, same []string
	for _, c := range m.KeyColumns() {
		key, same = append(key, quote(c.Name)), append(same, fmt.Sprintf("c.%[1]s = b.%[1]s", quote(c.Name)))
	}
	where := t.deleteRows[strings.Index(t.deleteRows, " WHERE "):]
	work := &pgx.Batch{}
	work.Queue(fmt.Sprintf("CREATE TEMP TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING INDEXES)", m.Table, own))
	work.Queue(fmt.Sprintf("CREATE TEMP TABLE rkcy_changed_%d (LIKE %s)", n, own))
	for i, c := range t.children {
		work.Queue(fmt.Sprintf("CREATE TEMP TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING INDEXES)", m.Children[i].Table, quote(c.child.Table)))
	}
	if err := tx.SendBatch(ctx, work).Close(); err != nil { // the tables must exist before the next statements are prepared
		return err
	}
	work = &pgx.Batch{}
	work.Queue(fmt.Sprintf("INSERT INTO %s SELECT * FROM %s%s", changed, own, where), args...)
	work.Queue(fmt.Sprintf("INSERT INTO %s SELECT * FROM %s", nameOf(m), changed)) // keeps the columns that other programs own
	if len(rows) > 0 {
		if err := later.queueUpsert(work, rows); err != nil {
			return err
		}
		for i, c := range later.children {
			if err := c.queue(work, rows, i); err != nil {
				return err
			}
		}
	}
	if args, some := t.keyArgs(gone); some {
		work.Queue(later.deleteRows, args...)
	}
	view := func(name, own, later, same string) {
		work.Queue(fmt.Sprintf("CREATE TEMP VIEW %s AS SELECT * FROM %s AS b WHERE NOT EXISTS (SELECT FROM %s AS c WHERE %s) UNION ALL SELECT * FROM %s",
			column.Quote(name), own, changed, same, later))
	}
	for i, c := range t.children {
		child := c.child.Columns[c.key].Name
		view(c.child.Table, quote(c.child.Table), m.Children[i].Table, fmt.Sprintf("c.%s = b.%s", key[0], quote(child)))
	}
	view(t.mapping.Table, own, nameOf(m), strings.Join(same, " AND "))
	return tx.SendBatch(ctx, work).Close()
}

// chooseStep is the increase in Choose's maximum backoff per attempt.
const chooseStep = 5 * time.Millisecond

// Choose runs a transaction on instances selected by a query, such as the cheapest free seat.
// propose queries the database and builds a transaction, passing the rkcy_version of each row that
// it relies on to txn.Unchanged. If one of those instances has changed, the transaction has no
// effect, and Choose calls propose again on a state that includes all acknowledged transactions.
// This repeats until ctx ends. If the first call to propose fails, it is also repeated on such a
// state, and only a second error is returned. Because propose may run several times, it must not
// have side effects.
//
// A retry with the same idempotency key gets the original result only if propose names the same
// instances again. Otherwise it fails with errcode.AlreadyExists and errdetail.OriginalTxnID.
func Choose(ctx context.Context, runner txn.Runner, propose func(Tx) (*txn.Builder, error)) (*txn.Result, error) {
	database, seen := ReaderOf(runner), storage.Eventual
	for attempt := 1; ; attempt++ {
		var b *txn.Builder
		if err := database.Read(ctx, seen, func(tx Tx) (err error) {
			b, err = propose(tx)
			return err
		}); err != nil {
			if seen == storage.Eventual && ctx.Err() == nil { // the database may just be lagging
				seen = storage.Answered
				continue
			}
			return nil, err
		}
		result, err := runner.Run(ctx, b)
		if err == nil || txn.AsError(err).Details[errdetail.Precondition] == "" {
			return result, err
		}
		seen = storage.Answered
		select {
		case <-time.After(rand.N(time.Duration(min(attempt, 20)) * chooseStep)): //nolint:gosec // so that not all try again at once
		case <-ctx.Done():
			return nil, err
		}
	}
}
