package logreader

import (
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Rank orders the responses that carry the same transaction ID. There can be several: a response
// may be resent, a stuck saga responds again after a retry, and a late duplicate of the request is
// rejected under the same ID even if the original commits. The highest rank is the outcome.
type Rank uint8

// The ranks, from lowest to highest.
const (
	// RankNone means that there is no response.
	RankNone Rank = iota
	// RankRejected is the rank of an error response to a first attempt that held no locks. Such an
	// error is usually the transaction's outcome, but it may instead reject a duplicate request.
	RankRejected
	// RankStuck is the rank of the error response of a saga that waits for an operator.
	RankStuck
	// RankAborted is the rank of an error response that proves that the transaction aborted. The
	// response reports a saga's outcome, released locks or a restart, so it cannot be the rejection
	// of a duplicate request.
	RankAborted
	// RankCommitted is the rank of a successful response.
	RankCommitted
)

// RankOf returns the rank of a response, which may be nil.
func RankOf(r *rkcyv1.Response) Rank {
	if r == nil {
		return RankNone
	}
	if r.GetError() == nil {
		return RankCommitted
	}
	switch saga := r.GetError().GetDetails()[errdetail.Saga]; {
	case saga == errdetail.SagaStuck:
		return RankStuck
	case saga != "" || r.GetAbortedLocks() || r.GetAttempts() > 1 || r.GetSagaAttempt() > 0:
		return RankAborted
	}
	return RankRejected
}

// Final reports whether a response of this rank ends the transaction.
func (r Rank) Final() bool { return r != RankNone && r != RankStuck }

// State returns the state that a response of this rank reports.
func (r Rank) State() string {
	switch r {
	case RankCommitted:
		return StateCommitted
	case RankRejected, RankAborted:
		return StateAborted
	case RankStuck:
		return StateStuck
	default:
		return StateUnknown
	}
}

// Outcome determines how a transaction ended from its responses, which may be added in any order.
// The zero value means that no response has been seen.
type Outcome struct {
	// Response is the response with the highest rank, or nil. If several have that rank, it is the
	// earliest, which is the one that the submitter received. For a stuck saga, it is the latest.
	Response *rkcyv1.Response
	// Time is when Response was written.
	Time time.Time
	// Decision records what the responses prove about each attempt. Only such proof justifies
	// releasing a lock.
	Decision Decision
}

// Add applies a response that was written at the given time. It reports whether r has become
// o.Response.
func (o *Outcome) Add(r *rkcyv1.Response, at time.Time) bool {
	rank, current := RankOf(r), o.Rank()
	o.Decision.add(r, rank)
	replace := rank > current
	if rank == current {
		replace = at.Before(o.Time)
		if rank == RankStuck {
			replace = at.After(o.Time)
		}
	}
	if replace {
		o.Response, o.Time = r, at
	}
	return replace
}

// Rank returns the rank of o.Response.
func (o *Outcome) Rank() Rank { return RankOf(o.Response) }

// Decision records which attempts of a transaction have provably committed or aborted. The zero
// value proves nothing. A copy of a Decision is independent of the original.
type Decision struct {
	// EndedThrough is the highest attempt known to have ended. An attempt starts only after the previous one has ended,
	// so all lower attempts have ended too. Ended attempts that still have locks have aborted, unless they are in
	// Commits.
	EndedThrough uint32
	// Commits holds the markers of the attempts that have committed. An isolated transaction has at most one.
	// A saga has one for each step whose marker went through the log; its other steps have released their locks
	// in the batch in which they committed.
	Commits []*rkcyv1.Marker
	// Response is the response that ended the transaction, or nil if no response proves that it has
	// ended.
	Response *rkcyv1.Response
}

func (d *Decision) add(r *rkcyv1.Response, rank Rank) {
	attempt := r.GetAttempts()
	switch {
	case isRepeat(r) || attempt == 0: // the transaction never ran
	case r.GetSagaAttempt() > 0 && rank == RankStuck:
		// A stuck saga can continue, so this proves only that its earlier attempts have ended.
		d.End(r.GetSagaAttempt()-1, r.GetCommits()...)
	// A success is final. A later error is the rejection of a duplicate.
	case d.Response != nil && d.Response.GetError() == nil:
	case r.GetSagaAttempt() > 0:
		d.End(r.GetSagaAttempt(), r.GetCommits()...)
		d.Response = r
	case rank == RankCommitted:
		d.End(attempt, &rkcyv1.Marker{Attempt: attempt, CutNumber: r.GetCutNumber()})
		d.Response = r
	case rank == RankAborted && r.GetAbortedLocks():
		d.EndedThrough, d.Response = max(d.EndedThrough, attempt), r
	case rank == RankAborted:
		// An error that has released no locks may be that of a late duplicate, while the original of this attempt
		// commits.
		d.EndedThrough, d.Response = max(d.EndedThrough, attempt-1), r
	}
}

// AddVisit records the outcomes that v, a visit in the log, proves. v may be nil. The visit of a saga lists every
// commit marker that the saga's earlier attempts have sent.
func (d *Decision) AddVisit(v *rkcyv1.Visit) {
	if !txnstate.IsSaga(v.GetTxn()) || v.GetAttempt() == 0 {
		return
	}
	var commits []*rkcyv1.Marker
	for _, c := range v.GetSaga().GetCommits() {
		commits = append(commits, c.GetMarker())
	}
	d.End(v.GetAttempt()-1, commits...)
}

// End records that all attempts up to the given one have ended. The caller must pass all their commits that d
// does not have yet.
func (d *Decision) End(through uint32, commits ...*rkcyv1.Marker) {
	d.EndedThrough, d.Commits = max(d.EndedThrough, through), slices.Clip(d.Commits)
	for _, m := range commits {
		if d.commit(m.GetAttempt()) == nil {
			d.Commits = append(d.Commits, m)
		}
	}
}

func (d *Decision) commit(attempt uint32) *rkcyv1.Marker {
	if i := slices.IndexFunc(d.Commits, func(m *rkcyv1.Marker) bool { return m.GetAttempt() == attempt }); i >= 0 {
		return d.Commits[i]
	}
	return nil
}

// Marker returns the commit or abort marker that releases a lock taken by the given attempt of the transaction, or
// nil if it is unknown how that attempt ended.
func (d *Decision) Marker(id txn.ID, attempt uint32) *rkcyv1.Marker {
	if m := d.commit(attempt); m != nil {
		return &rkcyv1.Marker{TxnId: id[:], Attempt: attempt, Commit: true, CutNumber: m.GetCutNumber()}
	}
	if attempt <= d.EndedThrough {
		return &rkcyv1.Marker{TxnId: id[:], Attempt: attempt}
	}
	return nil
}

// isRepeat reports whether r is a copy of the response to an earlier transaction with the same
// idempotency key.
func isRepeat(r *rkcyv1.Response) bool { return len(r.GetOriginalTxnId()) > 0 }
