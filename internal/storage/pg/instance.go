package pg

import (
	"github.com/jackc/pgx/v5"
)

// The instance table stores the platform's metadata for rows of existing tables, which have no
// columns for it. For other tables with read-only columns, only the incarnation is read from it.
const (
	instanceTable = "rkcy_instance"

	upsertInstances = `INSERT INTO ` + instanceTable + ` (concern, key, version, time, incarnation)
SELECT $1, u.* FROM unnest($2::text[], $3::bigint[], $4::timestamptz[], $5::bigint[]) AS u
ON CONFLICT (concern, key) DO UPDATE SET version = EXCLUDED.version, time = EXCLUDED.time, incarnation = EXCLUDED.incarnation`
	deleteInstances    = `DELETE FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	selectInstanceKeys = `SELECT key FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	selectInstances    = `SELECT key, version, incarnation FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
)

// tracked reports whether the table's rows have entries in the instance table.
func (t *table) tracked() bool {
	shared, _ := t.mapping.Shared()
	return t.mapping.Existing && !t.mapping.InsertOnly || shared
}

// platformBytes is the size of a row's elements in the results of platformValues.
const platformBytes = 24

// platformValues returns array parameters for the rows' versions and times.
func platformValues(rows []row) (versions, times *array) {
	const epochMs = 946_684_800_000 // PostgreSQL counts microseconds from the year 2000
	versions = int8Array(len(rows), func(i int) int64 {
		return int64(rows[i].change.change.GetAfter().GetVersion()) //nolint:gosec // encode has checked the range
	})
	return versions, int8Array(len(rows), func(i int) int64 { return (rows[i].change.change.GetEffectiveTimeMs() - epochMs) * 1000 })
}

func (t *table) queueInstances(work *pgx.Batch, rows []row) {
	keys := textArray(rowKeys(rows))
	versions, times := platformValues(rows)
	incarnations := int8Array(len(rows), func(i int) int64 {
		return int64(rows[i].change.change.GetAfter().GetIncarnation()) //nolint:gosec // only the bits matter
	})
	work.Queue(upsertInstances, t.mapping.Concern, keys, versions, times, incarnations)
}

// collectInstances adds the metadata from the instance table to the rows in found.
func (t *table) collectInstances(rows pgx.Rows, found map[string]*loaded) error {
	if t.mapping.Existing {
		for _, l := range found {
			l.platform = []any{int64(1)}
		}
	}
	var key string
	var version, incarnation int64
	_, err := pgx.ForEachRow(rows, []any{&key, &version, &incarnation}, func() error {
		if l := found[key]; l != nil {
			l.incarnation = uint64(incarnation) //nolint:gosec // only the bits matter
			if t.mapping.Existing {
				l.platform = []any{version}
			}
		}
		return nil
	})
	return err
}
