package pg

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	pendingTable = "rkcy_pending"

	upsertPending = `INSERT INTO ` + pendingTable +
		` (txn_id, visit) SELECT encode(id, 'hex')::uuid, visit FROM unnest($1::bytea[], $2::bytea[]) AS u(id, visit)
ON CONFLICT (txn_id) DO UPDATE SET visit = EXCLUDED.visit`
	deletePending = `DELETE FROM ` + pendingTable +
		` WHERE txn_id = ANY(ARRAY(SELECT encode(id, 'hex')::uuid FROM unnest($1::bytea[]) AS id))`
	deleteAllPending = `DELETE FROM ` + pendingTable
	selectPending    = `SELECT visit FROM ` + pendingTable + ` ORDER BY txn_id`
)

// queuePending adds the statements that store the batches' pending transactions, and delete those
// that have ended.
func queuePending(work *pgx.Batch, batches []storageapi.Batch) error {
	var ids, visits, ended [][]byte
	size := 0
	flush := func() {
		if len(ids) > 0 {
			work.Queue(upsertPending, ids, visits)
		}
		ids, visits, size = nil, nil, 0
	}
	for _, b := range batches {
		if err := queueScheduled(work, b); err != nil {
			return err
		}
		for _, c := range b.Changes {
			switch p := c.GetPending(); {
			case p == nil, p.GetName() != "":
			case p.GetNext() == nil:
				ended = append(ended, p.GetTxnId())
			default:
				visit, err := proto.Marshal(p.GetNext())
				if err != nil {
					return fmt.Errorf("postgres: %w: pending transaction %x: %w", storageapi.ErrPermanent, p.GetTxnId(), err)
				}
				if ids, visits, size = append(ids, p.GetTxnId()), append(visits, visit), size+len(visit); size > pgwrite.MaxStatementBytes {
					flush()
				}
			}
		}
	}
	flush()
	if len(ended) > 0 {
		work.Queue(deletePending, ended)
	}
	return nil
}

// ReadPending returns the next visit of each pending transaction (a retry of accepted work, or an unfinished saga)
// that is stored in a database, ordered by transaction ID.
func ReadPending(ctx context.Context, t *Target) (pending []*rkcyv1.SuspendedVisit, err error) {
	rows, err := t.pool.Query(ctx, selectPending)
	if err == nil {
		var raw []byte
		_, err = pgx.ForEachRow(rows, []any{&raw}, func() error {
			next := &rkcyv1.SuspendedVisit{}
			pending = append(pending, next)
			return proto.Unmarshal(raw, next)
		})
	}
	if err != nil {
		return nil, fmt.Errorf("postgres: read %s: %w", pendingTable, pgclient.Describe(err))
	}
	return pending, nil
}
