package pg

import (
	"fmt"
	"regexp"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// table holds the SQL statements for one Concern's table.
type table struct {
	mapping  storage.Mapping
	children []*childTable
	// extension is set if mapping includes fields of other releases.
	extension *extension
	// split splits a key into column values. ok is false if no row can have the key.
	split func(key string) (parts []string, ok bool)

	// selected is the select list for reading a row.
	selected, selectRows, insertRows, upsertRows, deleteRows string
	// mergeRows replaces upsertRows if merged is true.
	mergeRows string
	// selectKeys returns the key columns of the given rows. copyRows inserts rows with COPY.
	selectKeys, copyRows string

	// foreignKeys holds the result of referrers. tableSet.writeOrder sets it.
	foreignKeys atomic.Pointer[[]foreignKey]
	// merged is true if the table and its child tables are updated with MERGE; see findMerged. tableSet.writeOrder sets it.
	merged atomic.Bool
}

func newTable(m storage.Mapping) *table {
	t := &table{mapping: m}
	for _, c := range m.Children {
		t.children = append(t.children, newChildTable(c))
	}
	var selected, set, key, selectedKey []string
	for _, c := range written(m) {
		name := quote(c.Name)
		if c.Key {
			key, selectedKey = append(key, name), append(selectedKey, readAs(c, name))
		} else {
			set = append(set, name+" = EXCLUDED."+name)
		}
		if c.Name != storage.TimeColumn {
			selected = append(selected, readAs(c, name))
		}
	}
	in, table := inputOf(written(m)), nameOf(m)
	overriding, onConflict := "", "NOTHING"
	if m.Existing {
		overriding = "OVERRIDING SYSTEM VALUE " // insert the instance's key even into an identity column
	}
	if len(set) > 0 {
		onConflict = "UPDATE SET " + strings.Join(set, ", ")
	}
	var types []string
	for _, c := range m.KeyColumns() {
		types = append(types, c.Type)
	}
	t.split = pgtype.Key(types)
	where := t.where(1)
	t.selected = strings.Join(selected, ", ")
	t.selectRows = fmt.Sprintf("SELECT %s FROM %s WHERE %s", t.selected, table, where)
	t.insertRows = fmt.Sprintf("INSERT INTO %s (%s) %sSELECT %s FROM %s", table, in.names, overriding, in.values, in.from)
	t.upsertRows = fmt.Sprintf("%s ON CONFLICT (%s) DO %s", t.insertRows, strings.Join(key, ", "), onConflict)
	t.mergeRows = mergeStatement(table, written(m), columnNames(m.KeyColumns()), overriding, false)
	t.deleteRows = fmt.Sprintf("DELETE FROM %s WHERE %s", table, where)
	// Pass the keys through a subquery, which hides them from the planner. It would otherwise spend time
	// estimating the selectivity of every key.
	t.selectKeys = fmt.Sprintf("SELECT %s FROM %s WHERE %s", strings.Join(selectedKey, ", "), table,
		strings.Replace(where, "ANY($1::text[])", "ANY((SELECT $1::text[])::text[])", 1))
	t.copyRows = copyStatement(table, in.names)
	if m.InsertOnly {
		t.makeInsertOnly()
	}
	return t
}

// input holds the SQL fragments with which a statement reads its new rows from one array parameter per column.
type input struct {
	// names lists the columns, and values the expressions that yield them.
	names, values string
	// from is the FROM item, whose alias is u.
	from string
}

func inputOf(columns []storage.Column) input {
	var names, values, params []string
	for i, c := range columns {
		name := quote(c.Name)
		names, values = append(names, name), append(values, writeAs(c, "u."+name))
		params = append(params, fmt.Sprintf("$%d::%s", i+1, transferOf(c)))
	}
	list := strings.Join(names, ", ")
	return input{list, strings.Join(values, ", "), fmt.Sprintf("unnest(%s) AS u(%s)", strings.Join(params, ", "), list)}
}

// where returns the condition that matches the keys passed by keyArgs. first is the number of their
// first parameter.
func (t *table) where(first int) string {
	key := t.mapping.KeyColumns()
	var names, params, parts []string
	for i, c := range key {
		name := quote(c.Name)
		part := fmt.Sprintf("u.p%d::%s", i, castType(c.Type))
		if _, err := pgtype.FormOf(c.Type, nil); err != nil { // an enum: compare as text, because casting an unknown label fails
			name, part = name+"::text", fmt.Sprintf("u.p%d", i)
		}
		names, parts, params = append(names, name), append(parts, part), append(params, fmt.Sprintf("$%d::text[]", first+i))
	}
	if len(key) == 1 && key[0].Type == pgtype.Text {
		return names[0] + " = ANY(" + params[0] + ")"
	}
	list := make([]string, len(key))
	for i := range key {
		list[i] = fmt.Sprintf("p%d", i)
	}
	return fmt.Sprintf("(%s) IN (SELECT %s FROM unnest(%s) AS u(%s))",
		strings.Join(names, ", "), strings.Join(parts, ", "), strings.Join(params, ", "), strings.Join(list, ", "))
}

// keyArgs returns the query parameters for the condition that table.where builds. It omits keys
// that no row can have, because they would make the query fail. The boolean result is false if no
// keys remain.
func (t *table) keyArgs(keys []string) (args []any, some bool) {
	columns := make([][]string, len(t.mapping.KeyColumns()))
	for i := range columns {
		columns[i] = make([]string, 0, len(keys))
	}
	for _, key := range keys {
		if parts, ok := t.split(key); ok {
			some = true
			for i, p := range parts {
				columns[i] = append(columns[i], p)
			}
		}
	}
	for _, c := range columns {
		args = append(args, textArray(c))
	}
	return args, some
}

// nameOf returns a mapping's table name, quoted and schema-qualified as needed.
func nameOf(m storage.Mapping) string {
	if m.Schema != "" {
		return pgtype.Quote(m.Schema) + "." + pgtype.Quote(m.Table)
	}
	return pgtype.Quote(m.Table)
}

// quote quotes an SQL identifier.
func quote(name string) string { return pgx.Identifier{name}.Sanitize() }

// readAs returns the expression that selects a column. Columns of type jsonb and columns marked
// Text are transferred as text. Times go through to_json, whose format does not depend on session
// settings.
func readAs(c storage.Column, name string) string {
	switch typ := withoutLimit(c.Type); {
	case c.Text && typ == pgtype.TimestampTZ:
		return fmt.Sprintf("CASE WHEN isfinite(%[1]s) THEN (to_json(%[1]s AT TIME ZONE 'UTC') #>> '{}') || 'Z' ELSE %[1]s::text END", name)
	case c.Text && (typ == pgtype.Timestamp || typ == "date"):
		return fmt.Sprintf("to_json(%s) #>> '{}'", name)
	case c.Text || c.Type == pgtype.JSONB:
		return name + "::text"
	}
	return name
}

func writeAs(c storage.Column, name string) string {
	if c.Text || c.Type == pgtype.JSONB {
		return name + "::" + castType(c.Type)
	}
	return name
}

var limit = regexp.MustCompile(`\([0-9,-]+\)`)

func withoutLimit(typ string) string { return limit.ReplaceAllString(typ, "") }

// castType returns typ without its modifier, because a cast silently truncates a long value that an
// assignment would reject. Plain "character" means character(1), so it becomes bpchar.
func castType(typ string) string {
	typ = withoutLimit(typ)
	if rest, ok := strings.CutPrefix(typ, "character"); ok && !strings.HasPrefix(rest, " varying") {
		return "bpchar" + rest
	}
	return typ
}
