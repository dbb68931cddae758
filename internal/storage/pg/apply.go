package pg

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgtable"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg/pgwrite"
)

const (

	// setWriterSession makes the server abort the transaction if the client freezes, dies or becomes
	// unreachable. Otherwise its locks would prevent other writers from taking over. The idle
	// timeout covers clients that stall between statements. The TCP settings and
	// transaction_timeout (PostgreSQL 17 and later) cover clients that stall during a statement.
	// They are set per transaction, because connection poolers reject some of them as connection
	// parameters. The database's statement_timeout could make a large cut fail forever, so only the caller's deadline applies.
	setWriterSession = `SELECT set_config('` + guardSetting + `', 'on', true), set_config('` + workerSetting + `', 'on', true),
set_config('idle_in_transaction_session_timeout', '5s', true), set_config('statement_timeout', '0', true),
` + pgtable.ExactValues + `,
set_config('tcp_keepalives_idle', '3', true), set_config('tcp_keepalives_interval', '1', true),
    set_config('tcp_keepalives_count', '5', true),
CASE WHEN version() LIKE '%linux%' THEN set_config('tcp_user_timeout', '8000', true) END,
CASE WHEN current_setting('transaction_timeout', true) IS NOT NULL THEN set_config('transaction_timeout', $1, true) END`

	// beginWrite overrides the default isolation level. After waiting for a lock, a statement must see the changes of
	// its former holder.
	beginWrite = "BEGIN ISOLATION LEVEL READ COMMITTED"
)

// Apply implements storageapi.Target.
func (t *Target) Apply(ctx context.Context, u storageapi.Update) error {
	return t.releases.write(ctx, func(set *pgtable.Set) error {
		err := t.apply(ctx, set, &u, false)
		// The bulk write has rolled back. It does not know which row is at fault, and can fail although none is.
		if errors.Is(err, pgtable.ErrRejected) {
			err = t.apply(ctx, set, &u, true)
		}
		return err
	})
}

// maxReusedOutcomeBytes keeps the update that follows an outage from pinning its memory.
const maxReusedOutcomeBytes = 8 << 20

// apply writes an update in one transaction. If the argument bisect is false, it writes the rows in bulk, and fails
// if the database rejects a row. Otherwise it isolates such rows, stores their changes in the table of rejected
// rows, and writes all others.
func (t *Target) apply(ctx context.Context, set *pgtable.Set, u *storageapi.Update, bisect bool) error {
	large := t.large.Swap(nil).Continues(set, u) // it is put back only if a bulk write commits
	conn, err := t.pool.Acquire(ctx)
	if err != nil {
		return pgtable.ApplyError(err)
	}
	defer conn.Release()
	defer func() {
		if conn.Conn().PgConn().TxStatus() != 'I' {
			_, _ = conn.Exec(ctx, "ROLLBACK") // if this fails, the pool closes the connection
		}
	}()
	order, err := set.WriteOrder(ctx, conn, bisect) // a row may have been rejected because of a new foreign key
	if err != nil {
		return pgtable.ApplyError(err)
	}
	changes, err := pgwrite.LastChanges(set, u.Batches, order)
	if err != nil {
		return err
	}
	work := &pgx.Batch{}
	work.Queue(beginWrite)
	work.Queue(setWriterSession, transactionTimeout(ctx))
	work.Queue(pgwrite.DeferConstraints)
	// The position comes first. Its row lock admits one update at a time, and a writer that has been replaced fails
	// here, before it locks any row.
	queuePosition(work, u)
	set.QueueCheckNumber(work)
	queueMarks(set, work, u, changes)
	outcomes := cmp.Or(t.outcomes.Swap(nil), new(bytes.Buffer))
	if err := queueOutcomes(work, u.Batches, outcomes); err != nil {
		return err
	}
	if err := queuePending(work, u.Batches); err != nil {
		return err
	}
	queueDeleted(work, changes)
	var rejected []pgwrite.Rejection
	if !bisect {
		err = (&pgwrite.BulkWriter{Conn: conn.Conn(), Tables: set.Tables, Work: work, Large: large}).Write(ctx, changes)
	} else if err = conn.SendBatch(ctx, work).Close(); err == nil {
		rejected, err = pgwrite.Bisect(ctx, set, conn, changes)
	}
	if err != nil {
		return pgtable.ApplyError(err)
	}
	failpoint.Hit(failpoint.DatabaseBeforeCommit)
	tag, err := conn.Exec(ctx, "COMMIT")
	// PostgreSQL ends an aborted transaction with the tag ROLLBACK, and reports no error.
	if err == nil && tag.String() != "COMMIT" {
		err = fmt.Errorf("the database responded to COMMIT with %s", tag)
	}
	if err != nil {
		return pgtable.ApplyError(err)
	}
	if !bisect {
		t.large.Store(large)
	}
	if outcomes.Cap() <= maxReusedOutcomeBytes {
		outcomes.Reset()
		t.outcomes.Store(outcomes)
	}
	failpoint.Hit(failpoint.DatabaseAfterCommit)
	for _, r := range rejected {
		if !r.Known {
			t.cfg.Logger.Error("the target rejected a row; it is set aside and will be retried",
				"concern", r.Partition.Concern, "key", r.Change.GetKey(), "error", r.Reason)
		}
	}
	return nil
}

// transactionTimeout returns the transaction_timeout setting for ctx, which expires slightly after the
// deadline of ctx.
func transactionTimeout(ctx context.Context) string {
	until, ok := ctx.Deadline()
	if !ok {
		return "0" // no limit
	}
	return fmt.Sprintf("%dms", quantity.CeilMs(min(max(time.Until(until), 0), 24*time.Hour))+5000)
}
