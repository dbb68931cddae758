package pg

import (
	"context"
	"encoding/hex"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgmigrate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Draft returns a migration that adds the tables and columns that the mappings need and the database
// lacks, or "" if none is missing. DraftIndexes adds indexes to existing tables. New columns default to the stored form of an
// unset field, both for existing rows and for rows that an older program continues to write.
//
// Ambiguous changes are left to the user, as marked lines that pgmigrate.Up rejects: possible renames,
// changed column types, and the value of a new column in existing rows if it has no default.
func (t *Target) Draft(ctx context.Context) (string, error) {
	have, unique, err := t.inspect(ctx)
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	orphanTables, err := findOrphanTables(ctx, t.pool, t.cfg.Mappings)
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	models, err := t.readModels(ctx)
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	var up, down strings.Builder
	for _, m := range t.cfg.Mappings {
		var empty []any // column values of an empty instance; nil for imported tables
		if !m.Existing {
			if empty, err = emptyRow(m); err != nil {
				return "", fmt.Errorf("postgres: mapping of %s: %w", m.Concern, err)
			}
			empty = append(empty, int64(1), now{}) // the platform's columns; versions start at 1
		}
		w := pgtable.Wanted(m)
		if len(have[w.Table]) == 0 {
			// A new index is always built afresh, and the platform never renames its own tables.
			if m.Index == nil && !strings.HasPrefix(m.Table, "rkcy_") && len(orphanTables) > 0 {
				fmt.Fprintf(&up,
					"%stable %s is new, or was renamed from %s, which no Concern uses now. If it is new, delete this line; "+
						"if not, delete this migration, and keep the table with the option (rkcy.v1.concern).table\n",
					pgmigrate.ByHand, w.Table, strings.Join(orphanTables, " or "))
			}
			pgtype.CreateTable(&up, w.Table, spelledColumns(w))
			for _, columns := range m.Indexes {
				up.WriteString(pgtype.CreateIndex(w.Table, columns))
			}
			fmt.Fprintf(&down, "DROP TABLE %s;\n", w.Table)
			continue
		}
		byHand := func(column string) bool { return addedByHand(models, m, column) }
		draftTable(w, &up, &down, m.Concern, have[w.Table], unique[w.Table], empty, byHand)
	}
	if up.Len() == 0 {
		return "", nil
	}
	return "-- +goose Up\n" + up.String() + "\n-- +goose Down\n" + down.String(), nil
}

// readPartitioned lists those of the given tables that are partitioned.
const readPartitioned = `SELECT t.name FROM unnest($1::text[]) AS t(name) JOIN pg_partitioned_table ON partrelid = to_regclass(t.name)`

// DraftIndexes returns a migration that follows the result of Draft. It adds the missing indexes of the tables that
// already exist, and drops the platform's indexes on removed fields. It returns "" if there is nothing to do. The
// indexes are built concurrently, so the migration has no transaction; it can be repeated after a failure.
func (t *Target) DraftIndexes(ctx context.Context) (string, error) {
	have, _, err := t.inspect(ctx)
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	partitioned, err := queryNames(ctx, t.pool, readPartitioned, slices.Collect(maps.Keys(have)))
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	models, err := t.readModels(ctx)
	if err != nil {
		return "", pgclient.SchemaError(err)
	}
	var up, down strings.Builder
	add := func(m rkcyimpl.Mapping, table, definition string) {
		name := pgtype.Quote(fmt.Sprintf("%.40s_%08x_idx", m.Table, crc32.ChecksumIEEE([]byte(table+definition))))
		how := "CONCURRENTLY "
		if slices.Contains(partitioned, table) {
			how = ""
			up.WriteString("-- A partitioned table cannot be indexed concurrently, so writes wait for this statement.\n")
		}
		fmt.Fprintf(&up, "CREATE INDEX %sIF NOT EXISTS %s ON %s %s;\n", how, name, table, definition)
		if m.Schema != "" {
			name = pgtype.Quote(m.Schema) + "." + name
		}
		fmt.Fprintf(&down, "DROP INDEX %sIF EXISTS %s;\n", how, name)
	}
	for _, m := range t.cfg.Mappings {
		w := pgtable.Wanted(m)
		for _, c := range w.Columns {
			exists := slices.ContainsFunc(have[w.Table], func(f found) bool { return f.name == c.Name })
			if c.Index && !exists && len(have[w.Table]) > 0 {
				add(m, w.Table, "USING "+pgtype.LookupIndex(c))
			}
		}
		if len(have[pgtable.NameOf(m)]) == 0 {
			continue
		}
		indexes, err := missingIndexes(ctx, t.pool, m)
		if err != nil {
			return "", pgclient.SchemaError(err)
		}
		for _, columns := range indexes {
			add(m, pgtable.NameOf(m), "("+columns+")")
		}
		if err := t.dropLeftovers(ctx, &up, &down, models, m, have[pgtable.NameOf(m)]); err != nil {
			return "", pgclient.SchemaError(err)
		}
	}
	if up.Len() == 0 {
		return "", nil
	}
	return "-- +goose NO TRANSACTION\n-- +goose Up\n" + up.String() + "\n-- +goose Down\n" + down.String(), nil
}

// usesColumn reports whether a column belongs to a field or to the platform.
func usesColumn(w pgtable.WantedTable, f found) bool {
	return strings.HasPrefix(f.name, "rkcy_") || slices.ContainsFunc(w.Columns, func(c rkcyimpl.Column) bool { return c.Name == f.name })
}

// abandonedColumns returns the names of the columns that have no field, except for those whose field may have been renamed.
func abandonedColumns(w pgtable.WantedTable, have []found) (names []string) {
	missing := slices.DeleteFunc(spelledColumns(w), func(c rkcyimpl.Column) bool {
		return slices.ContainsFunc(have, func(f found) bool { return f.name == c.Name })
	})
	for _, f := range have {
		if !usesColumn(w, f) && !slices.ContainsFunc(missing, func(c rkcyimpl.Column) bool { return alike(c.Type, f.typ) }) {
			names = append(names, f.name)
		}
	}
	return names
}

// emptyRow returns the column values of an instance whose fields are unset.
func emptyRow(m rkcyimpl.Mapping) ([]any, error) {
	var row rkcyimpl.Row
	err := m.Encode(&row, nil)
	return row.Any(), err
}

// readOrphanTables lists the tables that have the platform's version column, except for its own and those of indexes.
const readOrphanTables = `SELECT c.relname::text FROM pg_class c JOIN pg_attribute a ON a.attrelid = c.oid
WHERE c.oid = to_regclass(quote_ident(c.relname)) AND c.relkind IN ('r', 'p') AND a.attname = $1 AND NOT a.attisdropped
AND NOT starts_with(c.relname, 'rkcy_') AND NOT ` + isIndexTable + ` ORDER BY 1`

// findOrphanTables returns the tables that once belonged to a Concern but are in no current mapping.
func findOrphanTables(ctx context.Context, db pgtable.Querier, mappings []rkcyimpl.Mapping) ([]string, error) {
	rows, err := db.Query(ctx, readOrphanTables, rkcyimpl.VersionColumn)
	if err != nil {
		return nil, err
	}
	tables, err := pgx.CollectRows(rows, pgx.RowTo[string])
	return slices.DeleteFunc(tables, func(name string) bool {
		return slices.ContainsFunc(mappings, func(m rkcyimpl.Mapping) bool { return m.Schema == "" && m.Table == name })
	}), err
}

// spelledColumns returns the columns with conventional short type names, such as timestamptz.
func spelledColumns(w pgtable.WantedTable) []rkcyimpl.Column {
	out := slices.Clone(w.Columns)
	for i := range out {
		if out[i].Name == rkcyimpl.TimeColumn {
			out[i].Type = timestamp
		}
	}
	return out
}

// draftTable writes the statements that add the missing columns of w. empty holds the column values of
// an empty instance, if they are known. byHand reports whether a column is known never to have had a field.
func draftTable(w pgtable.WantedTable,
	up, down *strings.Builder, concern string, have []found, unique [][]string, empty []any, byHand func(column string) bool,
) {
	table := w.Table
	// A column that no field maps to may belong to a renamed field. If it does not and stays in the
	// table, it needs a default, because inserts no longer supply a value.
	have = slices.Clone(have)
	var unused []found
	filled := map[string]string{}
	for i, f := range have {
		if usesColumn(w, f) || byHand(f.name) {
			continue
		}
		unused = append(unused, f)
		if value := zeros[f.typ]; f.notNull && f.unfilled && value != "" {
			filled[f.name] = fmt.Sprintf("ALTER TABLE %s ALTER COLUMN %s SET DEFAULT %s;", table, pgtype.Quote(f.name), value)
			have[i].unfilled = false
		}
	}
	for i, c := range spelledColumns(w) {
		if slices.ContainsFunc(have, func(f found) bool { return f.name == c.Name }) {
			continue
		}
		have = append(have, found{name: c.Name, typ: w.Columns[i].Type, notNull: c.NotNull})
		name := pgtype.Quote(c.Name)
		add, drop := fmt.Sprintf("ALTER TABLE %s ADD COLUMN %s %s", table, name, c.Type+pgtype.Collation(c.Type)),
			fmt.Sprintf("ALTER TABLE %s DROP COLUMN %s;\n", table, name)
		known := true
		if c.NotNull {
			value := "…"
			if known = i < len(empty) && !c.Key && !c.Text; known {
				value = literal(c.Type, empty[i])
			}
			add += " NOT NULL DEFAULT " + value
		}
		add += ";\n"
		var renamed strings.Builder
		for _, f := range unused {
			if !alike(c.Type, f.typ) || c.Name == rkcyimpl.VersionColumn || c.Name == rkcyimpl.TimeColumn { // no field has those
				continue
			}
			fmt.Fprintf(&renamed, "--   %s\n", pgtable.KeepColumn(f.name))
			if fill, ok := filled[f.name]; ok {
				add = strings.TrimSuffix(add, "\n") + " " + fill + "\n"
				delete(filled, f.name)
			}
		}
		switch {
		case renamed.Len() > 0:
			// Renaming the column would stop the running program.
			fmt.Fprintf(up, "%scolumn %s of table %s is new, or its field was renamed. "+
				"A renamed field keeps its column: delete this migration, and give the field the option\n%s"+
				"-- If the field is new, replace these lines with\n--   %s", pgmigrate.ByHand, c.Name, w.Table, renamed.String(), add)
			down.WriteString(drop)
		case !known:
			fmt.Fprintf(up, "%schoose a value for existing rows in column %s of table %s\n--   %s", pgmigrate.ByHand, c.Name, w.Table, add)
			down.WriteString(drop)
		default:
			up.WriteString(add)
			down.WriteString(drop)
		}
	}
	for _, c := range w.Columns {
		i := slices.IndexFunc(have, func(f found) bool { return f.name == c.Name })
		if c.Type != pgtype.TimestampTZ || have[i].typ != pgtype.JSONB {
			continue
		}
		have[i].typ = c.Type
		// Keep 26 characters, that is microseconds. Fit truncates, but a cast would round.
		fmt.Fprintf(up,
			`%[1]sconverting column %[3]s locks and rewrites table %[2]s, and programs that expect jsonb can no `+
				`longer use it. Stop them, drop any index on the column, and delete this line
ALTER TABLE %[2]s ALTER COLUMN %[3]s TYPE timestamptz USING (left(rtrim(%[3]s #>> '{}', 'Z'), 26) || 'Z')::timestamptz;
`, pgmigrate.ByHand, table, pgtype.Quote(c.Name))
		fmt.Fprintf(down,
			`ALTER TABLE %[1]s ALTER COLUMN %[2]s TYPE jsonb USING to_jsonb((to_json(%[2]s AT TIME ZONE 'UTC') #>> '{}') || 'Z');
`, table, pgtype.Quote(c.Name))
	}
	for _, name := range slices.Sorted(maps.Keys(filled)) {
		up.WriteString(filled[name] + "\n")
		fmt.Fprintf(down, "ALTER TABLE %s ALTER COLUMN %s DROP DEFAULT;\n", table, pgtype.Quote(name))
	}
	for _, rest := range tableDifferences(w, concern, have, unique) {
		fmt.Fprintf(up, "%s%s\n", pgmigrate.ByHand, rest)
	}
}

// alike reports whether an existing column's type (have) is so similar to a missing column's type
// (want) that the field may have been renamed.
func alike(want, have string) bool {
	number := func(typ string) bool {
		return slices.Contains([]string{pgtype.Integer, pgtype.Bigint, pgtype.Real, pgtype.Double, "smallint"}, typ) ||
			strings.HasPrefix(typ, "numeric")
	}
	return fits(want, have) || number(want) && number(have) || want == timestamp && strings.HasPrefix(have, "timestamp")
}

// zeros holds the default, by type, for a column whose field was removed.
var zeros = map[string]string{
	pgtype.Text: "''", pgtype.Boolean: "false", pgtype.Integer: "0", pgtype.Bigint: "0", pgtype.Real: "0",
	pgtype.Double: "0", pgtype.Bytea: `'\x'`,
}

// now is a placeholder for the time at which a migration runs.
type now struct{}

// literal formats a column value as an SQL literal.
func literal(typ string, value any) string {
	switch v := value.(type) {
	case now:
		return "now()"
	case string:
		if strings.Contains(v, `\`) { // an ordinary literal would depend on standard_conforming_strings
			return "E'" + strings.NewReplacer("'", "''", `\`, `\\`).Replace(v) + "'"
		}
		return "'" + strings.ReplaceAll(v, "'", "''") + "'"
	case []byte:
		if typ == pgtype.JSONB {
			return literal(typ, string(v))
		}
		if len(v) == 0 {
			return "''"
		}
		return literal(typ, `\x`+hex.EncodeToString(v))
	default:
		return fmt.Sprint(v)
	}
}
