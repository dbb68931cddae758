package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// release commits or aborts the locks of a visit's attempt.
func (x *executor) release(v *rkcyv1.Visit, commit bool) {
	x.out.origin.Follow(v)
	marker := func() *rkcyv1.Marker { // build a marker per use, so that one that is applied locally stays on the stack
		return &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Commit: commit, CutNumber: x.out.cutNumber}
	}
	for _, at := range v.GetParticipants() {
		if own := x.env.partitions[tpOf(at)]; own != nil && !x.env.logRouting && !x.out.isFull() && x.resolveLocks(own, marker()) {
			continue
		}
		m := marker()
		x.out.sendMarker(at, m)
		if saga := v.GetSaga(); saga != nil && commit {
			saga.Commits = append(saga.Commits, &rkcyv1.SentMarker{To: at, Marker: m})
			saga.Bytes += int64(len(at.GetTopic()) + sentMarkerBytes)
		}
	}
}

// end ends the transaction of a visit to p, whose locks have been released, with a response.
func (x *executor) end(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	p.touched = true
	switch sent := x.respond(p, v, r); {
	case sent && isPendingOutcome(isAwaited(v), r) && !x.env.cfg.outcomesOff:
		x.out.saveOutcome(p, v, r)
	case v.GetTxn().GetPending():
		x.out.endPending(p, v.GetTxn().GetId())
	}
}

// respond sends the response of a transaction to its submitter, and to the coordinator of its idempotency key. It
// reports whether the latter takes a message.
func (x *executor) respond(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) (sent bool) {
	x.out.origin.Follow(v)
	x.sagas.resendMarkers(v)
	x.env.stats.countEnd(r)
	x.out.replyTo(v, r)
	return x.keys.end(p, v, r)
}

// resolveLocks applies a marker: it commits or discards the write intents of one attempt in a partition,
// and releases its locks. A repeated marker does nothing. resolveLocks returns false if the batch has
// filled up during a commit; the remaining locks then stay until the marker is applied again.
func (x *executor) resolveLocks(p *partition, m *rkcyv1.Marker) (done bool) {
	return p.locks.Release(txn.ID(m.GetTxnId()), m.GetAttempt(), func(l *locktable.Lock, s *locktable.Entry) bool {
		if m.GetCommit() && x.out.mustPause() {
			return false
		}
		p.touched = true
		if m.GetCommit() && l.Change != nil {
			p.refreshIntent(l, x.env.cfg.limits.instance())
			x.out.write(p, l.Change, m.GetCutNumber())
		}
		x.scheduleWake(p, s)
		return true
	})
}

// reject aborts the transaction of a visit to p. A saga first undoes its completed steps, or halts if it cannot undo
// all of them.
func (x *executor) reject(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	p.touched = true
	if protocol.Undoing(v) {
		x.sagas.retry(p, v, err)
		return
	}
	x.release(v, false)
	if protocol.IsIrreversible(v) {
		x.sagas.halt(p, v, err)
		return
	}
	x.sagas.rollBack(p, v, err)
}

// abort ends a transaction that has failed, and whose locks have been released.
func (x *executor) abort(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	r.AbortedLocks = len(v.GetParticipants()) > 0
	x.end(p, v, r)
}

// rejectInvalid aborts the transaction of a visit that failed validation, using the fields that are still readable.
// Without the abort, its locks would never be released. A saga continues if its visit is well-formed.
func (x *executor) rejectInvalid(p *partition, v *rkcyv1.Visit, cause error) {
	if _, err := protocol.IDFromBytes(v.GetTxn().GetId()); err != nil {
		return
	}
	p.touched = true
	if protocol.HasEffects(v) && protocol.CheckVisit(v) == nil {
		x.sagas.reroute(p, v, txn.Errorf(errcode.Internal, "invalid visit: %w", cause))
		return
	}
	v.Participants = slices.DeleteFunc(v.GetParticipants(), func(at *rkcyv1.Participant) bool {
		return at.GetTopic() == "" || at.GetPartition() < 0
	})
	if v.GetTxn().GetReplyTo().GetPartition() < 0 {
		v.Txn.ReplyTo = nil
	}
	err := txn.AsError(cause)
	if err.Code != errcode.Unimplemented {
		err = txn.Errorf(errcode.Internal, "invalid transaction: %w", cause)
	}
	x.release(v, false)
	x.abort(p, v, protocol.Failure(v, err))
}

// rejectUnroutable handles a visit for which the router has no partition.
func (x *executor) rejectUnroutable(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	home := protocol.Home(v.GetTxn(), x.env.cfg.Router)
	if protocol.Undoing(v) && protocol.Unit(v).GetFunction() != "" && !protocol.SameInstance(home, v.GetTarget()) {
		x.release(v, false) // a function can start anywhere
		next := protocol.Restart(v)
		next.Target = home
		x.forward(p, next)
		return
	}
	x.sagas.failPersistent(p, v, err)
}
