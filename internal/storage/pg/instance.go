package pg

import (
	"time"

	"github.com/jackc/pgx/v5"
	pgxtype "github.com/jackc/pgx/v5/pgtype"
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

// platformValues returns array parameters for the rows' versions and times.
func platformValues(rows []row) (versions, times any) {
	v, t := make(cells[pgxtype.Int8], len(rows)), make(cells[pgxtype.Timestamptz], len(rows))
	for i, row := range rows {
		v[i] = pgxtype.Int8{Int64: int64(row.change.change.GetAfter().GetVersion()), Valid: true} //nolint:gosec // encode has checked the range
		t[i] = pgxtype.Timestamptz{Time: time.UnixMilli(row.change.change.GetEffectiveTimeMs()).UTC(), Valid: true}
	}
	return v, t
}

func (t *table) queueInstances(work *pgx.Batch, rows []row) {
	keys, incarnations := make(pgxtype.FlatArray[string], len(rows)), make([]int64, len(rows))
	for i, r := range rows {
		keys[i] = r.change.change.GetKey()
		incarnations[i] = int64(r.change.change.GetAfter().GetIncarnation()) //nolint:gosec // only the bits matter
	}
	versions, times := platformValues(rows)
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
