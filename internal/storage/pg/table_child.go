package pg

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// childTable holds the SQL statements for a child table. They leave unchanged rows untouched,
// because most changes to an instance affect few of its child rows.
type childTable struct {
	child       storage.ChildTable
	key, rowKey int // column indexes; rowKey is -1 if an instance has at most one row

	selectRows, upsertRows, mergeRows, copyRows, deleteRows string
	// deleteOthers deletes the given instances' rows, except for the listed ones.
	deleteOthers string
}

func newChildTable(c storage.ChildTable) *childTable {
	t := &childTable{child: c, key: c.KeyIndex(), rowKey: c.RowKeyIndex()}
	var selected, set, have, want []string
	for i, col := range c.Columns {
		name := quote(col.Name)
		selected = append(selected, readAs(col, name))
		if i != t.key && i != t.rowKey {
			set = append(set, name+" = EXCLUDED."+name)
			have = append(have, exactly(col, "c."+name))
			want = append(want, exactly(col, "EXCLUDED."+name))
		}
	}
	in := inputOf(c.Columns)
	key := quote(c.Columns[t.key].Name)
	primary, order := key, key
	ask, pair, same := "$2::text[]", key, "u."+key+" = c."+key
	if t.rowKey >= 0 {
		col := c.Columns[t.rowKey]
		name := quote(col.Name)
		primary += ", " + name
		order += ", " + name + pgtype.Collation(col.Type)
		ask += ", $3::" + string(transferOf(col))
		pair += ", " + name
		same += " AND u." + name + " = c." + name
	}
	onConflict := "NOTHING"
	if len(set) > 0 {
		onConflict = fmt.Sprintf("UPDATE SET %s WHERE ROW(%s) IS DISTINCT FROM ROW(%s)",
			strings.Join(set, ", "), strings.Join(have, ", "), strings.Join(want, ", "))
	}
	name := quote(c.Table)
	t.selectRows = fmt.Sprintf("SELECT %s FROM %s WHERE %s = ANY($1::text[]) ORDER BY %s", strings.Join(selected, ", "), name, key, order)
	t.upsertRows = fmt.Sprintf("INSERT INTO %s AS c (%s) SELECT %s FROM %s ON CONFLICT (%s) DO %s",
		name, in.names, in.values, in.from, primary, onConflict)
	t.mergeRows = mergeStatement(name, c.Columns, []string{c.Columns[t.key].Name, c.RowKey}, "", true)
	t.copyRows = copyStatement(name, in.names)
	t.deleteRows = fmt.Sprintf("DELETE FROM %s WHERE %s = ANY($1::text[])", name, key)
	t.deleteOthers = fmt.Sprintf(
		"DELETE FROM %s AS c WHERE c.%s = ANY($1::text[]) AND NOT EXISTS (SELECT FROM unnest(%s) AS u(%s) WHERE %s)",
		name, key, ask, pair, same)
	return t
}

// exactly returns an expression that distinguishes values that SQL considers equal, such as -0 and
// 0, or 1.0 and 1.00 in JSON.
func exactly(c storage.Column, name string) string {
	switch c.Type {
	case pgtype.Real, pgtype.Double, pgtype.JSONB:
		return name + "::text"
	}
	return name
}

// queue adds the statements that bring the child rows of instances up to date. number is the
// table's index in the mapping's Children. merge selects MERGE instead of an upsert.
func (t *childTable) queue(work *pgx.Batch, instances []row, number int, merge bool) {
	write := t.upsertRows
	if merge {
		write = t.mergeRows
	}
	keys := make([]string, len(instances))
	var rows []row
	for i, in := range instances {
		keys[i] = in.change.change.GetKey()
		for _, values := range in.children[number] {
			rows = append(rows, row{change: in.change, values: values, bytes: sizeOf(values)})
		}
	}
	args := []any{textArray(keys), columnArray(t.child.Columns, rows, t.key)}
	if t.rowKey >= 0 {
		args = append(args, columnArray(t.child.Columns, rows, t.rowKey))
	}
	work.Queue(t.deleteOthers, args...)
	for len(rows) > 0 {
		n, size := 0, 0
		for n < len(rows) && (n == 0 || size+rows[n].bytes <= maxStatementBytes) {
			size += rows[n].bytes
			n++
		}
		work.Queue(write, columnArrays(t.child.Columns, rows[:n])...)
		rows = rows[n:]
	}
}
