package pg

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	hasRejected = `SELECT EXISTS (SELECT FROM ` + pgtable.RejectedTable + ` WHERE concern = $1)`

	// valuesAtOnce is the number of rows read or written per statement.
	valuesAtOnce = 1000
)

var (
	errHasRejected = errors.New("the table has rejected rows")
	errUndecodable = errors.New("its data is invalid")
)

// checkRows returns an error unless the table of m has all changes up to the given position.
func checkRows(ctx context.Context, tx pgx.Tx, m rkcyimpl.Mapping, at storageapi.Position) error {
	var p storageapi.Position
	err := tx.QueryRow(ctx, selectBinding).Scan(&p.Log.Platform, &p.Log.Environment, &p.Log.ID, &p.CutNumber, &p.Diverged)
	if err != nil && !errors.Is(err, pgx.ErrNoRows) {
		return err
	}
	// The database may have been restored or replaced since the caller saw that position.
	if p.Check(at.Log) != nil || p.CutNumber < at.CutNumber {
		return txn.Errorf(errcode.Unavailable, "the rows of table %s cannot be indexed yet: %w", m.Table, storageapi.ErrStale)
	}
	// The position also advances past a change that the table has rejected, so that row is out of date.
	var rejected bool
	if err := tx.QueryRow(ctx, hasRejected, m.Concern).Scan(&rejected); err != nil || !rejected {
		return err
	}
	return txn.Errorf(errcode.Unavailable,
		`table %s cannot be indexed or compared until its rejected rows are written; the command "status" lists them: %w`,
		m.Table, errHasRejected)
}

// indexedRows holds the key, the indexed value and the sort key of some rows, in parallel slices.
type indexedRows struct {
	keys, values []string
	orders       [][]byte
}

// add adds an instance, unless it is not indexed.
func (r *indexedRows) add(index rkcyimpl.Mapping, key string, m proto.Message) error {
	value, order, err := PositionIn(index, key, m)
	if err == nil && value != "" {
		r.append(value, order, key)
	}
	return err
}

func (r *indexedRows) append(value string, order []byte, key string) {
	r.keys, r.values, r.orders = append(r.keys, key), append(r.values, value), append(r.orders, order)
}

// PositionIn returns the unique value of an instance or the key of the root of its list, and its sort key. The value is
// empty if the instance is not indexed. The error says why the index cannot hold it.
func PositionIn(index rkcyimpl.Mapping, key string, m proto.Message) (value string, order []byte, _ error) {
	source := index.Index
	if value = source.Value(m); value == "" {
		return "", nil, nil
	}
	if err := txnlimit.CheckKey(value); err != nil {
		what := "index " + index.Concern
		if source.Unique() {
			what = "the unique field " + source.Field
		}
		return "", nil, txn.Errorf(errcode.Internal, "a row of table %s has an invalid value in %s: %w",
			source.Of.Table, what, fmt.Errorf("%q: %w", key, err))
	}
	if order = []byte{}; source.Order != nil {
		order = append(order, source.Order(m)...) // a nil slice would be NULL
	}
	if len(order) > indextree.MaxOrderBytes {
		return "", nil, txn.Errorf(errcode.FailedPrecondition, "a row of table %s cannot be listed in index %s: %w",
			source.Of.Table, index.Concern,
			fmt.Errorf("%q: its sort key has %d bytes; at most %d are allowed, so shorten its fields",
				key, len(order), indextree.MaxOrderBytes))
	}
	if !source.Unique() {
		value = indextree.RootKey(value)
	}
	return value, order, nil
}

// scanInstances passes the decoded rows of a table to fn in batches. The columns in absent are
// read as NULL.
func scanInstances(ctx context.Context, tx pgx.Tx, m rkcyimpl.Mapping, absent []string, fn func([]string, []proto.Message) error) error {
	return inBatches(ctx, tx, selectColumns(m, absent), pgx.CollectableRow.Values, func(rows [][]any) error {
		keys, instances, err := decodeRows(m, rows)
		if err != nil {
			return err
		}
		return fn(keys, instances)
	})
}

// selectColumns returns the query for decodeRows. The table has the alias t.
func selectColumns(m rkcyimpl.Mapping, absent []string) string {
	columns := make([]string, len(m.Columns))
	for i, c := range m.Columns {
		columns[i] = pgtable.ReadAs(c, pgtable.Quote(c.Name))
		if slices.Contains(absent, c.Name) {
			columns[i] = "NULL"
		}
	}
	return fmt.Sprintf("SELECT %s FROM %s AS t", strings.Join(columns, ", "), pgtable.NameOf(m))
}

func decodeRows(m rkcyimpl.Mapping, rows [][]any) (keys []string, instances []proto.Message, err error) {
	keys, instances = make([]string, len(rows)), make([]proto.Message, len(rows))
	for i, row := range rows {
		keys[i] = m.KeyOf(row)
		instances[i], err = m.Decode(row)
		if err != nil {
			return nil, nil, txn.Errorf(errcode.Internal, "a row of table %s cannot be read: %w: %w",
				m.Table, errUndecodable, fmt.Errorf("%q: %w", keys[i], err))
		}
	}
	return keys, instances, nil
}

// inBatches runs a query through a cursor, and passes its rows to fn in batches. fn may use the transaction.
func inBatches[T any](ctx context.Context, tx pgx.Tx, query string, scan pgx.RowToFunc[T], fn func([]T) error) error {
	if _, err := tx.Exec(ctx, "DECLARE rkcy_batches NO SCROLL CURSOR FOR "+query); err != nil {
		return err
	}
	for {
		// The statement's text is the same for every query, so its description must not be cached.
		rows, err := tx.Query(ctx, fmt.Sprintf("FETCH %d FROM rkcy_batches", valuesAtOnce), pgx.QueryExecModeDescribeExec)
		if err != nil {
			return err
		}
		batch, err := pgx.CollectRows(rows, scan)
		if err != nil {
			return err
		}
		if len(batch) == 0 {
			break
		}
		if err := fn(batch); err != nil {
			return err
		}
	}
	_, err := tx.Exec(ctx, "CLOSE rkcy_batches")
	return err
}
