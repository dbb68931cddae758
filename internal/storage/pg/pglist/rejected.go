package pglist

import (
	"context"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/pgtype"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A rejected change supersedes its row, so a page that ignored it could show half of a transaction. A list therefore
// reads those changes from the same snapshot as its rows, and fails if one of them could alter the page. All other
// lists keep working, so that one bad row does not take the Concern away from every user.

// beginSnapshot begins the transaction of a list.
const beginSnapshot = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY"

// inOneBatch is a connection on which a batch is a transaction with a single snapshot. That takes no extra round trip,
// unless the batch fails.
type inOneBatch struct{ *pgxpool.Conn }

func (c inOneBatch) SendBatch(ctx context.Context, work *pgx.Batch) pgx.BatchResults {
	all := &pgx.Batch{}
	all.Queue(beginSnapshot)
	all.QueuedQueries = append(all.QueuedQueries, work.QueuedQueries...)
	all.Queue("COMMIT")
	return c.Conn.SendBatch(ctx, all)
}

// end rolls back the transaction of a batch that has failed. The pool would otherwise close the connection.
func (c inOneBatch) end(ctx context.Context) {
	if conn := c.Conn.Conn(); !conn.IsClosed() && conn.PgConn().TxStatus() != 'I' {
		_, _ = conn.Exec(ctx, "ROLLBACK") // if this fails too, the pool does close it
	}
}

// queueRejected adds the statement that reads the rejected changes of a Concern.
func queueRejected(work *pgx.Batch, concern string, rejected *map[string]*rkcyv1.Instance) {
	work.Queue(selectAllRejected, concern).Query(func(rows pgx.Rows) (err error) {
		*rejected, err = pgtable.CollectRejected(rows)
		return err
	})
}

// checkUnaffected returns an error if the page has an outdated row, or if a rejected change may belong to the list.
func (q *Query) checkUnaffected(in Request, page *Page, rejected map[string]*rkcyv1.Instance) error {
	if len(rejected) == 0 {
		return nil
	}
	// filter is nil if only PostgreSQL can evaluate it. Any instance may then match.
	filter, err := pgtype.NewFilter(q.Mapping.New().ProtoReflect().Descriptor(), in.Filter)
	if err != nil {
		filter = nil
	}
	mayBelong := func(instance *rkcyv1.Instance) bool {
		if instance.GetVersion() == 0 { // a deletion
			return false
		}
		if in.Caller.EndUser {
			if rule := in.Rules.Concern(in.Concern); rule.Level(in.Caller, rule.Decode(instance.GetValue())) < q.scope.level {
				return false
			}
		}
		m := q.Mapping.New()
		return filter == nil || proto.Unmarshal(instance.GetValue(), m) != nil || filter.Matches(m.ProtoReflect())
	}
	for key, instance := range rejected {
		if slices.ContainsFunc(page.Instances, func(i PageItem) bool { return i.Key == key }) || mayBelong(instance) {
			return txn.Errorf(errcode.Unavailable, "%s cannot be listed at the moment%s", in.Concern,
				staffnote.New("the database has rejected a row that affects this list; the command \"status\" shows why")).
				With(errdetail.Concern, in.Concern)
		}
	}
	return nil
}
