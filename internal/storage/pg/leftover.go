package pg

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// A table may have columns and indexes that somebody has added by hand. Only the recorded models tell which ones belong
// to the platform, and a draft drops nothing else.

// readModels is like releases.read, but accepts a database that has no table of models yet.
func (t *Target) readModels(ctx context.Context) (*pgtable.RecordedModels, error) {
	found, err := t.releases.read(ctx)
	if pgclient.Classify(err) == pgclient.ClassSchema {
		return &pgtable.RecordedModels{}, nil
	}
	return found, err
}

// mapsColumn reports whether the model has a column with the given name.
func mapsColumn(m *pgtable.Model, name string) bool {
	return slices.ContainsFunc(m.Columns, func(c rkcyimpl.Column) bool { return c.Name == name })
}

// hadField reports whether another release has stored a field in a column of a mapping's own table.
func hadField(r *pgtable.RecordedModels, m rkcyimpl.Mapping, column string) bool {
	return slices.ContainsFunc(r.Others[m.Concern], func(o *pgtable.Model) bool {
		return o.TableName() == pgtable.NameOf(m) && mapsColumn(o, column)
	})
}

// addedByHand reports whether a column without a field is known never to have had one. Nothing is known about a new
// database, whose migrations may have been written for any earlier release.
func addedByHand(r *pgtable.RecordedModels, m rkcyimpl.Mapping, column string) bool {
	known := r.Own[m.Concern] || len(r.Others[m.Concern]) > 0
	return known && !hadField(r, m, column)
}

// leftover is an index or a constraint that covers the column of a removed field.
type leftover struct {
	// name is that of the constraint, or else the quoted name of the index.
	name string
	// create is the statement that creates the index. It is empty for a constraint.
	create                string
	restricts, concurrent bool
}

// readLeftovers lists what DROP COLUMN would drop with the columns $2 of table $1. It ignores the columns that PostgreSQL
// may fill by itself, with a default that is no constant or with a trigger: somebody still uses those.
const readLeftovers = `WITH dependent AS (
    SELECT d.classid, d.objid FROM pg_attribute a
    JOIN pg_depend d ON d.refclassid = 'pg_class'::regclass AND d.refobjid = a.attrelid AND d.refobjsubid = a.attnum
    LEFT JOIN pg_attrdef f ON f.adrelid = a.attrelid AND f.adnum = a.attnum
    WHERE a.attrelid = to_regclass($1) AND a.attname = ANY ($2) AND a.attidentity = '' AND a.attgenerated = ''
    AND coalesce(pg_get_expr(f.adbin, f.adrelid), '0') ~ '^([''0-9]|true$|false$)'
    AND NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = a.attrelid AND tgtype & 3 = 3)) -- BEFORE and FOR EACH ROW
SELECT conname::text, '', true, false
FROM pg_constraint WHERE (tableoid, oid) IN (TABLE dependent) AND conrelid = to_regclass($1) AND contype IN ('c', 'f', 'u', 'x')
UNION ALL
SELECT c.oid::regclass::text, pg_get_indexdef(c.oid), indisunique, relkind = 'i'
FROM pg_class c JOIN pg_index ON indexrelid = c.oid WHERE (c.tableoid, c.oid) IN (TABLE dependent)
ORDER BY 1`

// leftovers returns what covers the columns of a mapping's removed fields. have lists the columns of its table.
func (t *Target) leftovers(ctx context.Context, models *pgtable.RecordedModels, m rkcyimpl.Mapping, have []found) ([]leftover, error) {
	removed := slices.DeleteFunc(abandonedColumns(pgtable.Wanted(m), have), func(column string) bool {
		return !hadField(models, m, column)
	})
	if m.Existing || len(removed) == 0 { // other programs may use any column of an existing table
		return nil, nil
	}
	rows, err := t.pool.Query(ctx, readLeftovers, pgtable.NameOf(m), removed)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (l leftover, err error) {
		err = row.Scan(&l.name, &l.create, &l.restricts, &l.concurrent)
		return l, err
	})
}

// dropLeftovers writes the statements that drop the indexes that other releases have asked for, and that cover the
// column of a removed field.
func (t *Target) dropLeftovers(
	ctx context.Context, up, down *strings.Builder, models *pgtable.RecordedModels, m rkcyimpl.Mapping, have []found,
) error {
	all, err := t.leftovers(ctx, models, m, have)
	if err != nil || len(all) == 0 {
		return err
	}
	ours := map[string]bool{}
	for _, other := range models.Others[m.Concern] {
		definitions, err := indexDefinitions(ctx, t.pool, pgtable.NameOf(m), other.Columns, indexClauses(other))
		// An index that does not fit today's column types no longer exists.
		if err != nil && pgclient.Classify(err) != pgclient.ClassSchema {
			return err
		}
		for _, d := range definitions {
			ours[d] = true
		}
	}
	for _, l := range all {
		if _, definition, _ := strings.Cut(l.create, " USING "); l.restricts || !ours[" USING "+definition] {
			continue
		}
		how := ""
		if l.concurrent {
			how = "CONCURRENTLY "
		}
		fmt.Fprintf(up, "-- This covers a column that no longer has a field.\nDROP INDEX %sIF EXISTS %s;\n", how, l.name)
		fmt.Fprintf(down, "%s;\n", l.create)
	}
	return nil
}

// indexClauses returns the indexes that a draft creates for the model, each as it follows the name of the table.
func indexClauses(m *pgtable.Model) (clauses []string) {
	for _, columns := range m.Indexes {
		clauses = append(clauses, "("+columns+")")
	}
	for _, c := range m.Columns {
		if c.Index {
			clauses = append(clauses, "USING "+pgtype.LookupIndex(c))
		}
	}
	return clauses
}

// leftoverWarnings describes the constraints on the columns of removed fields. They are the user's, so no draft drops them.
func (t *Target) leftoverWarnings(ctx context.Context) (warnings []string, err error) {
	have, _, err := t.inspect(ctx)
	if err != nil {
		return nil, err
	}
	models, err := t.readModels(ctx)
	if err != nil {
		return nil, err
	}
	for _, m := range t.cfg.Mappings {
		all, err := t.leftovers(ctx, models, m, have[pgtable.NameOf(m)])
		if err != nil {
			return nil, err
		}
		for _, l := range all {
			if l.restricts {
				warnings = append(warnings, fmt.Sprintf("table %s: %s restricts the column of a removed field, "+
					"which has the same value in all new rows, so it may reject them; drop it in a migration", pgtable.NameOf(m), l.name))
			}
		}
	}
	return warnings, nil
}
