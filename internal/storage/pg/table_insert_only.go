package pg

import (
	"fmt"
	"strings"
)

// makeInsertOnly replaces the statements of a table that has no key. The mapping's key column then exists only in
// the parameters: no key matches a row, and every write appends one. The target's position ensures that a change
// is written once.
func (t *table) makeInsertOnly() {
	var aliases, params, names, values []string
	for i, c := range t.mapping.Columns {
		alias := fmt.Sprint("c", i)
		aliases, params = append(aliases, alias), append(params, fmt.Sprintf("$%d::%s", i+1, transferOf(c)))
		if !c.Key {
			names, values = append(names, quote(c.Name)), append(values, writeAs(c, "u."+alias))
		}
	}
	t.insertRows = fmt.Sprintf("INSERT INTO %s (%s) SELECT %s FROM unnest(%s) AS u(%s)",
		nameOf(t.mapping), strings.Join(names, ", "), strings.Join(values, ", "), strings.Join(params, ", "), strings.Join(aliases, ", "))
	t.upsertRows, t.mergeRows = t.insertRows, t.insertRows
	const none = "SELECT FROM unnest($1::text[]) WHERE false"
	t.selectRows, t.selectKeys, t.deleteRows = none, none, none
}
