package engine

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// maxReroutes is the number of tries after which a visit that arrives at the wrong partition fails.
const maxReroutes = 10

// release commits or aborts the locks of a visit's attempt, and ends its turns. It returns the markers that it has sent to
// participants as messages, which are valid until the next release.
func (x *executor) release(v *rkcyv1.Visit, commit bool) []driver.SentMarker {
	x.sent = x.sent[:0]
	x.out.origin.Follow(v)
	turns := v.GetTurns()
	v.Turns = nil
	marker := func() *rkcyv1.Marker { // build a marker per use, so that one that is applied locally stays on the stack
		return &rkcyv1.Marker{
			TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Commit: commit, CutNumber: x.out.cutNumber, EndsTurns: len(turns) > 0,
		}
	}
	for _, at := range v.GetParticipants() {
		if x.resolveLocally(at, marker()) {
			continue
		}
		m := marker()
		x.out.sendMarker(at, m)
		x.sent = append(x.sent, driver.SentMarker{To: at, Marker: m})
	}
	for _, at := range turns {
		// A participant has its marker already, and a repartitioning forgets the turns of the partitions that it retires.
		if protocol.IsParticipant(v, at.GetTopic(), at.GetPartition()) || x.env.retired[at.GetTopic()] != "" {
			continue
		}
		if !x.resolveLocally(at, marker()) {
			x.out.sendMarker(at, marker())
		}
	}
	return x.sent
}

// resolveLocally applies a marker without a message, if possible, and reports whether it has.
func (x *executor) resolveLocally(at *rkcyv1.Participant, m *rkcyv1.Marker) bool {
	own := x.env.partitions[tpOf(at)]
	return own != nil && !x.env.logRouting && !x.out.isFull() && x.resolveLocks(own, m)
}

// repeatMarkers applies or sends the markers that an outcome may have overtaken. Responses wait for the messages of their
// worker, so a retry is acknowledged only after the markers, like the original request.
func (x *executor) repeatMarkers(o *rkcyv1.Outcome) {
	for _, c := range o.GetMarkers() {
		if x.env.isCurrent(c.GetTo()) && !x.resolveLocally(c.GetTo(), c.GetMarker()) {
			x.out.sendMarker(c.GetTo(), c.GetMarker())
		}
	}
	o.Markers = nil // they may have filled the batch, and must leave room for the outcome in the next one
}

// isCurrent reports whether a participant has not been retired. A retired one has received all its markers.
func (env *environment) isCurrent(at *rkcyv1.Participant) bool {
	c := env.cfg.Concerns[at.GetTopic()]
	return c != nil && c.Retired == nil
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
	if m := x.env.current; m != nil && m.visit == v { // another driver may have passed parts of v to a new transaction
		_, m.ended = x.env.cfg.driverOf(v).(driver.Isolated)
	}
}

// respond sends the response of a transaction to its submitter, and to the coordinator of its idempotency key. It
// reports whether the latter takes a message.
func (x *executor) respond(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) (sent bool) {
	x.out.origin.Follow(v)
	// Another worker may have sent the markers of earlier units, and nothing else would keep the response from
	// overtaking them.
	for _, c := range protocol.EarlierMarkers(v) {
		if x.env.isCurrent(c.GetTo()) {
			x.out.sendMarker(c.GetTo(), c.GetMarker())
		}
	}
	x.env.stats.countEnd(r)
	x.out.replyTo(v, r)
	return x.keys.end(p, v, r, x.sent)
}

// resolveLocks applies a marker: it commits or discards the write intents of one attempt in a partition,
// and releases its locks. A repeated marker does nothing. resolveLocks returns false if the batch has
// filled up during a commit; the remaining locks then stay until the marker is applied again.
func (x *executor) resolveLocks(p *partition, m *rkcyv1.Marker) (done bool) {
	if m.GetEndsTurns() {
		p.locks.EndTurns(txn.ID(m.GetTxnId()), m.GetAttempt(), func(s *locktable.Entry) { x.scheduleWake(p, s) })
	}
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

// fail aborts the unit of a visit to p, and asks its driver what follows.
func (x *executor) fail(p *partition, v *rkcyv1.Visit, cause driver.Cause, err *txn.Error) {
	p.touched = true
	if cause == driver.Shed {
		x.env.stats.Shed++
		cause = driver.Transient
	}
	x.release(v, false)
	x.follow(p, x.env.cfg.driverOf(v).Failed(p.site, v, cause, err))
}

// reject fails a visit whose transaction must stop.
func (x *executor) reject(p *partition, v *rkcyv1.Visit, err *txn.Error) {
	x.fail(p, v, driver.Rejected, err)
}

// abort ends a transaction that has failed, and whose locks have been released.
func (x *executor) abort(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	r.AbortedLocks = len(v.GetParticipants()) > 0
	x.end(p, v, r)
}

// rejectInvalid aborts the transaction of a visit that failed validation, using the fields that are still readable.
// Without the abort, its locks would never be released. A transaction that has effects is routed again if its
// visit is well-formed, and has only arrived at the wrong partition.
func (x *executor) rejectInvalid(p *partition, v *rkcyv1.Visit, cause error) {
	if _, err := protocol.IDFromBytes(v.GetTxn().GetId()); err != nil {
		return
	}
	p.touched = true
	if protocol.HasEffects(v) && protocol.CheckVisit(v) == nil {
		v.Tries++
		if v.GetTries() < maxReroutes {
			x.forward(p, v)
		} else {
			x.fail(p, v, driver.Persistent, txn.Errorf(errcode.Internal, "invalid visit: %w", cause))
		}
		return
	}
	v.Participants = slices.DeleteFunc(v.GetParticipants(), func(at *rkcyv1.Participant) bool {
		return at.GetTopic() == "" || at.GetPartition() < 0
	})
	v.Turns = nil // they may be as invalid, and expire anyway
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
