package importer

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Table describes a table as recorded in the PostgreSQL catalog.
type Table struct {
	Schema string `json:"schema"`
	Name   string `json:"name"`
	// Found is true if the table is on the search path, so its name needs no schema qualifier.
	Found    bool         `json:"found"`
	Kind     string       `json:"kind"` // pg_class.relkind
	Columns  []Column     `json:"columns"`
	Unique   []Unique     `json:"unique"`
	Checks   []Constraint `json:"checks"`
	Foreign  []ForeignKey `json:"foreign"`
	Triggers []Trigger    `json:"triggers"`
}

// Column is a column of a table.
type Column struct {
	Name string `json:"name"`
	// Type is the type name, in the format of storage.Column.Type.
	Type    string   `json:"type"`
	NotNull bool     `json:"not_null"`
	Default string   `json:"default"` // default expression, or "" if there is none
	Labels  []string `json:"labels"`  // labels, if Type is an enum
	// Identity is true for an identity column.
	Identity bool `json:"identity"`
	// Sequence names the sequence that supplies the column's default values, if any.
	Sequence string `json:"sequence"`
	// Generated is true for a generated (computed) column.
	Generated bool `json:"generated"`
	// Infinite is true for a timestamp column in which some row holds infinity or -infinity.
	Infinite bool `json:"-"`
}

// Unique is a unique index.
type Unique struct {
	Name string `json:"name"`
	// Columns lists the key columns in index order. An expression is listed as "".
	Columns   []string `json:"columns"`
	Primary   bool     `json:"primary"`
	Immediate bool     `json:"immediate"`
	Where     string   `json:"where"`
}

// Constraint is a CHECK constraint.
type Constraint struct {
	Name string `json:"name"`
	Expr string `json:"expr"`
}

// ForeignKey is a FOREIGN KEY constraint.
type ForeignKey struct {
	Name    string   `json:"name"`
	Columns []string `json:"columns"`
	Schema  string   `json:"schema"`
	Table   string   `json:"table"`
	Refers  []string `json:"refers"`
	// Acts is true if the ON DELETE action modifies the referencing rows: CASCADE, SET NULL or SET
	// DEFAULT.
	Acts bool `json:"acts"`
}

// Trigger is an enabled user-defined trigger.
type Trigger struct {
	Name     string `json:"name"`
	Function string `json:"function"`
	// Before is true for a BEFORE ... FOR EACH ROW trigger, which can modify the row being written.
	Before bool `json:"before"`
}

// readTables is a query that returns one row per requested table, with the table's name and a JSON
// description. The description is NULL if the table does not exist. Replace %s with a list of
// quoted table names.
const readTables = `SELECT t.name, CASE WHEN c.oid IS NOT NULL THEN json_build_object(
 'schema', n.nspname, 'name', c.relname, 'kind', c.relkind, 'found', pg_table_is_visible(c.oid),
 'columns', (SELECT json_agg(json_build_object(
    'name', a.attname,
    'type', CASE y.typnamespace WHEN 'pg_catalog'::regnamespace THEN format_type(a.atttypid, a.atttypmod)
        ELSE format('%%I.%%I', (SELECT nspname FROM pg_namespace WHERE oid = y.typnamespace), y.typname) END,
    'not_null', a.attnotnull, 'default', coalesce(pg_get_expr(d.adbin, d.adrelid), ''),
    'labels', (SELECT json_agg(enumlabel ORDER BY enumsortorder) FROM pg_enum WHERE enumtypid = a.atttypid),
    'identity', a.attidentity <> '',
    'sequence', coalesce(pg_get_serial_sequence(format('%%I.%%I', n.nspname, c.relname), a.attname), substring(pg_get_expr(d.adbin, d.adrelid) FROM 'nextval\(''(.*)''::regclass\)'), ''),
    'generated', a.attgenerated <> '') ORDER BY a.attnum)
  FROM pg_attribute a JOIN pg_type y ON y.oid = a.atttypid LEFT JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
  WHERE a.attrelid = c.oid AND a.attnum > 0 AND NOT a.attisdropped),
 'unique', (SELECT json_agg(json_build_object(
    'name', i.indexrelid::regclass::text, 'primary', i.indisprimary, 'immediate', i.indimmediate, 'where', coalesce(pg_get_expr(i.indpred, i.indrelid), ''),
    'columns', (SELECT json_agg(coalesce(a.attname, '') ORDER BY k.n) FROM unnest((i.indkey::int2[])[0:i.indnkeyatts - 1]) WITH ORDINALITY AS k(num, n)
       LEFT JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.num)) ORDER BY i.indisprimary DESC, i.indexrelid)
  FROM pg_index i WHERE i.indrelid = c.oid AND i.indisunique AND i.indisvalid),
 'checks', (SELECT json_agg(json_build_object('name', o.conname, 'expr', pg_get_expr(o.conbin, o.conrelid)) ORDER BY o.conname)
  FROM pg_constraint o WHERE o.conrelid = c.oid AND o.contype = 'c'),
 'foreign', (SELECT json_agg(json_build_object('name', o.conname, 'table', p.relname, 'schema', (SELECT nspname FROM pg_namespace WHERE oid = p.relnamespace),
    'acts', o.confdeltype NOT IN ('a', 'r'),
    'columns', (SELECT json_agg(a.attname ORDER BY k.n) FROM unnest(o.conkey) WITH ORDINALITY AS k(num, n) JOIN pg_attribute a ON a.attrelid = o.conrelid AND a.attnum = k.num),
    'refers', (SELECT json_agg(a.attname ORDER BY k.n) FROM unnest(o.confkey) WITH ORDINALITY AS k(num, n) JOIN pg_attribute a ON a.attrelid = o.confrelid AND a.attnum = k.num)) ORDER BY o.conname)
  FROM pg_constraint o JOIN pg_class p ON p.oid = o.confrelid WHERE o.conrelid = c.oid AND o.contype = 'f'),
 'triggers', (SELECT json_agg(json_build_object('name', g.tgname, 'function', g.tgfoid::regproc::text, 'before', g.tgtype & 3 = 3) ORDER BY g.tgname)
  FROM pg_trigger g WHERE g.tgrelid = c.oid AND NOT g.tgisinternal AND g.tgname NOT LIKE 'rkcy%%' AND g.tgenabled IN ('O', 'A'))) END
FROM unnest(ARRAY[%s]) WITH ORDINALITY AS t(name, number)
LEFT JOIN pg_class c ON c.oid = to_regclass(t.name) LEFT JOIN pg_namespace n ON n.oid = c.relnamespace
ORDER BY t.number`

// Read returns descriptions of the named tables, from the database's catalog. Names use SQL syntax,
// such as orders, shop.orders or "Orders". If any tables do not exist, the error lists them.
func Read(ctx context.Context, dsn string, names ...string) ([]Table, error) {
	session, err := pg.OpenSession(ctx, dsn, false)
	if err != nil {
		return nil, err
	}
	defer func() { _ = session.Close(context.WithoutCancel(ctx)) }()
	quoted := make([]string, len(names))
	for i, name := range names {
		quoted[i] = literal(name)
	}
	rows, err := ask(ctx, session, fmt.Sprintf(readTables, strings.Join(quoted, ", ")))
	if err != nil {
		return nil, err
	}
	var missing []string
	tables := make([]Table, len(rows))
	for i, row := range rows {
		if row[1] == nil {
			missing = append(missing, *row[0])
			continue
		}
		if err := json.Unmarshal([]byte(*row[1]), &tables[i]); err != nil {
			return nil, fmt.Errorf("table %s: %w", *row[0], err)
		}
	}
	if len(missing) > 0 {
		return nil, txn.Errorf(errcode.NotFound, "table %s not found; use schema.table if it is not on the search path, and \"Table\" if its name has uppercase letters", strings.Join(missing, ", "))
	}
	for i := range tables {
		if err := infinite(ctx, session, &tables[i]); err != nil {
			return nil, err
		}
	}
	return tables, nil
}

// infinite sets Column.Infinite by scanning the table's timestamp columns. Infinite values do not
// fit in a google.protobuf.Timestamp, so such columns need string fields.
func infinite(ctx context.Context, session *pg.Session, t *Table) error {
	var finite []string
	var at []int
	for i, c := range t.Columns {
		if strings.HasPrefix(c.Type, "timestamp") && !strings.HasSuffix(c.Type, "[]") {
			finite, at = append(finite, fmt.Sprintf("coalesce(bool_or(NOT isfinite(%s)), false)", quote(c.Name))), append(at, i)
		}
	}
	if len(at) == 0 || t.Kind != "r" && t.Kind != "p" {
		return nil
	}
	rows, err := ask(ctx, session, fmt.Sprintf("SELECT %s FROM %s.%s", strings.Join(finite, ", "), quote(t.Schema), quote(t.Name)))
	if err != nil {
		return err
	}
	for k, i := range at {
		t.Columns[i].Infinite = *rows[0][k] == "t"
	}
	return nil
}

func ask(ctx context.Context, session *pg.Session, sql string) ([][]*string, error) {
	answers, err := session.Exec(ctx, sql, 10_000)
	if err != nil {
		return nil, err
	}
	return answers[0].Rows, nil
}

func literal(s string) string { return "'" + strings.ReplaceAll(s, "'", "''") + "'" }

func quote(name string) string { return `"` + strings.ReplaceAll(name, `"`, `""`) + `"` }
