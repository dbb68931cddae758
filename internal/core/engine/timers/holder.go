package timers

import (
	"math"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A holder is the timer of a scheduled call. A partition may have tens of thousands, so their visits exist only in the
// state log, in serialized form.
type holder struct {
	id    txn.ID
	name  string
	order txnstate.CallOrder
	// endsWithInstance is as in rkcyv1.Scheduled.
	endsWithInstance bool
	// agendaIndex is the holder's place in the heap of its agenda, and evictableIndex that in stored.evictable, or -1.
	agendaIndex, evictableIndex int
}

type callName struct{ key, name string }

func (t *Timer) callName() callName { return callName{t.Key, t.holder.name} }

type holders struct {
	byName map[callName]*Timer
	// agendas has the holders by instance key.
	agendas map[string]*agenda
	// started maps the holders of running calls to the time at which Overdue first saw them, or to 0.
	started map[*Timer]int64
	// postponed is the set of due holders whose sagas wait for memory.
	postponed map[*Timer]struct{}
	usage     usage
}

// startedMs is the due time of a holder whose call has started.
const startedMs = math.MaxInt64

func holderKey(id txn.ID) string {
	return statelog.VisitKey(statelog.KindTimer, id, 1, txnstate.HolderVisit)
}

// NewHolder returns the holder of a scheduled call, with a value for Timer.Sequence.
func NewHolder(call *rkcyv1.Transaction, sequence uint64) *Timer {
	return &Timer{Sequence: sequence, Visit: txnstate.HolderOf(call), Key: call.GetScheduled().GetKey(), DueMs: call.GetNotBeforeMs()}
}

// Holder returns the holder of the call to which an instance has given a name, or nil if that call is not in memory.
func (q *Queue) Holder(key, name string) *Timer { return q.holders.byName[callName{key, name}] }

// Calls returns the number of holders.
func (q *Queue) Calls() int { return len(q.holders.byName) }

// CallBytes returns the memory of the holders.
func (q *Queue) CallBytes() int64 { return q.holders.usage.bytes }

// CheckQuota returns an error if the scheduled call t would take its end user beyond txnstate.UserCallBytes. overQuota is the
// set of quotas that have that much in the database. There is always room for a call that is no larger than one that it is
// known to replace, so a recurring call can continue.
func (q *Queue) CheckQuota(t *rkcyv1.Transaction, overQuota map[string]bool) *txn.Error {
	user, growth := q.quotas.Of(t), txnstate.CallBytes(t)
	// A call that replaces another user's frees none of this user's quota.
	if old := q.Holder(t.GetScheduled().GetKey(), t.GetScheduled().GetName()); old != nil && old.user == user {
		growth -= old.bytes
	}
	if user == "" || growth <= 0 { // staff and services have no quota
		return nil
	}
	// Memory has the calls that the database's totals may still lack, and the database those that were evicted.
	if q.holders.usage.byUser[user]+growth <= txnstate.UserCallBytes && !overQuota[user] {
		return nil
	}
	return txn.Errorf(errcode.ResourceExhausted,
		"the caller has %d MiB of scheduled calls in Concern %s, which is the limit of an end user; "+
			"cancel some, or wait until they have run",
		txnstate.UserCallBytes>>20, t.GetScheduled().GetConcern())
}

func (q *Queue) addHolder(t *Timer) {
	call := t.Visit.GetTxn()
	h := &holder{id: t.ID(), name: call.GetScheduled().GetName(), order: txnstate.OrderOf(call), evictableIndex: -1}
	h.endsWithInstance = call.GetScheduled().GetEndsWithInstance()
	if other := q.Holder(t.Key, h.name); other != nil { // Replace removes the old holder first
		invariant.Fail(q.partition, "the scheduled calls %s and %s of instance %q have the same name", other.ID(), h.id, t.Key)
	}
	t.holder, t.bytes = h, txnstate.CallBytes(call)
	t.user = q.quotas.Of(call)
	q.holders.byName[t.callName()] = t
	q.holders.usage.add(t.user, t.bytes)
	if t.Started() { // by an earlier owner
		q.holders.started[t] = 0
	}
	q.joinAgenda(t)
}

func (q *Queue) removeHolder(t *Timer) {
	delete(q.holders.byName, t.callName())
	q.holders.usage.add(t.user, -t.bytes)
	delete(q.holders.started, t)
	delete(q.holders.postponed, t)
	q.leaveAgenda(t)
	q.stored.forget(t)
}

// pack drops the decoded visit of a holder.
func (q *Queue) pack(t *Timer) {
	q.log.Pack(t.stateKey())
	t.Visit = nil
}

// Unpack ensures that t.Visit is set.
func (q *Queue) Unpack(t *Timer) {
	if t.Visit == nil {
		t.Visit = q.log.Get(t.stateKey()).GetSuspendedVisit().GetVisit()
	}
}

// Start records that the call of an unpacked holder has started, and returns its visit, which the caller then owns. The
// holder keeps the call's name, but is never due again.
func (q *Queue) Start(t *Timer) *rkcyv1.Visit {
	v := t.Visit
	// The agenda is ordered by whether a call has started, so the holder has to leave it while that changes.
	q.leaveAgenda(t)
	t.DueMs = startedMs
	q.joinAgenda(t)
	q.holders.started[t] = 0
	delete(q.holders.postponed, t)
	q.stored.pin(t) // its claim must find it
	q.Save(t)
	q.pack(t)
	return v
}

// Postpone makes an unpacked holder due again at a later time. It keeps its place in its agenda.
func (q *Queue) Postpone(t *Timer, dueMs int64) {
	q.Schedule(t, dueMs)
	q.holders.postponed[t] = struct{}{}
	t.Visit = nil
}

// PostponedSince returns the earliest time for which a postponed call was scheduled, in Unix ms, or math.MaxInt64.
func (q *Queue) PostponedSince() int64 {
	sinceMs := int64(math.MaxInt64)
	for t := range q.holders.postponed {
		sinceMs = min(sinceMs, t.holder.order.DueMs)
	}
	return sinceMs
}

// Started reports whether Queue.Start has been called for t.
func (t *Timer) Started() bool { return t.holder != nil && t.DueMs == startedMs }

// IsHolder reports whether t holds the name of a scheduled call.
func (t *Timer) IsHolder() bool { return t.holder != nil }

// Name returns the name of a holder's call.
func (t *Timer) Name() string { return t.holder.name }

// Overdue counts the calls that were already running when it was called limitMs ago, and returns the oldest holder.
func (q *Queue) Overdue(nowMs, limitMs int64) (first *Timer, count int) {
	for t, seenMs := range q.holders.started {
		switch {
		case seenMs == 0:
			q.holders.started[t] = nowMs
		case nowMs-seenMs >= limitMs:
			count++
			// The choice is fixed, so that the report does not change with the order of the map.
			if first == nil || t.Sequence < first.Sequence {
				first = t
			}
		}
	}
	return first, count
}
