package pg

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Read calls fn with a read-only transaction. If tail is not nil, the transaction sees the rows of
// the given partitions plus the unapplied changes that tail returns. Each affected table is
// shadowed by a temporary view of the same name, so queries must not schema-qualify it.
func (t *Target) Read(ctx context.Context, partitions []storage.Partition, tail Tail, fn func(pgx.Tx) error) error {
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
		offsets, err := appliedOffsets(ctx, tx, partitions) // the first query establishes the snapshot
		if err != nil {
			return snapshotError(err)
		}
		changes, err := tail(ctx, offsets)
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
		last, err := t.rejectedChanges(ctx, tx, name)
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

// rejectedChanges returns a Concern's rejected changes, which are committed even though the table lacks
// them.
func (t *Target) rejectedChanges(ctx context.Context, tx pgx.Tx, concern string) (map[string]batchChange, error) {
	rows, err := tx.Query(ctx, `SELECT key, change FROM `+rejectedTable+` WHERE concern = $1`, concern)
	if err != nil {
		return nil, err
	}
	rejected, err := collectRejected(rows)
	out := map[string]batchChange{}
	for key, after := range rejected {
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
	// Create two temporary tables. rkcy_later_N holds the new versions of the changed rows.
	// rkcy_changed_N holds their old versions, so that the view can exclude them by key.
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
			pgtype.Quote(name), own, changed, same, later))
	}
	for i, c := range t.children {
		child := c.child.Columns[c.key].Name
		view(c.child.Table, quote(c.child.Table), m.Children[i].Table, fmt.Sprintf("c.%s = b.%s", key[0], quote(child)))
	}
	view(t.mapping.Table, own, nameOf(m), strings.Join(same, " AND "))
	return tx.SendBatch(ctx, work).Close()
}
