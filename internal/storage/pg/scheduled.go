package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	scheduledTable      = "rkcy_scheduled"
	scheduledTotalTable = "rkcy_scheduled_total"
	scheduledFunction   = "rkcy_count_scheduled"

	// deleteScheduled looks up each name on its own. A join could be planned as a scan of the Concern's calls, because their
	// number can grow much faster than the statistics are updated.
	deleteScheduled = `DELETE FROM ` + scheduledTable + ` WHERE ctid = ANY(ARRAY(
SELECT (SELECT ctid FROM ` + scheduledTable + ` s WHERE (s.concern, s.key, s.name) = ($1, u.key, u.name))
FROM unnest($2::text[], $3::text[]) AS u(key, name)))`
	insertScheduled = `INSERT INTO ` + scheduledTable + ` (concern, key, name, txn_id, due_ms, position, end_user, bytes, txn)
SELECT $1, * FROM unnest($2::text[], $3::text[], $4::uuid[], $5::bigint[], $6::bigint[], $7::bytea[], $8::bigint[], $9::bytea[])`
	deleteAllScheduled = `DELETE FROM ` + scheduledTable

	// selectScheduled reads a call's bytes only if the calls before it have left room. %s is the condition that selects
	// an index.
	selectScheduled = `SELECT due_ms, position, key, name, CASE WHEN NOT $6 THEN txn END FROM (
SELECT *, sum(bytes) OVER (ORDER BY due_ms, position ROWS UNBOUNDED PRECEDING) - bytes AS before FROM (
SELECT * FROM ` + scheduledTable + ` WHERE concern = $1 AND (due_ms, position) >= ($2, $3) %s ORDER BY due_ms, position LIMIT $4
) page) summed WHERE $6 OR before < $5::bigint ORDER BY due_ms, position`
	selectAllScheduled  = `SELECT txn FROM ` + scheduledTable
	selectScheduledByID = `SELECT due_ms, position, key, name, txn FROM ` + scheduledTable + ` WHERE $1 IN (concern, '') AND txn_id = $2`

	selectScheduledTotals = `SELECT concern, end_user, calls FROM ` + scheduledTotalTable + ` WHERE end_user = '' OR bytes > $1`
	selectScheduledBounds = `SELECT concern, min(due_ms), max(position) FROM ` + scheduledTable + ` GROUP BY concern`
)

// queueScheduled adds the statements that apply a batch's changes of scheduled calls.
func queueScheduled(work *pgx.Batch, b storageapi.Batch) error {
	var keys, names []string
	var calls []*rkcyv1.Transaction
	for _, c := range b.Changes {
		p := c.GetPending()
		if p.GetName() == "" {
			continue
		}
		keys = append(keys, p.GetKey())
		names = append(names, p.GetName())
		if p.GetNext() != nil {
			calls = append(calls, p.GetNext().GetVisit().GetTxn())
		}
	}
	if len(keys) == 0 {
		return nil
	}
	work.Queue(pgtable.BeginProbe)
	work.Queue(deleteScheduled, b.Partition.Concern, keys, names)
	work.Queue(pgtable.EndProbe)
	var rows scheduledRows
	for i, call := range calls {
		if err := rows.add(call); err != nil {
			return fmt.Errorf("postgres: %w: scheduled call %x: %w", storageapi.ErrPermanent, call.GetId(), err)
		}
		if rows.size > pgwrite.MaxStatementBytes || i == len(calls)-1 {
			work.Queue(insertScheduled, b.Partition.Concern,
				rows.keys, rows.names, rows.ids, rows.dueMs, rows.positions, rows.endUsers, rows.bytes, rows.txns)
			rows = scheduledRows{}
		}
	}
	return nil
}

// scheduledRows holds the arguments of insertScheduled.
type scheduledRows struct {
	keys, names    []string
	ids            [][16]byte
	dueMs, bytes   []int64
	positions      []uint64
	endUsers, txns [][]byte
	// size is the sum of the lengths of txns.
	size int
}

func (r *scheduledRows) add(call *rkcyv1.Transaction) error {
	id, err := txnstate.IDFromBytes(call.GetId())
	if err != nil {
		return err
	}
	raw, err := codec.Marshal(call)
	if err != nil {
		return err
	}
	order := txnstate.OrderOf(call)
	r.keys = append(r.keys, call.GetScheduled().GetKey())
	r.names = append(r.names, call.GetScheduled().GetName())
	r.ids = append(r.ids, id)
	r.dueMs = append(r.dueMs, order.DueMs)
	r.positions = append(r.positions, order.Position)
	r.endUsers = append(r.endUsers, []byte(txnstate.QuotaOf(call)))
	r.bytes = append(r.bytes, txnstate.CallBytes(call))
	r.txns = append(r.txns, raw)
	r.size += len(raw)
	return nil
}

// LoadCalls implements processor.CallLoader.
func (l *loader) LoadCalls(ctx context.Context, q txnstate.CallQuery) (calls []txnstate.StoredCall, err error) {
	query := fmt.Sprintf(selectScheduled, "AND bytes > 0")
	args := []any{q.Concern, q.From.DueMs, q.From.Position, q.Limit, q.MaxBytes, q.KeysOnly}
	switch {
	case q.ID != (txn.ID{}):
		query, args = selectScheduledByID, []any{q.Concern, [16]byte(q.ID)}
	case q.Key != "":
		query, args = fmt.Sprintf(selectScheduled, "AND key = $7"), append(args, q.Key)
	}
	err = l.guarded(ctx, "scheduled calls", func(ctx context.Context) error {
		return l.releases.with(ctx, func(set *pgtable.Set) error {
			work := &pgx.Batch{}
			l.binding.QueueCheck(work, set)
			work.Queue(pgtable.BeginProbe)
			work.Queue(query, args...).Query(func(rows pgx.Rows) (err error) {
				calls, err = pgx.CollectRows(rows, scanStoredCall)
				return err
			})
			return l.conns.pool.SendBatch(ctx, work).Close()
		})
	})
	return calls, err
}

func scanStoredCall(row pgx.CollectableRow) (c txnstate.StoredCall, err error) {
	err = row.Scan(&c.Order.DueMs, &c.Order.Position, &c.Key, &c.Name, &c.Txn)
	return c, err
}

// EachCall calls fn for every scheduled call, in any order, and stops if that fails.
func (t *Target) EachCall(ctx context.Context, fn func(*rkcyv1.Transaction) error) error {
	var stopped error
	rows, err := t.pool.Query(ctx, selectAllScheduled)
	if err == nil {
		var raw []byte
		_, err = pgx.ForEachRow(rows, []any{&raw}, func() error {
			call := &rkcyv1.Transaction{}
			if err := codec.UnmarshalUntrusted(raw, call); err != nil {
				return err
			}
			stopped = fn(call)
			return stopped
		})
	}
	if err != nil && stopped == nil {
		return fmt.Errorf("postgres: read %s: %w", scheduledTable, pgclient.Describe(err))
	}
	return stopped
}

// CallTotals implements processor.CallLoader. Its cost does not depend on the number of calls.
func (t *Target) CallTotals(ctx context.Context) (map[string]txnstate.CallTotals, error) {
	all := map[string]txnstate.CallTotals{}
	work := &pgx.Batch{}
	work.Queue(pgtable.BeginProbe)
	work.Queue(selectScheduledTotals, txnstate.UserCallBytes).Query(func(rows pgx.Rows) error {
		var concern string
		var user []byte
		var calls int64
		_, err := pgx.ForEachRow(rows, []any{&concern, &user, &calls}, func() error {
			totals, known := all[concern]
			if !known {
				totals.OverQuota = map[string]bool{}
			}
			if len(user) == 0 {
				totals.Calls = calls
			} else {
				totals.OverQuota[string(user)] = true
			}
			all[concern] = totals
			return nil
		})
		return err
	})
	if err := t.pool.SendBatch(ctx, work).Close(); err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", scheduledTotalTable, pgclient.Describe(err))
	}
	return all, nil
}

// CallCursors returns the cursor with which a new log starts, for each Concern that has scheduled calls.
func (t *Target) CallCursors(ctx context.Context) (map[string]*rkcyv1.CallCursor, error) {
	cursors := map[string]*rkcyv1.CallCursor{}
	rows, err := t.pool.Query(ctx, selectScheduledBounds)
	if err == nil {
		var concern string
		var firstMs int64
		var last uint64
		_, err = pgx.ForEachRow(rows, []any{&concern, &firstMs, &last}, func() error {
			cursors[concern] = &rkcyv1.CallCursor{DueMs: firstMs, Base: last + 1}
			return nil
		})
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", scheduledTable, pgclient.Describe(err))
	}
	return cursors, nil
}
