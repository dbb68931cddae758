package pgtable

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/catalog"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Table holds the SQL statements for one Concern's table.
type Table struct {
	Mapping rkcyimpl.Mapping
	// Extension is set if mapping includes fields of other releases.
	Extension *Extension
	// Split splits a key into column values. ok is false if no row can have the key.
	Split func(key string) (parts []string, ok bool)

	// Selected is the select list for reading a row.
	Selected, SelectRows, InsertRows, UpsertRows, DeleteRows string
	// MergeRows replaces UpsertRows if merged is true.
	MergeRows string
	// SelectKeys returns the key columns of the given rows. CopyRows inserts rows with COPY.
	SelectKeys, CopyRows string

	// Partial returns nil if the rows must always be written whole.
	Partial func() *Partial

	// transfers has the transfer of each column of the mapping.
	transfers []transfer
	// foreignKeys holds the result of referrers. Set.WriteOrder sets it.
	foreignKeys atomic.Pointer[[]ForeignKey]
	// Merged is true if the table is updated with MERGE; see findMerged. Set.WriteOrder sets it.
	Merged atomic.Bool
}

func New(m rkcyimpl.Mapping) *Table {
	t := &Table{Mapping: m}
	t.Partial = sync.OnceValue(func() *Partial { return newPartial(t) })
	for _, c := range m.Columns {
		t.transfers = append(t.transfers, TransferOf(c))
	}
	var selected, set, key, selectedKey []string
	for _, c := range written(m) {
		name := Quote(c.Name)
		if c.Key {
			key, selectedKey = append(key, name), append(selectedKey, ReadAs(c, name))
		} else {
			set = append(set, name+" = EXCLUDED."+name)
		}
		switch {
		case c.Name == rkcyimpl.TimeColumn:
		case c.Name == rkcyimpl.VersionColumn && m.VersionColumns:
			selected = append(selected, carriedVersion(m))
		default:
			selected = append(selected, ReadAs(c, name))
		}
	}
	in, table := inputOf(written(m)), NameOf(m)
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
	t.Split = pgtype.Key(types)
	where := t.Where(1)
	t.Selected = strings.Join(selected, ", ")
	t.SelectRows = fmt.Sprintf("SELECT %s FROM %s WHERE %s", t.Selected, table, where)
	t.InsertRows = fmt.Sprintf("INSERT INTO %s (%s) %sSELECT %s FROM %s", table, in.names, overriding, in.values, in.from)
	t.UpsertRows = fmt.Sprintf("%s ON CONFLICT (%s) DO %s", t.InsertRows, strings.Join(key, ", "), onConflict)
	t.MergeRows = mergeStatement(table, written(m), ColumnNames(m.KeyColumns()), overriding)
	t.DeleteRows = fmt.Sprintf("DELETE FROM %s WHERE %s", table, where)
	// Pass the keys through a subquery, which hides them from the planner. It would otherwise spend time
	// estimating the selectivity of every key.
	t.SelectKeys = fmt.Sprintf("SELECT %s FROM %s WHERE %s", strings.Join(selectedKey, ", "), table,
		strings.Replace(where, "ANY($1::text[])", "ANY((SELECT $1::text[])::text[])", 1))
	t.CopyRows = copyStatement(table, in.names)
	if m.InsertOnly {
		t.makeInsertOnly()
	}
	return t
}

// carriedVersion returns the expression for the version of a row in an existing table that has gained version columns. A
// row that has not been written since has its version in the instance table, so adding the columns rewrites nothing.
func carriedVersion(m rkcyimpl.Mapping) string {
	var parts []string
	key := m.KeyColumns()
	for _, c := range key {
		part := ReadAs(c, Quote(c.Name))
		if len(key) > 1 { // as in txn.JoinKey
			part = fmt.Sprintf("replace(replace(%s, '%%', '%%25'), '/', '%%2F')", part)
		}
		parts = append(parts, part)
	}
	// The aliases keep the instance table's columns from hiding the row's. Its index has the default collation.
	return fmt.Sprintf("coalesce(%s, (SELECT rkcy_v FROM %s AS rkcy_i(rkcy_c, rkcy_k, rkcy_v, rkcy_t) "+
		`WHERE rkcy_c = '%s' AND rkcy_k = (%s) COLLATE "default"), 1)`,
		rkcyimpl.VersionColumn, InstanceTable, strings.ReplaceAll(m.Concern, "'", "''"), strings.Join(parts, " || '/' || "))
}

// input holds the SQL fragments with which a statement reads its new rows from one array parameter per column.
type input struct {
	// names lists the columns, and values the expressions that yield them.
	names, values string
	// from is the FROM item, whose alias is u.
	from string
}

func inputOf(columns []rkcyimpl.Column) input {
	var names, values []string
	for _, c := range columns {
		name := Quote(c.Name)
		names, values = append(names, name), append(values, WriteAs(c, "u."+name))
	}
	return input{strings.Join(names, ", "), strings.Join(values, ", "), unnested(columns, names)}
}

// unnested returns a FROM item with the alias u, which yields the array parameter of each column under the given name.
func unnested(columns []rkcyimpl.Column, names []string) string {
	var params []string
	for i, c := range columns {
		params = append(params, fmt.Sprintf("unnest($%d::%s)", i+1, TransferOf(c)))
	}
	// In a select list, unnest yields one row at a time. In FROM, it would first store each column, on disk if that is large.
	return fmt.Sprintf("(SELECT %s) AS u(%s)", strings.Join(params, ", "), strings.Join(names, ", "))
}

// Where returns the condition that matches the keys passed by KeyArgs. first is the number of their
// first parameter.
func (t *Table) Where(first int) string {
	key := t.Mapping.KeyColumns()
	var names, params, parts []string
	for i, c := range key {
		name := Quote(c.Name)
		part := fmt.Sprintf("u.p%d::%s", i, CastType(c.Type))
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

// KeyArgs returns the query parameters for the condition that table.where builds. It omits keys
// that no row can have, because they would make the query fail. The boolean result is false if no
// keys remain.
func (t *Table) KeyArgs(keys []string) (args []any, some bool) {
	columns := make([][]string, len(t.Mapping.KeyColumns()))
	for i := range columns {
		columns[i] = make([]string, 0, len(keys))
	}
	for _, key := range keys {
		if parts, ok := t.Split(key); ok {
			some = true
			for i, p := range parts {
				columns[i] = append(columns[i], p)
			}
		}
	}
	for _, c := range columns {
		args = append(args, TextArray(c))
	}
	return args, some
}

// NameOf returns a mapping's table name, quoted and schema-qualified as needed.
func NameOf(m rkcyimpl.Mapping) string {
	if m.Schema != "" {
		return pgtype.Quote(m.Schema) + "." + pgtype.Quote(m.Table)
	}
	return pgtype.Quote(m.Table)
}

// Quote quotes an SQL identifier.
func Quote(name string) string { return pgx.Identifier{name}.Sanitize() }

// ReadAs returns the expression that selects a column. Columns of type jsonb and columns marked
// Text are transferred as text. Times go through to_json, whose format does not depend on session
// settings.
func ReadAs(c rkcyimpl.Column, name string) string {
	switch typ := WithoutLimit(c.Type); {
	case c.Text && typ == pgtype.TimestampTZ:
		return fmt.Sprintf("CASE WHEN isfinite(%[1]s) THEN (to_json(%[1]s AT TIME ZONE 'UTC') #>> '{}') || 'Z' ELSE %[1]s::text END", name)
	case c.Text && (typ == pgtype.Timestamp || typ == "date"):
		return fmt.Sprintf("to_json(%s) #>> '{}'", name)
	case c.Text || c.Type == pgtype.JSONB:
		return name + "::text"
	}
	return name
}

func WriteAs(c rkcyimpl.Column, name string) string {
	if c.Text || c.Type == pgtype.JSONB {
		return name + "::" + CastType(c.Type)
	}
	return name
}

var limit = regexp.MustCompile(`\([0-9,-]+\)`)

func WithoutLimit(typ string) string { return limit.ReplaceAllString(typ, "") }

// CastType returns typ without its modifier, because a cast silently truncates a long value that an
// assignment would reject. Plain "character" means character(1), so it becomes bpchar.
func CastType(typ string) string {
	typ = WithoutLimit(typ)
	if rest, ok := strings.CutPrefix(typ, "character"); ok && !strings.HasPrefix(rest, " varying") {
		return "bpchar" + rest
	}
	return typ
}

// WantedTable is a table definition that a mapping requires.
type WantedTable struct {
	Table   string // quoted for SQL
	Columns []rkcyimpl.Column
	Primary []string // primary key columns, sorted by name
}

// written returns the columns that a write passes for a mapping's table, including those of the platform.
func written(m rkcyimpl.Mapping) []rkcyimpl.Column {
	columns := slices.Clone(m.Columns)
	if m.HasVersions() {
		columns = append(columns,
			rkcyimpl.Column{Name: rkcyimpl.VersionColumn, Type: pgtype.Bigint, NotNull: !m.Existing},
			rkcyimpl.Column{Name: rkcyimpl.TimeColumn, Type: pgtype.TimestampTZ, NotNull: !m.Existing})
	}
	return columns
}

// Wanted returns the table of a mapping.
func Wanted(m rkcyimpl.Mapping) WantedTable {
	columns, key := written(m), ColumnNames(m.KeyColumns())
	slices.Sort(key)
	if m.InsertOnly {
		columns, key = slices.DeleteFunc(columns, func(c rkcyimpl.Column) bool { return c.Key }), nil
	}
	return WantedTable{NameOf(m), columns, key}
}

// copyStatement returns the statement that copies into a list of columns.
func copyStatement(table, columns string) string {
	return fmt.Sprintf("COPY %s (%s) FROM STDIN", table, columns)
}

// Querier is a pool or a transaction.
type Querier interface {
	Query(ctx context.Context, sql string, args ...any) (pgx.Rows, error)
	QueryRow(ctx context.Context, sql string, args ...any) pgx.Row
	Exec(ctx context.Context, sql string, args ...any) (pgconn.CommandTag, error)
	SendBatch(ctx context.Context, b *pgx.Batch) pgx.BatchResults
}

// QueueVisible adds a statement that fails if t is an existing table of which row-level security can hide rows.
// Its owner can enable that at any time, and PostgreSQL would then omit rows without an error.
func (t *Table) QueueVisible(work *pgx.Batch) {
	if !t.Mapping.Existing || t.Mapping.InsertOnly {
		return
	}
	work.Queue(catalog.SelectFiltered, NameOf(t.Mapping)).QueryRow(func(row pgx.Row) error {
		var filtered bool
		if err := row.Scan(&filtered); err != nil || !filtered {
			return err
		}
		return txn.Errorf(errcode.Unavailable, "table %s: %w", NameOf(t.Mapping), catalog.ErrFiltered)
	})
}

// CanHave reports whether a row can have the given key.
func (t *Table) CanHave(key string) bool {
	_, ok := t.Split(key)
	return ok
}
