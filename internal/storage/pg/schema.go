package pg

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgtype"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// Schema returns the statements that create a mapping's tables, each terminated by ";" and a
// newline. It returns "" for an existing table.
//
// Single-column indexes use index methods that accept values of any size. A btree index cannot hold
// text longer than about 2.7 kB, so the database would reject such a row.
func Schema(m storage.Mapping) string {
	if m.Existing {
		return ""
	}
	columns := append([]storage.Column{}, m.Columns...)
	columns = append(columns,
		storage.Column{Name: storage.VersionColumn, Type: pgtype.Bigint, NotNull: true},
		storage.Column{Name: storage.TimeColumn, Type: timestamp, NotNull: true})
	var b strings.Builder
	createTable(&b, nameOf(m), columns, "")
	for _, index := range m.Indexes {
		b.WriteString(createIndex(nameOf(m), index))
	}
	for _, c := range m.Children {
		createTable(&b, pgtype.Quote(c.Table), c.Columns, c.RowKey)
	}
	return b.String()
}

// createTable writes the statements that create one table. table must be quoted. rowKey, if not
// empty, is the last column of the primary key.
func createTable(b *strings.Builder, table string, columns []storage.Column, rowKey string) {
	name, typ := 0, 0
	for _, c := range columns {
		name, typ = max(name, len(pgtype.Quote(c.Name))), max(typ, len(c.Type))
	}
	fmt.Fprintf(b, "CREATE TABLE %s (\n", table)
	var primary []string
	for _, c := range columns {
		if c.Key {
			primary = append(primary, pgtype.Quote(c.Name))
		}
	}
	if rowKey != "" {
		primary = append(primary, pgtype.Quote(rowKey))
	}
	for i, c := range columns {
		line := fmt.Sprintf("    %-*s %-*s", name, pgtype.Quote(c.Name), typ, c.Type)
		switch {
		case c.Key && len(primary) == 1:
			line += " PRIMARY KEY"
		case c.Key || c.NotNull || c.Name == rowKey:
			line += " NOT NULL"
		}
		b.WriteString(strings.TrimRight(line, " "))
		if i < len(columns)-1 || len(primary) > 1 {
			b.WriteByte(',')
		}
		b.WriteByte('\n')
	}
	if len(primary) > 1 {
		fmt.Fprintf(b, "    PRIMARY KEY (%s)\n", strings.Join(primary, ", "))
	}
	b.WriteString(");\n")
	for _, c := range columns {
		if c.Index && !c.Key {
			fmt.Fprintf(b, "CREATE INDEX ON %s USING %s;\n", table, indexOf(c))
		}
	}
}

func createIndex(table, columns string) string {
	return fmt.Sprintf("CREATE INDEX ON %s (%s);\n", table, columns)
}

const timestamp = "timestamptz"

func indexOf(c storage.Column) string {
	name := pgtype.Quote(c.Name)
	switch c.Type {
	case pgtype.Text, pgtype.Bytea:
		return "hash (" + name + ")"
	case pgtype.JSONB:
		return "gin (" + name + " jsonb_path_ops)"
	default:
		return "btree (" + name + ")"
	}
}

// readIndexes returns a table's index definitions from USING onward, so that they can be compared
// across tables.
const readIndexes = `SELECT substring(pg_get_indexdef(indexrelid) from ' USING .*') FROM pg_index ` +
	`WHERE indrelid = to_regclass($1) AND indisvalid`

// missingIndexes returns the indexes of a mapping that its table lacks. PostgreSQL normalizes index
// expressions, so they are created on an empty temporary table for comparison and then rolled back.
func missingIndexes(ctx context.Context, pool *pgxpool.Pool, m storage.Mapping) (missing []string, err error) {
	if len(m.Indexes) == 0 {
		return nil, nil
	}
	tx, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	definitions := func(table string) (map[string]bool, error) {
		rows, err := tx.Query(ctx, readIndexes, table)
		if err != nil {
			return nil, err
		}
		list, err := pgx.CollectRows(rows, pgx.RowTo[string])
		out := map[string]bool{}
		for _, d := range list {
			out[d] = true
		}
		return out, err
	}
	known, err := definitions(nameOf(m))
	if err != nil {
		return nil, err
	}
	var columns []string
	for _, c := range m.Columns {
		columns = append(columns, pgtype.Quote(c.Name)+" "+c.Type)
	}
	const empty = "pg_temp.rkcy_empty"
	if _, err := tx.Exec(ctx, "CREATE TEMP TABLE rkcy_empty ("+strings.Join(columns, ", ")+")"); err != nil {
		return nil, err
	}
	before := map[string]bool{}
	for _, index := range m.Indexes {
		if _, err := tx.Exec(ctx, createIndex(empty, index)); err != nil {
			return nil, err
		}
		now, err := definitions(empty)
		if err != nil {
			return nil, err
		}
		for d := range now {
			if !before[d] && !known[d] {
				missing = append(missing, index)
			}
		}
		before = now
	}
	return missing, nil
}
