package pg

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"
)

// selectForeignKeys lists the pairs of Concerns whose tables have a foreign key between them, the
// referencing one first.
const selectForeignKeys = `WITH t AS (SELECT concern, to_regclass(name) AS oid FROM unnest($1::text[], $2::text[]) AS u(concern, name))
SELECT DISTINCT c.concern, p.concern FROM pg_constraint AS k JOIN t AS c ON c.oid = k.conrelid JOIN t AS p ON p.oid = k.confrelid
WHERE k.contype = 'f' AND c.concern <> p.concern ORDER BY 1, 2`

// writeOrder returns the Concerns in the order in which their rows are written: a referenced table
// precedes the tables that refer to it. Rows are deleted in the reverse order. A cycle is broken at
// an arbitrary point, so one of its foreign keys must be deferrable.
//
// The order is cached. If reload is true, it is read from the catalog again.
func (t *Target) writeOrder(ctx context.Context, db querier, reload bool) ([]string, error) {
	if order := t.order.Load(); order != nil && !reload {
		return *order, nil
	}
	var concerns, names []string
	for _, m := range t.cfg.Mappings {
		concerns, names = append(concerns, m.Concern), append(names, nameOf(m))
		for _, c := range m.Children {
			concerns, names = append(concerns, m.Concern), append(names, quote(c.Table))
		}
	}
	rows, err := db.Query(ctx, selectForeignKeys, concerns, names)
	if err != nil {
		return nil, err
	}
	parents := map[string][]string{}
	var child, parent string
	if _, err := pgx.ForEachRow(rows, []any{&child, &parent}, func() error {
		parents[child] = append(parents[child], parent)
		return nil
	}); err != nil {
		return nil, err
	}
	var order []string
	seen := map[string]bool{}
	var visit func(concerns []string)
	visit = func(concerns []string) {
		for _, name := range concerns {
			if !seen[name] {
				seen[name] = true
				visit(parents[name])
				order = append(order, name)
			}
		}
	}
	visit(slices.Sorted(maps.Keys(t.tables)))
	t.order.Store(&order)
	return order, nil
}
