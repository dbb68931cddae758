package pg

import (
	"context"
	"fmt"
	"regexp"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
)

// The write guard sees every INSERT, UPDATE and DELETE. A schema change can alter values too, and fires no trigger. This
// file detects that by comparing the physical layout of a table before and after a statement.

// tableLayout identifies the storage of a table's rows and columns.
type tableLayout struct {
	// Files holds the file node of the table, or of each partition. PostgreSQL writes a new file to rewrite the rows.
	Files   []int64                 `json:"files"`
	Columns map[string]columnLayout `json:"columns"`
}

type columnLayout struct {
	// Number differs if another column has taken the name.
	Number int    `json:"number"`
	Type   string `json:"type"`
}

const selectLayouts = `SELECT CASE WHEN c.oid IS NOT NULL THEN json_build_object(
    'files', ARRAY(SELECT relfilenode::bigint FROM pg_class
        WHERE oid = ANY (ARRAY(SELECT c.oid UNION SELECT relid::oid FROM pg_partition_tree(c.oid)))),
    'columns', (SELECT json_object_agg(attname, json_build_object('number', attnum, 'type', format_type(atttypid, atttypmod)))
        FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped)) END
FROM unnest($1::text[]) WITH ORDINALITY AS t(name, number) LEFT JOIN pg_class c ON c.oid = to_regclass(t.name) ORDER BY t.number`

// readLayouts returns the layout of each mapping's table, or nil if that does not exist.
func readLayouts(ctx context.Context, conn *pgx.Conn, mappings []rkcyimpl.Mapping) ([]*tableLayout, error) {
	rows, err := conn.Query(ctx, selectLayouts, mappedTables(mappings))
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, pgx.RowTo[*tableLayout])
}

// valuesChanged says how the statement sql has changed the values in the rows of a mapping, or returns "". initial is the
// layout before the first migration.
func valuesChanged(
	ctx context.Context, conn *pgx.Conn, m rkcyimpl.Mapping, initial, before, after *tableLayout, sql string,
) (how string, err error) {
	table := pgtable.NameOf(m)
	switch {
	case initial == nil, after == nil: // the schema check reports a table that stays missing
		return "", nil
	case before == nil:
		return "it replaces table " + table, nil
	}
	rewritten := slices.ContainsFunc(before.Files, func(file int64) bool { return !slices.Contains(after.Files, file) })
	if rewritten && !keepsValues(before, after, sql) {
		return "it rewrites table " + table, nil
	}
	for i, c := range m.Columns {
		_, existed := initial.Columns[c.Name]
		old, had := before.Columns[c.Name]
		now, has := after.Columns[c.Name]
		switch {
		case !has, had && old.Number == now.Number:
		case existed:
			return fmt.Sprintf("it replaces column %s of table %s", c.Name, table), nil
		case !had && !hasColumn(before, now.Number): // it is new, and not merely renamed
			filled, err := isFilled(ctx, conn, m, i, now.Type)
			if err != nil || filled {
				return fmt.Sprintf("it gives existing rows a value in the new column %s of table %s", c.Name, table), err
			}
		}
	}
	return "", nil
}

func hasColumn(t *tableLayout, number int) bool {
	for _, c := range t.Columns {
		if c.Number == number {
			return true
		}
	}
	return false
}

var (
	// reorganizes matches the outline of a statement that only moves rows.
	reorganizes = regexp.MustCompile(`^(?:CLUSTER |ALTER TABLE [^,]* SET (?:TABLESPACE \S+|LOGGED) $)`)
	// converts matches the outline of a statement whose conversion is not the plain cast, or that may hide one.
	converts = regexp.MustCompile(`\bUSING |^(?:DO|CALL|SELECT) `)
)

// keepsValues reports whether a rewrite is known to leave every field as it was. Widening an integer does, and releases
// that run side by side rely on it.
func keepsValues(before, after *tableLayout, sql string) bool {
	statements := pgclient.SplitStatements(sql)
	if len(statements) != 1 || converts.MatchString(statements[0].Outline()) {
		return len(statements) == 1 && reorganizes.MatchString(statements[0].Outline())
	}
	integers, widened := []string{pgtype.Smallint, pgtype.Integer, pgtype.Bigint}, false
	for name, now := range after.Columns {
		old := before.Columns[name]
		from, to := slices.Index(integers, old.Type), slices.Index(integers, now.Type)
		switch {
		case old == now:
		case from >= 0 && from < to, old.Type == pgtype.Real && now.Type == pgtype.Double:
			widened = true
		default:
			return false
		}
	}
	return widened || reorganizes.MatchString(statements[0].Outline())
}

// isFilled reports whether the existing rows have another value in a new column than an unset field. Processors have the
// same instances with the field unset, and would store them that way. typ is the column's actual type.
func isFilled(ctx context.Context, conn *pgx.Conn, m rkcyimpl.Mapping, column int, typ string) (filled bool, err error) {
	c, unset := m.Columns[column], "NULL"
	if c.NotNull {
		// An unset field has no value in such a column. It gets the default that the model declares, or cannot be stored.
		if m.Existing || c.Key || c.Text || !fits(c.Type, typ) {
			return false, nil
		}
		empty, err := emptyRow(m)
		if err != nil {
			return false, err
		}
		unset = literal(c.Type, empty[column])
	}
	// Without a rewrite, all rows have got the same value.
	err = conn.QueryRow(ctx, fmt.Sprintf("SELECT coalesce((SELECT %s IS DISTINCT FROM %s FROM %s LIMIT 1), false)",
		pgtype.Quote(c.Name), unset, pgtable.NameOf(m))).Scan(&filled)
	return filled, err
}
