package pg

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Verification is the result of Verify.
type Verification struct {
	// Rows is the number of rows checked. Failures is the number that did not survive the round
	// trip.
	Rows, Failures int
	// First describes the first ten failures, each with the key of its row.
	First []string
}

func (v *Verification) fault(key string, err error) {
	v.Failures++
	if v.Failures <= 10 {
		v.First = append(v.First, fmt.Sprintf("row %s: %v", key, err))
	}
}

// copyTable is the temporary table that receives the re-encoded rows.
const copyTable = "rkcy_copy"

// Verify checks that every row of a Concern's existing table survives a round trip. It decodes each
// row, applies fit as a commit would (see rkcyimpl.Concern.Fit), writes the result to a temporary
// table, and compares it with the original. It does not modify the table, but needs the privilege
// to create temporary tables.
func (t *Target) Verify(ctx context.Context, concern string, fit func(time.Time, proto.Message) error) (out Verification, err error) {
	if t.releases.own.Tables[concern] == nil {
		return out, txn.Errorf(errcode.Unimplemented, "no mapping for the Concern %q", concern)
	}
	m := t.releases.own.Tables[concern].Mapping
	tx, err := t.pool.BeginTx(ctx, pgx.TxOptions{IsoLevel: pgx.RepeatableRead})
	if err != nil {
		return out, pgclient.Unavailable(fmt.Errorf("postgres: verify: %w", pgclient.Describe(err)))
	}
	defer func() { _ = tx.Rollback(context.WithoutCancel(ctx)) }()
	work := &pgx.Batch{}
	t.releases.own.Tables[concern].QueueVisible(work)
	if err := tx.SendBatch(ctx, work).Close(); err != nil {
		return out, pgclient.StatementError(fmt.Errorf("postgres: verify: %w", pgclient.Describe(err)))
	}
	if err := verify(ctx, tx, m, fit, &out); err != nil {
		return out, pgclient.StatementError(fmt.Errorf("postgres: verify table %s: %w", pgtable.NameOf(m), pgclient.Describe(err)))
	}
	return out, nil
}

func verify(ctx context.Context, tx pgx.Tx, m rkcyimpl.Mapping, fit func(time.Time, proto.Message) error, out *Verification) error {
	columns, read, key := make([]string, len(m.Columns)), make([]string, len(m.Columns)), []string{}
	different := make([]string, len(m.Columns))
	for i, c := range m.Columns {
		columns[i] = pgtable.Quote(c.Name)
		read[i] = pgtable.ReadAs(c, columns[i])
		different[i] = fmt.Sprintf("o.%[1]s::text IS DISTINCT FROM c.%[1]s::text", columns[i])
		if c.Key {
			key = append(key, columns[i])
		}
	}
	for _, statement := range []string{
		pgtable.StandardSettings,
		fmt.Sprintf("CREATE TEMPORARY TABLE %s AS SELECT %s FROM %s WITH NO DATA", copyTable, strings.Join(columns, ", "),
			pgtable.NameOf(m)),
		fmt.Sprintf("ALTER TABLE %s ADD PRIMARY KEY (%s)", copyTable, strings.Join(key, ", ")),
		fmt.Sprintf("DECLARE rkcy_rows NO SCROLL CURSOR FOR SELECT %s FROM %s", strings.Join(read, ", "), pgtable.NameOf(m)),
	} {
		if _, err := tx.Exec(ctx, statement); err != nil {
			return err
		}
	}
	twin := m
	twin.Schema, twin.Table, twin.VersionColumns = "pg_temp", copyTable, false
	table := pgtable.New(twin)
	for {
		// Not cached, because the columns differ between tables.
		rows, err := tx.Query(ctx, fmt.Sprintf("FETCH %d FROM rkcy_rows", valuesAtOnce), pgx.QueryExecModeDescribeExec)
		if err != nil {
			return err
		}
		all, err := pgx.CollectRows(rows, func(r pgx.CollectableRow) ([]any, error) { return r.Values() })
		if err != nil {
			return err
		}
		if len(all) == 0 {
			break
		}
		out.Rows += len(all)
		again := pgwrite.NewRows(table, len(all))
		var row rkcyimpl.Row
		for _, values := range all {
			err := through(m, fit, values, &row)
			if err == nil {
				err = table.CheckTypes(row.Values)
			}
			if err != nil {
				out.fault(m.KeyOf(values), err)
				continue
			}
			again.Add(pgwrite.BatchChange{}, row.Values)
		}
		work := &pgx.Batch{}
		pgwrite.QueueUpsert(table, work, again)
		if err := tx.SendBatch(ctx, work).Close(); err != nil {
			return err
		}
	}
	rows, err := tx.Query(ctx, fmt.Sprintf("SELECT %s FROM %s AS o JOIN %s AS c USING (%s) WHERE %s",
		strings.Join(qualified(m, "o."), ", "), pgtable.NameOf(m), copyTable, strings.Join(key, ", "), strings.Join(different, " OR ")))
	if err != nil {
		return err
	}
	defer rows.Close()
	for rows.Next() {
		values, err := rows.Values()
		if err != nil {
			return err
		}
		out.fault(m.KeyOf(values), errors.New("the row changed when it was read and written back"))
	}
	return rows.Err()
}

func qualified(m rkcyimpl.Mapping, table string) []string {
	out := make([]string, len(m.Columns))
	for i, c := range m.Columns {
		out[i] = pgtable.ReadAs(c, table+pgtable.Quote(c.Name))
	}
	return out
}

// through decodes values, applies fit, and encodes the result into row.
func through(m rkcyimpl.Mapping, fit func(time.Time, proto.Message) error, values []any, row *rkcyimpl.Row) error {
	instance, err := m.Decode(values)
	if err != nil {
		return err
	}
	key := m.KeyOf(values)
	if err := txnlimit.CheckKey(key); err != nil {
		return err
	}
	if err := fit(time.UnixMilli(0), instance); err != nil {
		return err
	}
	raw, err := codec.Marshal(instance)
	if err != nil {
		return err
	}
	return m.EncodeRow(row, key, raw)
}
