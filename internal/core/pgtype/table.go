package pgtype

import (
	"fmt"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Collation returns the clause that makes PostgreSQL compare the values of a type bytewise, as processors and edges do.
// It returns "" unless the type is text.
//
// Queries and SQL indexes carry the clause, so their order is right in any table. New columns carry it too, so that the
// primary key serves lists, and the indexes of lists serve the application's SQL.
func Collation(typ string) string {
	isCharacter := strings.HasPrefix(typ, "character") && unlimited(typ) == Text
	if typ == Text || typ == "public.citext" || isCharacter {
		return ` COLLATE "C"`
	}
	return ""
}

// fillfactor is the percentage of a page that inserts may fill. The rest has room for new versions of the page's rows.
// An update that stays within its page and changes no indexed column writes no index (a heap-only tuple).
const fillfactor = 85

// CreateTable writes the statements that create one table. table must be quoted.
func CreateTable(b *strings.Builder, table string, columns []rkcyimpl.Column) {
	name, typ := 0, 0
	for _, c := range columns {
		name, typ = max(name, len(Quote(c.Name))), max(typ, len(c.Type))
	}
	fmt.Fprintf(b, "CREATE TABLE %s (\n", table)
	var primary []string
	for _, c := range columns {
		if c.Key {
			primary = append(primary, Quote(c.Name))
		}
	}
	for i, c := range columns {
		line := fmt.Sprintf("    %-*s %-*s", name, Quote(c.Name), typ, c.Type)
		switch {
		case c.Key && len(primary) == 1:
			line += " PRIMARY KEY"
		case c.Key || c.NotNull:
			line += " NOT NULL"
		}
		b.WriteString(strings.TrimRight(line+Collation(c.Type), " "))
		if i < len(columns)-1 || len(primary) > 1 {
			b.WriteByte(',')
		}
		b.WriteByte('\n')
	}
	if len(primary) > 1 {
		fmt.Fprintf(b, "    PRIMARY KEY (%s)\n", strings.Join(primary, ", "))
	}
	fmt.Fprintf(b, ") WITH (fillfactor = %d);\n", fillfactor)
	for _, c := range columns {
		if c.Index && !c.Key {
			fmt.Fprintf(b, "CREATE INDEX ON %s USING %s;\n", table, LookupIndex(c))
		}
	}
}

// CreateIndex returns the statement that creates a btree index. table must be quoted.
func CreateIndex(table, columns string) string {
	return fmt.Sprintf("CREATE INDEX ON %s (%s);\n", table, columns)
}

// LookupIndex returns the method and the column list of the index that rkcyimpl.Column.Index requests. Nothing limits the
// size of such a column, so text cannot have a btree, which would reject a long value after its transaction has committed.
func LookupIndex(c rkcyimpl.Column) string {
	name := Quote(c.Name)
	switch c.Type {
	case Text, Bytea:
		return "hash (" + name + ")"
	case JSONB:
		return "gin (" + name + " jsonb_path_ops)"
	default:
		return "btree (" + name + ")"
	}
}
