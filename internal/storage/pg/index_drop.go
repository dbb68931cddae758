package pg

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

const (
	// isIndexTable tests whether the row c of pg_class has the columns of an index's table. The recorded models cannot
	// tell, because a new database gets the tables of dropped indexes from the migrations, without their models.
	isIndexTable = `(SELECT array_agg(attname::text ORDER BY attnum) IN ('{value,entries}', '{value,owner}') FROM pg_attribute
WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped AND NOT starts_with(attname, 'rkcy_'))`
	// readIndexTables lists those of the given tables that belong to an index.
	readIndexTables = `SELECT t.name FROM unnest($1::text[]) AS t(name) JOIN pg_class c ON c.oid = to_regclass(t.name)
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attname = '` + rkcyimpl.VersionColumn + `' WHERE ` + isIndexTable
)

// DropIndex drops the table of an index that the program lacks, and reports whether there was one. A dry run fails in the
// same cases, but changes nothing.
func (t *Target) DropIndex(ctx context.Context, index string, dryRun bool) (found bool, _ error) {
	var names []string
	for _, existing := range []bool{false, true} {
		name := pgtable.NameOf(rkcyimpl.Mapping{Table: pgtype.IndexTable(index, existing)})
		if !slices.Contains(tableNames(t.cfg.Mappings), name) {
			names = append(names, name)
		}
	}
	tables, err := queryNames(ctx, t.pool, readIndexTables, names)
	if err != nil || len(tables) == 0 {
		return false, err
	}
	return true, pgmigrate.RetryLocks(ctx, func(limit string) error {
		tx, err := t.pool.Begin(ctx)
		if err != nil {
			return err
		}
		defer func() { _ = tx.Rollback(ctx) }()
		if _, err := tx.Exec(ctx, limit+"DROP TABLE "+tables[0]); err != nil {
			return err
		}
		work := &pgx.Batch{}
		work.Queue(passGuard)
		work.Queue("DELETE FROM "+pgtable.RejectedTable+" WHERE concern = $1", index)
		work.Queue(deleteMark, index)
		work.Queue(deleteEntries, index)
		if err := tx.SendBatch(ctx, work).Close(); err != nil || dryRun {
			return err
		}
		return tx.Commit(ctx)
	})
}
