package pg

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Snapshot reads the instances of one Concern at one position of a database. It is not safe for
// concurrent use.
type Snapshot struct {
	// Position is the position at which the instances are read.
	Position storageapi.Position

	tx    pgx.Tx
	table *pgtable.Table
}

// ReadSnapshot calls fn with a snapshot of a Concern, which is valid until fn returns.
func ReadSnapshot(ctx context.Context, t *Target, concern string, fn func(*Snapshot) error) error {
	var failure error // of fn, which must not be called twice
	err := t.releases.with(ctx, func(set *pgtable.Set) error {
		tbl, err := set.TableOf(concern)
		if err != nil {
			return err
		}
		return t.InSnapshot(ctx, t.pool, set, false, func(tx pgx.Tx) error {
			s := &Snapshot{tx: tx, table: tbl}
			work := &pgx.Batch{}
			work.Queue("SET LOCAL idle_in_transaction_session_timeout = 0") // fn may read the log for minutes
			queueReadPosition(work, &s.Position)
			if err := tx.SendBatch(ctx, work).Close(); err != nil {
				return pgtable.ReadError(err)
			}
			failure = fn(s)
			return nil
		})
	})
	return cmp.Or(failure, err)
}

// Size returns an estimate of the number of instances, and the size of their table in bytes.
func (s *Snapshot) Size(ctx context.Context) (instances, bytes int64, err error) {
	// pg_partition_tree returns nothing for an ordinary table.
	const query = `SELECT coalesce(sum(greatest(c.reltuples, 0)), 0)::bigint, coalesce(sum(pg_table_size(c.oid)), 0)::bigint
FROM (SELECT to_regclass($1) AS oid) AS t LEFT JOIN LATERAL pg_partition_tree(t.oid) AS p ON p.isleaf
JOIN pg_class c ON c.oid = coalesce(p.relid, t.oid)`
	if err := s.tx.QueryRow(ctx, query, pgtable.NameOf(s.table.Mapping)).Scan(&instances, &bytes); err != nil {
		return 0, 0, pgtable.LoadError(s.table.Mapping.Concern, err)
	}
	return instances, bytes, nil
}

// Migrated reports whether a migration has written to the table.
func (s *Snapshot) Migrated(ctx context.Context) (migrated bool, _ error) {
	const query = `SELECT EXISTS (SELECT FROM ` + insertionTable + ` WHERE concern = $1 AND migrated)`
	if err := s.tx.QueryRow(ctx, query, s.table.Mapping.Concern).Scan(&migrated); err != nil {
		return false, pgtable.LoadError(s.table.Mapping.Concern, err)
	}
	return migrated, nil
}

// Keys calls fn with the keys of all rows and rejected changes, in batches. An instance that has both
// is passed twice.
func (s *Snapshot) Keys(ctx context.Context, fn func(keys []string) error) error {
	return s.keysWhere(ctx, []string{"true"}, fn)
}

// keysWhere is like Keys, but reads the rows that match each SQL condition in turn.
func (s *Snapshot) keysWhere(ctx context.Context, conditions []string, fn func(keys []string) error) error {
	var failure error
	err := scanTableKeys(ctx, s.table, s.tx, conditions, func(keys []string) error {
		failure = fn(keys)
		return failure
	})
	if err != nil && failure == nil {
		return pgtable.LoadError(s.table.Mapping.Concern, err)
	}
	return err
}

// Load is like Target.Load, but returns the errors of unreadable rows by key.
func (s *Snapshot) Load(
	ctx context.Context, keys []string,
) (instances map[string]*rkcyv1.Instance, unreadable map[string]error, err error) {
	tbl := s.table
	instances, unreadable = map[string]*rkcyv1.Instance{}, map[string]error{}
	keys = slices.DeleteFunc(slices.Clone(keys), func(key string) bool { return !pgtable.Storable(key) })
	var rejected map[string]*rkcyv1.Instance
	found := map[string]*pgtable.Loaded{}
	work := &pgx.Batch{}
	work.Queue(selectRejected, tbl.Mapping.Concern, keys).Query(func(rows pgx.Rows) (err error) {
		rejected, err = pgtable.CollectRejected(rows)
		return err
	})
	if args, some := tbl.KeyArgs(keys); some {
		work.Queue(tbl.SelectRows, args...).Query(func(rows pgx.Rows) error { return tbl.Collect(rows, found) })
		tbl.QueueVersions(work, keys, found)
	}
	err = s.tx.SendBatch(ctx, work).Close()
	switch _, undecodable := errors.AsType[pgtable.ScanError](err); {
	case err == nil:
		var errs []error
		instances, errs = tbl.Assemble(found, rejected)
		for _, err := range errs {
			unreadable[txn.AsError(err).Details[errdetail.Key]] = err
		}
	case !undecodable:
		return nil, nil, pgtable.LoadError(tbl.Mapping.Concern, err)
	case len(keys) == 1:
		unreadable[keys[0]] = tbl.ErrUnreadable(keys[0], err)
	default:
		// The driver's error does not say which row it could not decode. It arose in the client, so the transaction is
		// still usable.
		for half := range slices.Chunk(keys, (len(keys)+1)/2) {
			some, errs, err := s.Load(ctx, half)
			if err != nil {
				return nil, nil, err
			}
			maps.Copy(instances, some)
			maps.Copy(unreadable, errs)
		}
	}
	return instances, unreadable, nil
}

const selectRejectedKeys = `SELECT key FROM ` + pgtable.RejectedTable + ` WHERE concern = $1`

// scanTableKeys implements Snapshot.Keys in the given transaction.
func scanTableKeys(ctx context.Context, t *pgtable.Table, tx pgx.Tx, conditions []string, fn func(keys []string) error) error {
	var columns []string
	for _, c := range t.Mapping.KeyColumns() {
		columns = append(columns, "("+pgtable.ReadAs(c, pgtable.Quote(c.Name))+")::text")
	}
	query := fmt.Sprintf("SELECT ARRAY[%s] FROM %s", strings.Join(columns, ", "), pgtable.NameOf(t.Mapping))
	if t.Mapping.InsertOnly { // its rows have no keys
		conditions = nil
	}
	for _, condition := range conditions {
		if err := fetchKeys(ctx, tx, query+" WHERE "+condition, fn); err != nil {
			return err
		}
	}
	rows, err := tx.Query(ctx, selectRejectedKeys, t.Mapping.Concern)
	if err != nil {
		return err
	}
	keys, err := pgx.CollectRows(rows, pgx.RowTo[string])
	if err != nil || len(keys) == 0 {
		return err
	}
	return fn(keys)
}

// fetchKeys calls fn with the result of a query for the parts of keys, in batches.
func fetchKeys(ctx context.Context, tx pgx.Tx, query string, fn func(keys []string) error) error {
	if _, err := tx.Exec(ctx, "DECLARE rkcy_keys NO SCROLL CURSOR FOR "+query); err != nil {
		return err
	}
	for {
		rows, err := tx.Query(ctx, fmt.Sprintf("FETCH %d FROM rkcy_keys", valuesAtOnce))
		if err != nil {
			return err
		}
		keys, err := pgx.CollectRows(rows, func(row pgx.CollectableRow) (string, error) {
			var parts []string
			err := row.Scan(&parts)
			return txn.JoinKey(parts...), err
		})
		if err != nil {
			return err
		}
		if len(keys) == 0 {
			break
		}
		if err := fn(keys); err != nil {
			return err
		}
	}
	_, err := tx.Exec(ctx, "CLOSE rkcy_keys")
	return err
}
