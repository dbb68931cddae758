package admin

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// flushTimeout is how long the outcome record of a transaction normally takes to reach the log, at most.
	flushTimeout = 2 * time.Second
	// stateReadReserve is the part of a caller's timeout that is reserved for a last read of the
	// state topics, which can take seconds on a busy machine.
	stateReadReserve = 10 * time.Second
	// stuckRecordTimeout is how long retry waits for a state topic to show that a saga is stuck.
	stuckRecordTimeout = 3 * time.Second
	// cancelResponseTimeout is how long cancel waits for a response before it checks whether a response is still
	// possible.
	cancelResponseTimeout = time.Second
)

// find looks up a transaction. A reply can arrive before the outcome record is in the log, so find waits briefly
// before it reports a new transaction as unknown.
func (l *platformLog) find(ctx context.Context, id txn.ID) (*logreader.Transaction, error) {
	lookup, err := l.reader.Lookup(ctx, id)
	if err != nil {
		return nil, err
	}
	t, err := lookup.Transaction(ctx)
	if err != nil || t.State() != logreader.StateUnknown || time.Since(id.Time()).Abs() > logreader.ClockSkew {
		return t, err
	}
	wait, cancel := l.waitContext(ctx)
	defer cancel()
	soon, cancelSoon := context.WithTimeout(wait, flushTimeout)
	defer cancelSoon()
	if err := lookup.Await(soon); err != nil {
		return nil, err
	}
	return lookup.Transaction(ctx)
}

// await waits until a transaction has ended or is stuck. If neither happens, it returns the
// transaction in its current state shortly before the deadline of ctx.
func (l *platformLog) await(ctx context.Context, id txn.ID) (*logreader.Transaction, error) {
	lookup, err := l.reader.Lookup(ctx, id)
	if err != nil {
		return nil, err
	}
	if mayHaveExpired(id) {
		if t, err := lookup.Transaction(ctx); err != nil || t.Ended() || t.State() == logreader.StateStuck {
			return t, err
		}
	}
	wait, cancel := l.waitContext(ctx)
	defer cancel()
	return awaitEnd(ctx, wait, lookup)
}

// mayHaveExpired reports whether a transaction is so old that only the history may have its outcome.
func mayHaveExpired(id txn.ID) bool { return time.Since(id.Time()) > logreader.OutcomeRetention }

// waitContext returns a context that expires before ctx, leaving enough time to read the state
// topics afterward, and after maxWait at the latest.
func (l *platformLog) waitContext(ctx context.Context) (context.Context, context.CancelFunc) {
	at, limited := ctx.Deadline()
	at = at.Add(-min(stateReadReserve, time.Until(at)/2))
	switch {
	case l.maxWait > 0 && (!limited || time.Until(at) > l.maxWait):
		return context.WithTimeout(ctx, l.maxWait)
	case limited:
		return context.WithDeadline(ctx, at)
	}
	return context.WithCancel(ctx)
}

// awaitEnd waits until the transaction has ended or is a stuck saga, and returns it. The second context,
// wait, limits the waiting: once it is done, awaitEnd returns the transaction in its current state. ctx
// bounds the reads of the log, and should outlast wait.
func awaitEnd(ctx, wait context.Context, lookup *logreader.Lookup) (*logreader.Transaction, error) {
	if lookup.Outcome().Response == nil {
		if err := lookup.Await(wait); err != nil {
			return nil, err
		}
	}
	backoff := supervise.Backoff{Min: pollInterval, Max: time.Second}
	for {
		last := wait.Err() != nil
		t, err := lookup.Transaction(ctx)
		if err != nil || last || t.Ended() || t.State() == logreader.StateStuck {
			return t, err
		}
		// The response says that the saga is stuck, but the state topic does not. Either the saga
		// is being retried or its state record has not been written yet, so check again shortly.
		_ = backoff.Wait(wait)
	}
}

// cancel asks every partition to reject a transaction, and waits for its outcome. The transaction
// may still commit if the cancel arrives too late.
func (l *platformLog) cancel(ctx context.Context, id txn.ID) (*logreader.Transaction, error) {
	lookup, err := l.reader.Lookup(ctx, id)
	if err != nil {
		return nil, err
	}
	// A stuck response does not end a saga, which may have continued since.
	if r := lookup.Outcome().Response; logreader.RankOf(r).Final() || len(r.GetOriginalTxnId()) > 0 {
		// A scheduled call whose visit is invalid aborts without its claim. Its holder then blocks the
		// later calls of its instance until it is cancelled.
		if txnstate.WasScheduled(id) && r.GetError() != nil {
			if err := l.broadcastCancel(ctx, id, time.Now()); err != nil {
				return nil, err
			}
		}
		return lookup.Transaction(ctx)
	}
	// A partition rejects a transaction that is waiting there at once, however old it is. Any other transaction is
	// in transit, and arrives within its timeout from now.
	if err := l.broadcastCancel(ctx, id, time.Now()); err != nil {
		return nil, err
	}
	wait, cancel := l.waitContext(ctx)
	defer cancel()
	soon, cancelSoon := context.WithTimeout(wait, cancelResponseTimeout)
	defer cancelSoon()
	if err := lookup.Await(soon); err != nil {
		return nil, err
	}
	// Don't wait for a response that will never come, because the transaction ended long ago or cannot be undone.
	t, err := lookup.Transaction(ctx)
	if err != nil || t.Ended() || ignoresCancel(t) {
		return t, err
	}
	// After a stuck response, awaitEnd polls the state topics. They may still show a replay as stuck, so first wait for
	// the response to the cancel, unless that has just arrived.
	if e := t.Outcome.Response.GetError(); e.GetDetails()[errdetail.Saga] == "" || e.GetDetails()[errdetail.ReplayError] != "" {
		if err := lookup.Await(wait); err != nil {
			return nil, err
		}
	}
	return awaitEnd(ctx, wait, lookup)
}

// stuckVisit returns the visit at which t is stuck, or nil.
func stuckVisit(t *logreader.Transaction) *rkcyv1.Visit {
	for _, w := range t.Waits {
		if w.State == logreader.StateStuck {
			return w.Record.GetSuspendedVisit().GetVisit()
		}
	}
	return nil
}

// ignoresCancel reports whether t is a saga that has halted, or is stuck in a compensation.
func ignoresCancel(t *logreader.Transaction) bool {
	v := stuckVisit(t)
	return txnstate.Undoing(v) || txnstate.IsHalted(v)
}

// retry resumes a stuck saga and waits for its next response.
func (l *platformLog) retry(ctx context.Context, id txn.ID) (*logreader.Transaction, error) {
	return l.unstick(ctx, id, false)
}

// abandon undoes as much as possible of a stuck saga and waits for its next response.
func (l *platformLog) abandon(ctx context.Context, id txn.ID) (*logreader.Transaction, error) {
	return l.unstick(ctx, id, true)
}

// unstick implements retry and abandon. It returns an error with errcode.FailedPrecondition if the transaction is not
// stuck.
func (l *platformLog) unstick(ctx context.Context, id txn.ID, abandon bool) (*logreader.Transaction, error) {
	lookup, err := l.reader.Lookup(ctx, id)
	if err != nil {
		return nil, err
	}
	t, err := lookup.Transaction(ctx)
	if err == nil && t.Outcome.Rank() == logreader.RankStuck && t.State() != logreader.StateStuck {
		// The state topic shows a stuck saga only after the next checkpoint.
		soon, cancel := context.WithTimeout(ctx, stuckRecordTimeout)
		defer cancel()
		t, err = awaitEnd(ctx, soon, lookup)
	}
	if err != nil {
		return nil, err
	}
	if original, err := txnstate.IDFromBytes(t.Outcome.Response.GetOriginalTxnId()); err == nil && t.State() == logreader.StateStuck {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"transaction %v only repeats the stuck saga %v; use that id instead", id, original).
			With(errdetail.TxnID, id.String())
	}
	if t.State() != logreader.StateStuck {
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"transaction %v is not stuck (it is %s); only a stuck saga can be retried, or cancelled with force", id, t.State()).
			With(errdetail.TxnID, id.String())
	}
	retry := &rkcyv1.Retry{TxnId: id[:]}
	if abandon {
		retry.AbandonAttempt = stuckVisit(t).GetAttempt()
	}
	if err := l.broadcast(ctx, id, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Retry{Retry: retry}}); err != nil {
		return nil, err
	}
	wait, cancel := l.waitContext(ctx)
	defer cancel()
	if err := lookup.Await(wait); err != nil {
		return nil, err
	}
	return awaitEnd(ctx, wait, lookup)
}
