package pgwrite

import (
	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
)

const (
	upsertInstances = `INSERT INTO ` + pgtable.InstanceTable + ` (concern, key, version, time)
SELECT $1, u.* FROM unnest($2::text[], $3::bigint[], $4::timestamptz[]) AS u
ON CONFLICT (concern, key) DO UPDATE SET version = EXCLUDED.version, time = EXCLUDED.time`
	deleteInstances    = `DELETE FROM ` + pgtable.InstanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
	selectInstanceKeys = `SELECT key FROM ` + pgtable.InstanceTable + ` WHERE concern = $1 AND key = ANY($2::text[])`
)

// platformBytes is the size of a row's elements in the results of platformValues.
const platformBytes = 24

// platformValues returns array parameters for the versions and times of changes.
func platformValues(changes []BatchChange) (versions, times *pgtable.Array) {
	const epochMs = 946_684_800_000 // PostgreSQL counts microseconds from the year 2000
	versions = pgtable.Int8Array(len(changes), func(i int) int64 {
		return int64(changes[i].Change.GetAfter().GetVersion()) // the encoder has checked the range
	})
	return versions, pgtable.Int8Array(len(changes), func(i int) int64 {
		return (changes[i].Change.GetEffectiveTimeMs() - epochMs) * 1000
	})
}

func queueInstances(t *pgtable.Table, work *pgx.Batch, rows *Rows) {
	keys := pgtable.TextArray(rows.keys())
	versions, times := platformValues(rows.changes)
	work.Queue(upsertInstances, t.Mapping.Concern, keys, versions, times)
}
