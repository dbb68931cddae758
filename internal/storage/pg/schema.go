package pg

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// Schema returns the statements that create a mapping's table, each terminated by ";" and a
// newline. It returns "" for an existing table.
func Schema(m rkcyimpl.Mapping) string {
	if m.Existing {
		return ""
	}
	columns := append([]rkcyimpl.Column{}, m.Columns...)
	columns = append(columns,
		rkcyimpl.Column{Name: rkcyimpl.VersionColumn, Type: pgtype.Bigint, NotNull: true},
		rkcyimpl.Column{Name: rkcyimpl.TimeColumn, Type: timestamp, NotNull: true})
	var b strings.Builder
	pgtype.CreateTable(&b, pgtable.NameOf(m), columns)
	for _, index := range m.Indexes {
		b.WriteString(pgtype.CreateIndex(pgtable.NameOf(m), index))
	}
	return b.String()
}

const timestamp = "timestamptz"

// readIndexes returns a table's index definitions from USING onward, so that they can be compared
// across tables.
const readIndexes = `SELECT substring(pg_get_indexdef(indexrelid) from ' USING .*') FROM pg_index ` +
	`WHERE indrelid = to_regclass($1) AND indisvalid`

// keyIndex returns the index that lists in the default order need if the key has text. In a table that Schema has
// created, it is the primary key. Any other table may have another collation.
func keyIndex(m rkcyimpl.Mapping) []string {
	var order []pgtype.Order
	for _, c := range m.KeyColumns() {
		order = append(order, pgtype.Order{Path: pgtype.ColumnPath(c.Name, c.Type)})
	}
	if m.InsertOnly || m.Index != nil || !slices.ContainsFunc(order, pgtype.Order.IsText) {
		return nil
	}
	return []string{pgtype.Index(order)}
}

// missingIndexes returns the indexes of a mapping that its table lacks.
func missingIndexes(ctx context.Context, pool *pgxpool.Pool, m rkcyimpl.Mapping) (missing []string, err error) {
	indexes := slices.Concat(m.Indexes, keyIndex(m))
	if len(indexes) == 0 {
		return nil, nil
	}
	rows, err := pool.Query(ctx, readIndexes, pgtable.NameOf(m))
	if err != nil {
		return nil, err
	}
	known, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil {
		return nil, err
	}
	var clauses []string
	for _, columns := range indexes {
		clauses = append(clauses, "("+columns+")")
	}
	definitions, err := indexDefinitions(ctx, pool, pgtable.NameOf(m), m.Columns, clauses)
	for i, d := range definitions {
		if !slices.Contains(known, d) {
			missing = append(missing, indexes[i])
			known = append(known, d) // two options may call for the same index
		}
	}
	return missing, err
}

// indexDefinitions returns what readIndexes would say about each of the given indexes, if the table had them and all of
// columns. PostgreSQL normalizes index expressions, so they are created on an empty temporary table and then rolled back.
func indexDefinitions(
	ctx context.Context, pool *pgxpool.Pool, table string, columns []rkcyimpl.Column, clauses []string,
) (definitions []string, err error) {
	tx, err := pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.ReadCommitted})
	if err != nil {
		return nil, err
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	var additions []string
	for _, c := range columns {
		additions = append(additions, "ADD IF NOT EXISTS "+pgtype.Quote(c.Name)+" "+c.Type+pgtype.Collation(c.Type))
	}
	const empty = "pg_temp.rkcy_empty"
	// A definition omits the collation that its column has anyway, so the copy needs the table's collations.
	create := fmt.Sprintf("CREATE TEMP TABLE rkcy_empty (LIKE %s); ALTER TABLE %s %s", table, empty, strings.Join(additions, ", "))
	if _, err := tx.Exec(ctx, create); err != nil {
		return nil, err
	}
	for _, clause := range clauses {
		if _, err := tx.Exec(ctx, "DROP INDEX IF EXISTS pg_temp.rkcy_probe; CREATE INDEX rkcy_probe ON "+empty+" "+clause); err != nil {
			return definitions, err
		}
		var d string
		if err := tx.QueryRow(ctx, readIndexes, empty).Scan(&d); err != nil {
			return definitions, err
		}
		definitions = append(definitions, d)
	}
	return definitions, nil
}
