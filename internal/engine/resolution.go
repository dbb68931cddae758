package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// resolve ends an attempt of a transaction whose current visit is in p. It resolves the attempt's
// locks, and sends the response if there is one. Markers for the partitions in viaLog go through the
// log even if the engine owns them, so that they follow the messages that were just sent there.
func (x *executor) resolve(p *partition, v *rkcyv1.Visit, t protocol.Transition, viaLog ...record.TopicPartition) {
	x.out.origin.Follow(v)
	marker := func() *rkcyv1.Marker { // build a marker per use, so that one that is applied locally stays on the stack
		return &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Commit: t.Commit, ReadEpoch: x.out.readEpoch}
	}
	for _, at := range t.Resolve {
		if own := x.env.partitions[tpOf(at)]; own != nil && !slices.Contains(viaLog, own.tp) && !x.out.isFull() && x.resolveLocks(own, marker()) {
			continue
		}
		x.out.send(at.GetTopic(), at.GetPartition(), v.GetTxn().GetId(), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: marker()}})
	}
	if t.Response != nil {
		t.Response.AbortedLocks = !t.Commit && len(t.Resolve) > 0
		x.env.stats.countEnd(t.Response)
		if v.GetTxn().GetPending() && !t.Stuck {
			x.out.endPending(p, v.GetTxn().GetId())
		}
		x.out.respond(v, t.Response)
		x.keys.sendOutcome(v.GetTxn(), t.Response)
	}
}

// resolveLocks applies a marker: it commits or discards the write intents of one attempt in a partition,
// and releases its locks. A repeated marker does nothing. resolveLocks returns false if the batch has
// filled up during a commit; the remaining locks then stay until the marker is applied again.
func (x *executor) resolveLocks(p *partition, m *rkcyv1.Marker) (done bool) {
	return p.locks.Release(txn.ID(m.GetTxnId()), m.GetAttempt(), func(l *locktable.Lock, s *locktable.Slot) bool {
		if m.GetCommit() && x.out.mustPause() {
			return false
		}
		p.touched = true
		if m.GetCommit() && l.Change != nil {
			p.refreshIntent(l, x.env.cfg.limits.instance())
			x.out.write(p, l.Change, m.GetReadEpoch())
		}
		x.scheduleWake(p, s)
		return true
	})
}

// reject aborts the transaction of a visit to p. A saga first undoes its earlier visits.
func (x *executor) reject(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	p.touched = true
	if protocol.Undoing(v) {
		x.retryCompensation(p, v, err)
		return
	}
	x.abort(p, v, protocol.Reject(v, err))
}

// abort begins the compensation of a saga, or ends a transaction that has failed.
func (x *executor) abort(p *partition, v *rkcyv1.Visit, t protocol.Transition) {
	if t.Next != nil {
		x.env.stats.Undone++
		x.forward(p, t.Next)
		return
	}
	x.env.stats.Aborted++
	x.resolve(p, v, t)
}

// rejectInvalid aborts the transaction of a visit that failed validation, using those of its fields
// that are readable. Without the abort, its locks would never be released. A saga is undone if its
// plan is valid.
func (x *executor) rejectInvalid(p *partition, v *rkcyv1.Visit, cause error) {
	if _, err := protocol.IDFromBytes(v.GetTxn().GetId()); err != nil {
		return
	}
	p.touched = true
	if hasEffects(v) && protocol.CheckVisit(v) == nil {
		x.rejectMisroutedSaga(p, v, txn.Errorf(errcode.Internal, "invalid visit: %w", cause))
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
	x.abort(p, v, protocol.Transition{Resolve: v.GetParticipants(), Response: &rkcyv1.Response{
		TxnId: v.GetTxn().GetId(), Edge: v.GetTxn().GetReplyTo().GetEdge(), Attempts: v.GetAttempt(), Error: err.ToProto(),
	}})
}

// rejectUnroutable aborts the transaction of a visit for which the router has no partition.
func (x *executor) rejectUnroutable(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	if !protocol.Undoing(v) {
		x.abort(p, v, protocol.Reject(v, err))
		return
	}
	// The compensation has no partition in which to wait for a retry, so report the saga as stuck.
	x.env.cfg.Logger.Error("a saga cannot be undone", "txn_id", txn.ID(v.GetTxn().GetId()).String(), "error", err)
	x.out.savePending(p, &rkcyv1.SuspendedVisit{Visit: v, Stuck: true})
	x.abort(p, v, protocol.Stuck(v, err))
}
