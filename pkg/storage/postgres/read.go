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

// Tx is a transaction of the database, for queries by hand or by sqlc.
type Tx = pgx.Tx

// Reader reads the primary database of a platform for its services. Safe for concurrent use.
type Reader interface {
	// Read calls fn with a transaction that can only read, and all of whose queries see one state,
	// which has what seen says. Errors of fn are returned as they are; others are *txn.Error:
	// errcode.Unavailable if the database is away, or too far behind.
	Read(ctx context.Context, seen storage.Seen, fn func(Tx) error) error
}

// ReaderOf returns the reader that comes with the runner which an edge gives its services. Where
// there is no database, as in tests without one, it refuses to read.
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

// Read calls fn with a transaction that can only read. With a tail it sees a snapshot: what the
// tables have of some partitions, and the changes that tail adds. Tables that these concern are
// shadowed by views of the same names, without a schema.
func (t *Target) Read(ctx context.Context, partitions []storage.Partition, tail storage.Tail, fn func(Tx) error) error {
	if tail == nil {
		return readOnly(ctx, t.pool, pgx.TxOptions{IsoLevel: pgx.RepeatableRead, AccessMode: pgx.ReadOnly}, fn)
	}
	// On a connection of the pool, PostgreSQL may have plans from before the views.
	conn, err := pgx.ConnectConfig(ctx, t.pool.Config().ConnConfig)
	if err != nil {
		return away(err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	return readOnly(ctx, conn, pgx.TxOptions{IsoLevel: pgx.RepeatableRead}, func(tx pgx.Tx) error {
		marks, err := watermarks(ctx, tx, partitions) // the first query decides what the others see
		if err != nil {
			return away(err)
		}
		changes, err := tail(ctx, marks)
		if err != nil {
			return err
		}
		if err := t.shadow(ctx, tx, partitions, changes); err != nil {
			return away(err)
		}
		if _, err := tx.Exec(ctx, "SET TRANSACTION READ ONLY"); err != nil {
			return away(err)
		}
		return fn(tx)
	})
}

func away(err error) error { return loadError("the platform", err) }

// readOnly ends the transaction without a trace.
func readOnly(ctx context.Context, db interface {
	BeginTx(ctx context.Context, options pgx.TxOptions) (pgx.Tx, error)
}, options pgx.TxOptions, fn func(pgx.Tx) error) error {
	tx, err := db.BeginTx(ctx, options)
	if err != nil {
		return away(err)
	}
	err = fn(tx)
	if end := tx.Rollback(context.WithoutCancel(ctx)); err == nil && end != nil && !errors.Is(end, pgx.ErrTxClosed) {
		err = away(end)
	}
	return err
}

// shadow makes views of the tables that lack changes. They are gone with the transaction.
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
			last[c.GetKey()] = located{batch: &storage.Batch{Partition: storage.Partition{Concern: name}}, index: i, change: c}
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

// parkedOf returns the changes that a table refuses: they count all the same.
func (t *Target) parkedOf(ctx context.Context, tx pgx.Tx, concern string) (map[string]located, error) {
	rows, err := tx.Query(ctx, `SELECT key, change FROM `+parkedTable+` WHERE concern = $1`, concern)
	if err != nil {
		return nil, err
	}
	parked, err := collectParked(rows)
	out := map[string]located{}
	for key, after := range parked {
		out[key] = located{batch: &storage.Batch{}, change: &rkcyv1.Change{Key: key, After: after}}
	}
	return out, err
}

// shadow makes a view that has the last changes of some instances, and the other rows of the table.
func (t *table) shadow(ctx context.Context, tx pgx.Tx, n int, last map[string]located) error {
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
	// The same table once more, for the rows that differ, and the keys of those that were there.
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
	if err := tx.SendBatch(ctx, work).Close(); err != nil { // the next statements know them
		return err
	}
	work = &pgx.Batch{}
	work.Queue(fmt.Sprintf("INSERT INTO %s SELECT * FROM %s%s", changed, own, where), args...)
	work.Queue(fmt.Sprintf("INSERT INTO %s SELECT * FROM %s", nameOf(m), changed)) // with columns that others own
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

// chooseStep is how much longer Choose may pause with each attempt.
const chooseStep = 5 * time.Millisecond

// Choose runs a transaction on instances that a query finds, such as the cheapest free seat. propose
// queries the database, and makes a transaction that names what it relies on with txn.Unchanged, by
// the column rkcy_version. If some of that has changed when the transaction gets there, it does
// nothing, and propose is called again, with what was answered meanwhile; until ctx ends. An error of
// propose is returned if it comes again then. So propose may run several times, and must change
// nothing by itself.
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
			if seen == storage.Eventual && ctx.Err() == nil { // what it did not find may only not be there yet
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
