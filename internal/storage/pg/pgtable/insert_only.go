package pgtable

import (
	"fmt"
	"strings"
)

// makeInsertOnly replaces the statements of a table that has no key. The mapping's key column then exists only in
// the parameters: no key matches a row, and every write appends one. The target's position ensures that a change
// is written once.
func (t *Table) makeInsertOnly() {
	var aliases, names, values []string
	for i, c := range t.Mapping.Columns {
		alias := fmt.Sprint("c", i)
		aliases = append(aliases, alias)
		if !c.Key {
			names, values = append(names, Quote(c.Name)), append(values, WriteAs(c, "u."+alias))
		}
	}
	t.InsertRows = fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM %s",
		NameOf(t.Mapping), strings.Join(names, ", "), strings.Join(values, ", "), unnested(t.Mapping.Columns, aliases))
	t.UpsertRows, t.MergeRows = t.InsertRows, t.InsertRows
	const none = "SELECT FROM unnest($1::text[]) WHERE false"
	t.SelectRows, t.SelectKeys, t.DeleteRows = none, none, none
}
