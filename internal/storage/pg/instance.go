package pg

import (
	"github.com/jackc/pgx/v5"
)

// The instance table stores the platform's metadata for rows of existing tables, which have no
// columns for it.
const (
	instanceTable = "rkcy_instance"

	upsertInstances = `INSERT INTO ` + instanceTable + ` (concern, key, version, time)
SELECT $1, u.* FROM unnest($2::text[], $3::bigint[], $4::timestamptz[]) AS u
ON CONFLICT (concern, key) DO UPDATE SET version = EXCLUDED.version, time = EXCLUDED.time`
	deleteInstances    = `DELETE FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	selectInstanceKeys = `SELECT key FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	selectInstances    = `SELECT key, version FROM ` + instanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
)

// tracked reports whether the table's rows have entries in the instance table.
func (t *table) tracked() bool { return t.mapping.Existing && !t.mapping.InsertOnly }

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
	work.Queue(upsertInstances, t.mapping.Concern, keys, versions, times)
}

// collectInstances adds the versions from the instance table to the rows in found.
func collectInstances(rows pgx.Rows, found map[string]*loaded) error {
	for _, l := range found {
		l.platform = []any{int64(1)} // a row has no entry until the platform writes it
	}
	var key string
	var version int64
	_, err := pgx.ForEachRow(rows, []any{&key, &version}, func() error {
		if l := found[key]; l != nil {
			l.platform = []any{version}
		}
		return nil
	})
	return err
}
