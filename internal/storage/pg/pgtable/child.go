package pgtable

import (
	"fmt"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Child holds the SQL statements for a child table. They leave unchanged rows untouched,
// because most changes to an instance affect few of its child rows.
type Child struct {
	Mapping     rkcyimpl.ChildTable
	Key, RowKey int // column indexes; RowKey is -1 if an instance has at most one row

	selectRows, UpsertRows, MergeRows, CopyRows, DeleteRows string
	// DeleteOthers deletes the given instances' rows, except for the listed ones.
	DeleteOthers string
}

func newChildTable(c rkcyimpl.ChildTable) *Child {
	t := &Child{Mapping: c, Key: c.KeyIndex(), RowKey: c.RowKeyIndex()}
	var selected, set, have, want []string
	for i, col := range c.Columns {
		name := Quote(col.Name)
		selected = append(selected, ReadAs(col, name))
		if i != t.Key && i != t.RowKey {
			set = append(set, name+" = EXCLUDED."+name)
			have = append(have, exactly(col, "c."+name))
			want = append(want, exactly(col, "EXCLUDED."+name))
		}
	}
	in := inputOf(c.Columns)
	key := Quote(c.Columns[t.Key].Name)
	primary, order := key, key
	ask, pair, same := "$2::text[]", key, "u."+key+" = c."+key
	if t.RowKey >= 0 {
		col := c.Columns[t.RowKey]
		name := Quote(col.Name)
		primary += ", " + name
		order += ", " + name + pgtype.Collation(col.Type)
		ask += ", $3::" + string(TransferOf(col))
		pair += ", " + name
		same += " AND u." + name + " = c." + name
	}
	onConflict := "NOTHING"
	if len(set) > 0 {
		onConflict = fmt.Sprintf("UPDATE SET %s WHERE ROW(%s) IS DISTINCT FROM ROW(%s)",
			strings.Join(set, ", "), strings.Join(have, ", "), strings.Join(want, ", "))
	}
	name := Quote(c.Table)
	t.selectRows = fmt.Sprintf("SELECT %s FROM %s WHERE %s = ANY($1::text[]) ORDER BY %s", strings.Join(selected, ", "), name, key, order)
	t.UpsertRows = fmt.Sprintf("INSERT INTO %s AS c (%s) SELECT %s FROM %s ON CONFLICT (%s) DO %s",
		name, in.names, in.values, in.from, primary, onConflict)
	t.MergeRows = mergeStatement(name, c.Columns, []string{c.Columns[t.Key].Name, c.RowKey}, "", true)
	t.CopyRows = copyStatement(name, in.names)
	t.DeleteRows = fmt.Sprintf("DELETE FROM %s WHERE %s = ANY($1::text[])", name, key)
	t.DeleteOthers = fmt.Sprintf(
		"DELETE FROM %s AS c WHERE c.%s = ANY($1::text[]) AND NOT EXISTS (SELECT FROM unnest(%s) AS u(%s) WHERE %s)",
		name, key, ask, pair, same)
	return t
}

// exactly returns an expression that distinguishes values that SQL considers equal, such as -0 and
// 0, or 1.0 and 1.00 in JSON.
func exactly(c rkcyimpl.Column, name string) string {
	switch c.Type {
	case pgtype.Real, pgtype.Double, pgtype.JSONB:
		return name + "::text"
	}
	return name
}
