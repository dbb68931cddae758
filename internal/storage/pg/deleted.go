package pg

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
)

const (
	// deletedTable stores the logrecord.DeletedVersions of each Concern.
	deletedTable = "rkcy_deleted"

	upsertDeleted = `INSERT INTO ` + deletedTable + ` AS d (concern, key_group, version)
SELECT $1, u.* FROM unnest($2::integer[], $3::bigint[]) AS u
ON CONFLICT (concern, key_group) DO UPDATE SET version = EXCLUDED.version WHERE d.version < EXCLUDED.version`
	selectAllDeleted = `SELECT key_group, version FROM ` + deletedTable + ` WHERE concern = $1`
	selectDeleted    = selectAllDeleted + ` AND key_group = ANY($2::integer[])`
)

// queueDeleted adds the statements that record the last versions of the instances that changes delete. That includes a
// deletion that the table rejects, because its instance is gone for the platform.
func queueDeleted(work *pgx.Batch, changes []pgwrite.BatchChange) {
	for _, run := range pgwrite.ByConcern(changes) {
		deleted := logrecord.DeletedVersions{}
		for _, l := range run {
			deleted.Add(l.Change)
		}
		var groups []int32
		var versions []uint64
		for _, group := range slices.Sorted(maps.Keys(deleted)) {
			groups, versions = append(groups, int32(group)), append(versions, deleted[group])
		}
		if len(groups) > 0 {
			work.Queue(upsertDeleted, run[0].Partition.Concern, groups, versions)
		}
	}
}

// LoadDeleted implements processor.Loader.
func (l *loader) LoadDeleted(ctx context.Context, concern string) (logrecord.DeletedVersions, error) {
	deleted := logrecord.DeletedVersions{}
	err := l.guardedTable(ctx, concern, func(ctx context.Context, set *pgtable.Set, tbl *pgtable.Table) error {
		work := &pgx.Batch{}
		l.binding.QueueCheck(work, set)
		queueReadDeleted(tbl, work, nil, deleted)
		return l.conns.pool.SendBatch(ctx, work).Close()
	})
	return deleted, err
}

// queueReadDeleted adds the statement that reads the deleted versions for keys, or all of them if keys is nil. It adds
// nothing if deleted is nil.
func queueReadDeleted(t *pgtable.Table, work *pgx.Batch, keys []string, deleted logrecord.DeletedVersions) {
	if deleted == nil || t.Mapping.Index != nil { // the versions of an index's entries start afresh
		return
	}
	query, args := selectAllDeleted, []any{t.Mapping.Concern}
	if keys != nil {
		groups := make([]int32, len(keys))
		for i, key := range keys {
			groups[i] = int32(logrecord.GroupOf(key))
		}
		query, args = selectDeleted, append(args, groups)
	}
	work.Queue(query, args...).Query(func(rows pgx.Rows) error {
		var group uint16
		var version uint64
		_, err := pgx.ForEachRow(rows, []any{&group, &version}, func() error {
			deleted[logrecord.KeyGroup(group)] = version
			return nil
		})
		return err
	})
}
