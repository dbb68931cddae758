package pgtable

import (
	"context"
	"maps"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// selectForeignKeys lists the foreign keys that refer to the given tables, as the fields of ForeignKey. It omits the
// copies that partitions have.
const selectForeignKeys = `WITH t AS (SELECT concern, to_regclass(name) AS oid FROM unnest($1::text[], $2::text[]) AS u(concern, name))
SELECT k.conname::text, coalesce(c.concern, ''), p.concern, k.conrelid::regclass::text,
ARRAY(SELECT attname::text FROM unnest(k.conkey) WITH ORDINALITY AS u(num, n)
    JOIN pg_attribute ON attrelid = k.conrelid AND attnum = num ORDER BY n),
ARRAY(SELECT attname::text FROM unnest(k.confkey) WITH ORDINALITY AS u(num, n)
    JOIN pg_attribute ON attrelid = k.confrelid AND attnum = num ORDER BY n),
k.confdeltype::text, has_schema_privilege(k.connamespace, 'USAGE') AND has_table_privilege(k.conrelid, 'SELECT')
    AND NOT row_security_active(k.conrelid),
ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = k.confrelid AND attnum > 0 AND NOT attisdropped
    AND attgenerated = '' ORDER BY attnum),
ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = k.confrelid AND attidentity = 'a')
FROM pg_constraint AS k JOIN t AS p ON p.oid = k.confrelid LEFT JOIN t AS c ON c.oid = k.conrelid
WHERE k.contype = 'f' AND NOT EXISTS (SELECT FROM pg_constraint AS o
    WHERE o.oid = k.conparentid AND o.confrelid = k.confrelid AND c.oid IS NULL)
ORDER BY 2, 3, 1`

// WriteOrder returns the Concerns in the order in which their rows are written: a referenced table
// precedes the tables that refer to it. Rows are deleted in the reverse order. A cycle is broken at
// an arbitrary point, so one of its foreign keys must be deferrable.
//
// The order is cached, as are the foreign keys that table.referrers returns. If reload is true, both are
// read from the catalog again.
func (s *Set) WriteOrder(ctx context.Context, db Querier, reload bool) ([]string, error) {
	if order := s.order.Load(); order != nil && !reload {
		return *order, nil
	}
	keys, err := foreignKeysTo(ctx, db, s.Mappings)
	if err != nil {
		return nil, err
	}
	if err := findMerged(ctx, db, s.Tables); err != nil {
		return nil, err
	}
	parents, referrers := map[string][]string{}, map[string][]ForeignKey{}
	for _, k := range keys {
		parents[k.Child] = append(parents[k.Child], k.parent)
		referrers[k.parent] = append(referrers[k.parent], k)
	}
	for name, table := range s.Tables {
		table.foreignKeys.Store(new(referrers[name]))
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
	visit(slices.Sorted(maps.Keys(s.Tables)))
	s.order.Store(&order)
	return order, nil
}

// foreignKeysTo returns the foreign keys that refer to mapped tables.
func foreignKeysTo(ctx context.Context, db Querier, mappings []rkcyimpl.Mapping) ([]ForeignKey, error) {
	var concerns, names []string
	for _, m := range mappings {
		concerns, names = append(concerns, m.Concern), append(names, NameOf(m))
	}
	rows, err := db.Query(ctx, selectForeignKeys, concerns, names)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(row pgx.CollectableRow) (k ForeignKey, err error) {
		err = row.Scan(&k.name, &k.Child, &k.parent, &k.table, &k.columns,
			&k.refers, &k.Action, &k.Readable, &k.Stored, &k.Numbered)
		if k.Child != "" {
			k.Managed, k.Hidden = k.managedBy(mappings[slices.IndexFunc(mappings,
				func(m rkcyimpl.Mapping) bool { return m.Concern == k.Child })])
		}
		return k, err
	})
}
