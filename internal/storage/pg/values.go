package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// An applied offset for the nonexistent partition -1 marks a table of unique values as backfilled.
	markComplete = `INSERT INTO ` + appliedOffsetTable + ` (concern, generation, partition, next_offset, last_number) VALUES ($1, 0, -1, 0, 0)`
	isComplete   = `SELECT EXISTS (SELECT FROM ` + appliedOffsetTable + ` WHERE concern = $1)`

	// valuesAtOnce is the number of rows read or written per statement.
	valuesAtOnce = 1000
)

// CompleteValues backfills the index table of each unique field from the rows that existed before
// the platform's first write. Each table is backfilled only once: afterward, rows and their
// reserved values are written independently, so a row may be out of date. If two rows have the same
// value, the error names them. Load and Apply also backfill if necessary, but with shorter
// timeouts.
func (t *Target) CompleteValues(ctx context.Context) error {
	for _, m := range t.cfg.Mappings {
		if err := t.completeValues(ctx, t.tables[m.Concern]); err != nil {
			if _, ok := errors.AsType[*txn.Error](err); ok {
				return err
			}
			return schemaError(err)
		}
	}
	return nil
}

func (t *Target) completeValues(ctx context.Context, tbl *table) error {
	if tbl == nil || tbl.mapping.Unique == nil || tbl.complete.Load() {
		return nil
	}
	var done bool
	if err := t.pool.QueryRow(ctx, isComplete, tbl.mapping.Concern).Scan(&done); err != nil {
		return err
	}
	if !done {
		if err := pgx.BeginFunc(ctx, t.pool, func(tx pgx.Tx) error { return t.takeValues(ctx, tx, tbl) }); err != nil {
			if e, ok := errors.AsType[*pgconn.PgError](err); ok && e.Code == notAllowed {
				return txn.Errorf(errcode.Unavailable, "the unique index %s is not complete yet; a storage worker backfills it when it starts: %w", tbl.mapping.Concern, err)
			}
			return err
		}
	}
	tbl.complete.Store(true)
	return nil
}

// notAllowed is the SQLSTATE for insufficient_privilege.
const notAllowed = "42501"

// takeValues backfills a table of unique values, unless the platform has already written to it.
func (t *Target) takeValues(ctx context.Context, tx pgx.Tx, tbl *table) error {
	index, of := tbl.mapping, tbl.mapping.Unique.Of
	// Block writers and concurrent backfills.
	if _, err := tx.Exec(ctx, passGuard+"; LOCK TABLE "+quote(index.Table)+" IN SHARE ROW EXCLUSIVE MODE"); err != nil {
		return err
	}
	var done bool
	if err := tx.QueryRow(ctx, isComplete, index.Concern).Scan(&done); err != nil || done {
		return err
	}
	columns := make([]string, len(of.Columns))
	for i, c := range of.Columns {
		columns[i] = readAs(c, quote(c.Name))
	}
	cursor := quote(index.Table)
	if _, err := tx.Exec(ctx, fmt.Sprintf("DECLARE %s NO SCROLL CURSOR FOR SELECT %s FROM %s", cursor, strings.Join(columns, ", "), nameOf(of))); err != nil {
		return err
	}
	for {
		rows, err := tx.Query(ctx, fmt.Sprintf("FETCH %d FROM %s", valuesAtOnce, cursor))
		if err != nil {
			return err
		}
		read := 0
		var values, owners []string
		for rows.Next() {
			read++
			row, err := rows.Values()
			if err != nil {
				rows.Close()
				return err
			}
			owner := of.KeyOf(row)
			value, err := valueOf(index.Unique, owner, row)
			if err != nil {
				rows.Close()
				return err
			}
			if value != "" {
				values, owners = append(values, value), append(owners, owner)
			}
		}
		if err := rows.Err(); err != nil {
			return err
		}
		if read == 0 {
			break
		}
		if err := addValues(ctx, tx, index, values, owners); err != nil {
			return err
		}
	}
	if _, err := tx.Exec(ctx, "CLOSE "+cursor); err != nil {
		return err
	}
	_, err := tx.Exec(ctx, markComplete, index.Concern)
	return err
}

// valueOf returns a row's unique value, or "" if it has none.
func valueOf(v *storage.UniqueValues, owner string, row []any) (string, error) {
	m, err := v.Of.Decode(row)
	if err != nil {
		return "", txn.Errorf(errcode.Internal, "a row of table %s cannot be read: %w", v.Of.Table, fmt.Errorf("%q: %w", owner, err))
	}
	value := v.Value(m)
	if value == "" {
		return "", nil
	}
	if err := txnplan.CheckKey(value); err != nil {
		return "", txn.Errorf(errcode.Internal, "a row of table %s has an invalid value in the unique field %s: %w", v.Of.Table, v.Field, fmt.Errorf("%q: %w", owner, err))
	}
	return value, nil
}

func addValues(ctx context.Context, tx pgx.Tx, index storage.Mapping, values, owners []string) error {
	table := quote(index.Table)
	_, err := tx.Exec(ctx, fmt.Sprintf(`INSERT INTO %s (value, owner, %s, %s) SELECT u.value, u.owner, 1, now() FROM unnest($1::text[], $2::text[]) AS u(value, owner)
ON CONFLICT (value) DO NOTHING`, table, storage.VersionColumn, storage.TimeColumn), values, owners)
	if err != nil {
		return err
	}
	var value, one, other string
	err = tx.QueryRow(ctx, fmt.Sprintf(`SELECT u.value, t.owner, u.owner FROM unnest($1::text[], $2::text[]) AS u(value, owner)
JOIN %s AS t USING (value) WHERE t.owner <> u.owner ORDER BY 1, 2, 3 LIMIT 1`, table), values, owners).Scan(&value, &one, &other)
	if errors.Is(err, pgx.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	return txn.Errorf(errcode.Internal, "table %s: %s must be unique, but %w; change one of them",
		index.Unique.Of.Table, index.Unique.Field, fmt.Errorf("rows %q and %q both have the value %q", one, other, value))
}
