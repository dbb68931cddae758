package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// refuse ends the transaction of a visit to p without effect: a saga after it
// was undone.
func (e *Engine) refuse(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	p.touched = true
	if protocol.Undoing(v) {
		e.compensationRefused(p, v, err)
		return
	}
	t := protocol.Reject(v, err)
	if t.Next != nil { // a saga goes back
		e.stats.Undone++
		e.forward(t.Next)
		return
	}
	e.stats.Aborted++
	e.settle(v, t)
}

// reject ends the transaction of a visit that cannot be worked on, as far as
// it can be read: else what it holds elsewhere would stay for ever. A saga goes
// back, if its plan can be read.
func (e *Engine) reject(p *partition, v *rkcyv1.Visit, fault error) {
	if _, err := protocol.IDFromBytes(v.GetTxn().GetId()); err != nil {
		return
	}
	if hasEffects(v) && protocol.CheckVisit(v) == nil {
		e.rejectSaga(p, v, txn.Errorf(errcode.Internal, "the step cannot be worked on: %w", fault))
		return
	}
	v.Participants = slices.DeleteFunc(v.GetParticipants(), func(at *rkcyv1.Participant) bool {
		return at.GetTopic() == "" || at.GetPartition() < 0
	})
	if v.GetTxn().GetReplyTo().GetPartition() < 0 {
		v.Txn.ReplyTo = nil
	}
	e.stats.Aborted++
	p.touched = true
	failure := txn.AsError(fault)
	if failure.Code != errcode.Unimplemented {
		failure = txn.Errorf(errcode.Internal, "the transaction cannot be worked on: %w", fault)
	}
	e.settle(v, protocol.Transition{Resolve: v.GetParticipants(), Response: &rkcyv1.Response{
		TxnId: v.GetTxn().GetId(), Edge: v.GetTxn().GetReplyTo().GetEdge(), Attempts: v.GetAttempt(), Error: failure.ToProto(),
	}})
}

// rejectSaga undoes what a saga has done whose visit is well-formed, but has come to a
// place where it cannot run. A compensation is sent to its place again.
func (e *Engine) rejectSaga(p *partition, v *rkcyv1.Visit, failure *txn.Error) {
	if !protocol.Undoing(v) {
		e.refuse(p, v, failure)
		return
	}
	p.touched = true
	again := &rkcyv1.Visit{
		Txn: v.GetTxn(), Attempt: v.GetAttempt(), Visit: v.GetVisit(), Results: v.GetResults(), Undo: v.GetUndo(), Tries: v.GetTries() + 1,
	}
	if again.GetTries() >= compensationTries {
		e.lost(again, failure)
		return
	}
	e.forward(again)
}

// settle tells the participants and the submitter how a transaction ended, or
// that this attempt of it did: those of some partitions through the log, behind what
// it has there.
func (e *Engine) settle(v *rkcyv1.Visit, t protocol.Transition, behind ...record.TopicPartition) {
	e.about(v)
	marker := func() *rkcyv1.Marker { // one that stays here is not allocated
		return &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Commit: t.Commit, ReadEpoch: e.cut}
	}
	for _, at := range t.Resolve {
		if p := e.parts[tpOf(at)]; p != nil && !slices.Contains(behind, p.tp) && !e.isFull() && e.settleAt(p, marker()) {
			continue
		}
		e.pass(at.GetTopic(), at.GetPartition(), v.GetTxn().GetId(), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Marker{Marker: marker()}})
	}
	if t.Response != nil {
		t.Response.AbortedLocks = !t.Commit && len(t.Resolve) > 0
		e.stats.ended(t.Response)
		e.answer(v, t.Response)
		e.tellHome(v.GetTxn(), t.Response)
	}
}

// answer tells the submitter how a transaction ended.
func (e *Engine) answer(v *rkcyv1.Visit, r *rkcyv1.Response) {
	if to := v.GetTxn().GetReplyTo(); to != nil {
		e.reply(to, r, v.GetTxn())
	}
}

// reply writes a response. In the log it has the transaction, for the history.
func (e *Engine) reply(to *rkcyv1.ReplyTo, r *rkcyv1.Response, t *rkcyv1.Transaction) {
	r.Edge = to.GetEdge()
	if r.GetPartition() == nil {
		r.ReadEpoch = e.cut
	}
	var raw []byte
	switch in := e.current; {
	case t == nil || !e.cfg.History:
	case in != nil && in.txn != nil && in.visit.GetTxn() == t:
		raw = in.txn
	default:
		raw = e.marshal(t)
	}
	logged, err := wire.AppendResponse(e.spare(), r)
	size := len(logged)
	if raw != nil && size+len(raw) <= e.cfg.limits.message() {
		logged = wire.AppendTxn(logged, raw)
	}
	logged = e.use(logged, err)
	a := e.record(e.cfg.ResponseTopic, to.GetPartition(), r.GetTxnId(), logged)
	a.Aggregatable = true
	e.out.Responses = append(e.out.Responses, a)
	e.out.Replies = append(e.out.Replies, Reply{to.GetEdge(), logged[:size:size]})
}

// tellHome tells the partition that has the idempotency key how a transaction
// ended.
func (e *Engine) tellHome(t *rkcyv1.Transaction, r *rkcyv1.Response) {
	claim := t.GetIdempotency()
	if claim.GetCoordinator() == nil {
		return
	}
	o := &rkcyv1.Outcome{Key: claim.GetKey(), Response: r}
	if p := e.parts[tpOf(claim.GetCoordinator())]; p != nil && e.outcome(p, o) {
		return
	}
	e.pass(claim.GetCoordinator().GetTopic(), claim.GetCoordinator().GetPartition(), r.GetTxnId(), &rkcyv1.ProcessRecord{
		Kind: &rkcyv1.ProcessRecord_Outcome{Outcome: o},
	})
}

// settleAt ends what an attempt of a transaction holds in a partition. Told a
// second time, it finds nothing to do. It returns false if the batch has filled up during a commit.
// The remaining locks then stay until the marker is applied again.
func (e *Engine) settleAt(p *partition, m *rkcyv1.Marker) (done bool) {
	done = true
	id, attempt, commit := txn.ID(m.GetTxnId()), m.GetAttempt(), m.GetCommit()
	var keep []*hold
	for _, h := range p.holds[id] {
		if h.attempt == attempt && commit && e.mustPause() {
			done = false
		}
		if h.attempt != attempt || !done {
			keep = append(keep, h)
			continue
		}
		p.touched = true
		if commit && h.change != nil {
			e.keepOthers(p, h)
			e.store(p, h.pending, h.change, m.GetReadEpoch())
		}
		if !h.fresh {
			p.state.set(holdKey(id, h.attempt, h.visit), nil)
			p.instances.RemoveIntent(h.key, id)
		}
		h.fresh = false
		s := p.slots[h.key]
		s.queue.Release(id)
		e.woken = append(e.woken, wake{p, s})
	}
	delete(p.holds, id)
	for _, h := range keep {
		p.addHold(h)
		h.total += h.bytes
	}
	return done
}

// lost ends the transaction of a visit that leads nowhere: a saga goes back.
func (e *Engine) lost(v *rkcyv1.Visit, err *txn.Error) {
	t := protocol.Reject(v, err)
	switch {
	case protocol.Undoing(v):
		// No partition could keep it for another try.
		e.cfg.Logger.Error("a saga cannot be undone", "txn_id", txn.ID(v.GetTxn().GetId()).String(), "error", err)
		t = protocol.Stuck(v, err)
	case t.Next != nil:
		e.stats.Undone++
		e.forward(t.Next)
		return
	}
	e.stats.Aborted++
	e.settle(v, t)
}
