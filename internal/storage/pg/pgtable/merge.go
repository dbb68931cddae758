package pgtable

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// selectLayouts returns the Concern and the name of each of the given tables, its number of columns, and whether it
// has a row trigger that runs before an INSERT. In tgtype, 7 is BEFORE INSERT ... FOR EACH ROW.
const selectLayouts = `SELECT t.concern, t.name,
(SELECT count(*) FROM pg_attribute WHERE attrelid = to_regclass(t.name) AND attnum > 0 AND NOT attisdropped),
EXISTS (SELECT FROM pg_trigger g JOIN pg_proc f ON f.oid = g.tgfoid WHERE g.tgtype & 7 = 7 AND f.proname NOT LIKE 'rkcy\_%'
    AND (g.tgrelid = to_regclass(t.name) OR g.tgrelid IN (SELECT relid FROM pg_partition_tree(to_regclass(t.name)))))
FROM unnest($1::text[], $2::text[]) AS t(concern, name)`

// findMerged sets table.merged for the tables in which INSERT ... ON CONFLICT is not a faithful update.
//
// That statement builds a whole new row before it looks for the old one. So it evaluates the defaults of the columns
// that the platform does not write, draws from their sequences, fires BEFORE INSERT triggers, and checks domains and
// constraints against a row that will never exist. MERGE does none of that, but needs a join, which is slower.
func findMerged(ctx context.Context, db Querier, tables map[string]*Table) error {
	var concerns, names []string
	mapped, merged := map[string]int{}, map[string]bool{}
	for concern, t := range tables {
		w := Wanted(t.Mapping)
		concerns, names = append(concerns, concern), append(names, w.Table)
		mapped[w.Table] = len(w.Columns)
	}
	rows, err := db.Query(ctx, selectLayouts, concerns, names)
	if err != nil {
		return err
	}
	var concern, name string
	var columns int
	var triggered bool
	_, err = pgx.ForEachRow(rows, []any{&concern, &name, &columns, &triggered}, func() error {
		merged[concern] = triggered || columns > mapped[name]
		return nil
	})
	if err != nil {
		return err
	}
	for concern, t := range tables {
		t.Merged.Store(merged[concern])
	}
	return nil
}

// mergeStatement returns a MERGE that writes rows to a table. Like an upsert, it takes one array per column.
func mergeStatement(table string, columns []rkcyimpl.Column, key []string, overriding string) string {
	var same, set []string
	for _, c := range columns {
		name := Quote(c.Name)
		value := WriteAs(c, "u."+name)
		if slices.Contains(key, c.Name) {
			same = append(same, "p."+name+" = "+value)
		} else {
			set = append(set, name+" = "+value)
		}
	}
	matched := "THEN DO NOTHING"
	if len(set) > 0 {
		matched = "THEN UPDATE SET " + strings.Join(set, ", ")
	}
	in := inputOf(columns)
	return fmt.Sprintf("MERGE INTO %s AS p USING %s ON %s WHEN MATCHED %s WHEN NOT MATCHED THEN INSERT (%s) %sVALUES (%s)",
		table, in.from, strings.Join(same, " AND "), matched, in.names, overriding, in.values)
}
