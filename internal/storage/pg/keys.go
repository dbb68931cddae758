package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// workerSetting is the session variable that storage workers set to "on" in addition to guardSetting. Unlike that
	// variable, it is not set by people who bypass a guard.
	workerSetting = "rkcy.storage_worker"
	// insertedFunction records in insertionTable that a Concern's table may have changed without a transaction of the
	// platform, and marks its indexes as stale.
	insertedFunction = "rkcy_inserted"
	insertionTable   = "rkcy_insertion"

	// recordInsert is the statement with which a guard records that it has allowed such a write. An insert by a trigger
	// is recorded even in a storage worker's transaction. The function is missing until the platform's migrations have run.
	recordInsert = `IF (current_setting('` + workerSetting +
		`', true) IS DISTINCT FROM 'on' OR TG_OP = 'INSERT' AND pg_trigger_depth() > 1)
        AND to_regproc('` + insertedFunction + `') IS NOT NULL THEN
        PERFORM ` + insertedFunction + `(TG_ARGV[0]);
    END IF;`

	// selectTableVersions returns a version for each table whose guard fires for every insert; 4 is the bit for INSERT. That
	// excludes partitioned and inherited tables, whose statement triggers fire only for the table that a statement names.
	// The trigger's xmin changes if it is disabled and enabled again, and relfilenode if ALTER TABLE rewrites the keys.
	// Logical replication fires no statement triggers, so a subscribed table has no version either.
	// Users keep the guard of imported tables in their own migrations, so the query checks that it records inserts.
	selectTableVersions = `SELECT t.concern, concat_ws(' ', g.oid, g.xmin, r.relfilenode, c.xact)
		FROM unnest($1::text[], $2::text[]) AS t(concern, name)
JOIN pg_class r ON r.oid = to_regclass(t.name) AND r.relkind = 'r' AND NOT r.relispartition AND NOT r.relhassubclass
    AND r.oid NOT IN (SELECT srrelid FROM pg_subscription_rel)
JOIN pg_trigger g ON g.tgrelid = r.oid AND g.tgname IN ('` + ownGuard + `', '` + guardFunction +
		`') AND g.tgenabled IN ('O', 'A') AND g.tgtype & 4 <> 0
JOIN pg_proc f ON f.oid = g.tgfoid AND strpos(f.prosrc, '` + insertedFunction + `') > 0
LEFT JOIN ` + insertionTable + ` c ON c.concern = t.concern ORDER BY g.oid`

	// selectSize returns a size of 0 for a partitioned table, which is then scanned in its own order.
	selectSize = `SELECT pg_relation_size($1::text::regclass), current_setting('block_size')::bigint`
	// firstRangePages is the length of the first range of lastPagesFirst.
	firstRangePages = 16

	selectGuarded = `SELECT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = to_regclass($1)
AND tgname IN ('` + ownGuard + `', '` + guardFunction + `') AND tgenabled IN ('O', 'A'))`
)

// TableVersions implements processor.TableScanner.
func (t *Target) TableVersions(ctx context.Context) (map[string]string, error) {
	var concerns, tables []string
	tableVersions := map[string]string{}
	for _, m := range t.cfg.Mappings {
		if m.InsertOnly { // its rows have no keys, so it does not matter who inserts them
			tableVersions[m.Concern] = "insert-only"
		} else {
			concerns, tables = append(concerns, m.Concern), append(tables, pgtable.NameOf(m))
		}
	}
	rows, err := t.pool.Query(ctx, selectTableVersions, concerns, tables)
	if err == nil {
		var concern, tableVersion string
		_, err = pgx.ForEachRow(rows, []any{&concern, &tableVersion}, func() error {
			tableVersions[concern] = tableVersion
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: inspect the write guards: %w", pgclient.Describe(err))
	}
	return tableVersions, nil
}

// ScanInstanceKeys implements processor.TableScanner. It reads one snapshot, and fails if the Concern is an index that has
// not been backfilled, or an imported table that has no write guard yet.
func (t *Target) ScanInstanceKeys(ctx context.Context, concern string, largeBytes int64, add func(keys []string) error) error {
	if err := t.keyScans.Acquire(ctx, 1); err != nil {
		return pgtable.ReadError(err)
	}
	defer t.keyScans.Release(1)
	return ReadSnapshot(ctx, t, concern, func(s *Snapshot) error {
		work := &pgx.Batch{}
		s.table.QueueComplete(work)
		queueGuarded(s.table, work)
		if work.Len() > 0 {
			if err := s.tx.SendBatch(ctx, work).Close(); err != nil {
				return pgtable.ReadError(err)
			}
		}
		var size, pageBytes int64
		if err := s.tx.QueryRow(ctx, selectSize, pgtable.NameOf(s.table.Mapping)).Scan(&size, &pageBytes); err != nil {
			return pgtable.LoadError(concern, err)
		}
		if size <= largeBytes {
			return s.Keys(ctx, add)
		}
		return s.keysWhere(ctx, lastPagesFirst(size/pageBytes), add)
	})
}

// lastPagesFirst returns conditions that divide a table into ranges of pages, from its end to its start. PostgreSQL
// appends new rows unless it can reuse space, so the last pages tend to have the recent ones, and finding them needs no
// index. A range is read forwards. Each is twice as long as the one before, so that a large table needs few.
func lastPagesFirst(pages int64) (conditions []string) {
	below := "true" // the first range is open, so that the conditions cover all rows, whatever the number of pages
	for length := int64(firstRangePages); pages > length; length *= 2 {
		pages -= length
		conditions = append(conditions, fmt.Sprintf("%s AND ctid >= '(%d,0)'", below, pages))
		below = fmt.Sprintf("ctid < '(%d,0)'", pages)
	}
	return append(conditions, below)
}

// queueGuarded adds a statement that fails while an imported table has no write guard. Processors already run before the
// cutover, while the old program still writes the table, so a row that they preloaded then would become stale.
func queueGuarded(t *pgtable.Table, work *pgx.Batch) {
	if !t.Mapping.Existing || t.Mapping.InsertOnly {
		return
	}
	work.Queue(selectGuarded, pgtable.NameOf(t.Mapping)).QueryRow(func(row pgx.Row) error {
		var guarded bool
		if err := row.Scan(&guarded); err != nil || guarded {
			return err
		}
		return txn.Errorf(errcode.FailedPrecondition,
			"other programs can still write table %s; run \"rkcy guard\" at the cutover", t.Mapping.Table)
	})
}
