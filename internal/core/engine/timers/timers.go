// Package timers holds the visits of one partition that wait for something other than a lock: their
// start time, the pause before a retry, an external call, a change of their instance, or an operator.
//
// A Queue writes its timers to the state log. It reads no clock; the engine asks it which timer is next. Of the scheduled
// calls, it holds only those that are due soon, and those that the database lacks; see stored.go.
package timers

import (
	"cmp"
	"container/heap"
	"iter"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Room is a part of a partition's memory for timers. Each has a limit of its own, so that requests cannot take what
// scheduled calls need, and a flood of scheduled calls cannot get requests refused.
type Room int

// The rooms.
const (
	// Requested has the sagas of requests, and their transactions that wait for a start time.
	Requested Room = iota
	// Scheduled has the sagas that scheduled calls have started, including deliveries.
	Scheduled

	rooms
)

// RoomOf returns the room for the timers of v's transaction. For a holder, it is that of the saga that it starts.
func RoomOf(v *rkcyv1.Visit) Room {
	if id, _ := txnstate.IDFromBytes(v.GetTxn().GetId()); txnstate.WasScheduled(id) {
		return Scheduled
	}
	return Requested
}

// Timer is a suspended visit.
type Timer struct {
	// Sequence orders timers that are due at the same time.
	Sequence uint64
	// Visit is nil in a holder, unless Queue.Unpack has set it.
	Visit *rkcyv1.Visit
	// Key is the key of the visit's instance. If the visit checks an idempotency key, Key is instead the
	// routing key that selects the coordinator partition; see txnstate.CoordinatorKey.
	Key string
	// DueMs is when the visit resumes, in Unix ms. Change it with Queue.Schedule.
	DueMs int64
	// Stuck is set if the visit waits for an operator. It is never due.
	Stuck bool
	// Call is set while the step of the visit calls another service.
	Call *rkcyv1.CallState

	// The remaining fields are not persisted.

	// Err is set if the visit was restored from the state log but fails validation in this program
	// version.
	Err    error
	Origin origin.Origin
	// Awaits is set if the timer is also due when its instance changes; see Queue.Wake. Exempt is set if it does not
	// count in Queue.Bytes. Neither may change while the timer is queued.
	Awaits, Exempt bool
	// Calling is set while an external call that the partition's current owner started for this visit is in
	// progress. Version is the version of the instance that was passed to that call.
	Calling bool
	Version uint64
	// Inherited is set if a previous owner of the partition may already have made this visit's external call.
	Inherited bool
	// Returned is set once the partition's current owner has made the external call and the call has
	// returned. Until then, an inherited call may be what crashed the previous owner.
	Returned bool

	// holder is set if the timer holds the name of a scheduled call.
	holder *holder
	// bytes is the timer's share of Queue.Bytes, or of Queue.CallBytes.
	bytes int64
	room  Room
	// user identifies the end user toward whom bytes counts or, in a holder, the quota.
	user string
	// index is the position in the heap, or -1 if the timer is not scheduled.
	index int
	// queued is true while the timer belongs to a Queue.
	queued bool
}

// ID returns the id of the timer's transaction.
func (t *Timer) ID() txn.ID {
	if t.holder != nil {
		return t.holder.id
	}
	return txn.ID(t.Visit.GetTxn().GetId())
}

func (t *Timer) stateKey() string {
	if t.holder != nil {
		return holderKey(t.holder.id)
	}
	return statelog.VisitKey(statelog.KindTimer, t.ID(), t.Visit.GetAttempt(), t.Visit.GetVisit())
}

// Queue holds the timers of one partition.
type Queue struct {
	quotas    txnstate.Quotas
	partition logrecord.TopicPartition
	log       *statelog.Log
	// all maps state keys to timers, except for holders.
	all     map[string]*Timer
	holders holders
	stored  stored
	// awaiting lists, by instance key, the timers for which Awaits is true.
	awaiting  map[string][]*Timer
	scheduled timerHeap[byDueTime]
	// usage is the size of the timers in all.
	usage [rooms]usage
}

// usage is a size in bytes, and the part of it that each end user has.
type usage struct {
	bytes  int64
	byUser map[string]int64
}

func (u *usage) add(user string, bytes int64) {
	if u.byUser == nil {
		u.byUser = map[string]int64{}
	}
	u.bytes += bytes
	u.byUser[user] += bytes
	if u.byUser[user] == 0 {
		delete(u.byUser, user)
	}
}

// New returns an empty queue.
func New(partition logrecord.TopicPartition, log *statelog.Log) *Queue {
	return &Queue{
		partition: partition, log: log, all: map[string]*Timer{}, awaiting: map[string][]*Timer{},
		holders: holders{
			byName: map[callName]*Timer{}, agendas: map[string]*agenda{}, started: map[*Timer]int64{}, postponed: map[*Timer]struct{}{},
		},
		stored: newStored(),
	}
}

// Len returns the number of timers.
func (q *Queue) Len() int { return len(q.all) + len(q.holders.byName) }

// Bytes returns the memory of the timers that count against the limit of a room. Holders have their own. Retries of
// accepted work are excluded: they cannot be rejected, and their buildup during an outage must not cause other timers
// to be rejected.
func (q *Queue) Bytes(in Room) int64 { return q.usage[in].bytes }

// UserBytes returns the part of Bytes that belongs to an end user, as identified by txnstate.SubmitterOf.
func (q *Queue) UserBytes(in Room, user string) int64 { return q.usage[in].byUser[user] }

// All returns all timers but the holders, in any order.
func (q *Queue) All() iter.Seq[*Timer] { return maps.Values(q.all) }

// Of returns the timers of a transaction, in order of arrival.
func (q *Queue) Of(id txn.ID) (out []*Timer) {
	// Holders are not indexed by id, but their state keys are derived from it.
	if s := q.log.Get(holderKey(id)).GetSuspendedVisit(); txnstate.IsHolder(s.GetVisit()) {
		t := q.Holder(s.GetKey(), s.GetVisit().GetTxn().GetScheduled().GetName())
		t.Visit, out = s.GetVisit(), append(out, t)
	}
	for _, t := range q.all {
		if t.ID() == id {
			out = append(out, t)
		}
	}
	slices.SortFunc(out, func(a, b *Timer) int { return cmp.Compare(a.Sequence, b.Sequence) })
	return out
}

// Contains reports whether t is in the queue.
func (q *Queue) Contains(t *Timer) bool {
	if t.holder != nil {
		return q.holders.byName[t.callName()] == t
	}
	return q.all[t.stateKey()] == t
}

// Next returns the scheduled timer that is due first, or nil.
func (q *Queue) Next() *Timer {
	return q.scheduled.first()
}

// Add adds a timer, and schedules it unless it is stuck. For a holder, call Replace or Load instead.
func (q *Queue) Add(t *Timer) {
	q.insert(t)
	q.Save(t)
}

// Restore adds a timer that is already in the state log. For a holder, it must follow the calls of MarkUnflushed.
func (q *Queue) Restore(t *Timer) {
	q.insert(t)
	if t.holder != nil {
		q.settle(t)
	}
}

func (q *Queue) insert(t *Timer) {
	if t.queued {
		invariant.Fail(q.partition, "the timer of transaction %s is added twice", t.ID())
	}
	t.queued, t.index, t.bytes = true, -1, 0
	if txnstate.IsHolder(t.Visit) {
		q.addHolder(t)
		return
	}
	t.user = txnstate.ShareOf(t.Visit.GetTxn())
	t.room = RoomOf(t.Visit)
	if !t.Exempt {
		t.bytes = SizeOf(t.Visit)
	}
	q.all[t.stateKey()] = t
	q.usage[t.room].add(t.user, t.bytes)
	if !t.Stuck { // a stuck timer waits for an operator, however long that takes
		heap.Push(&q.scheduled, t)
	}
	if t.Awaits {
		q.awaiting[t.Key] = append(q.awaiting[t.Key], t)
	}
}

// The memory of a timer besides the bytes of its visit, and of each call that it has recorded; see TestTimersCountTheirMemory.
const (
	timerOverhead = 2000
	stepOverhead  = 400
)

// SizeOf estimates the memory of a timer with the visit v.
func SizeOf(v *rkcyv1.Visit) int64 {
	return int64(codec.Size(v) + timerOverhead + stepOverhead*len(txnstate.Calls(v)))
}

// Wake makes the timers that await a change of an instance due at once. This is not persisted, so the partition's
// next owner must wake them too.
func (q *Queue) Wake(key string) {
	if len(q.awaiting) == 0 { // every change gets here, and even an empty map takes a call
		return
	}
	for _, t := range q.awaiting[key] {
		q.Schedule(t, 1) // 1 rather than 0, which would be restored as a lock waiter if the timer were saved
	}
}

// Save writes the current state of a timer to the state log.
func (q *Queue) Save(t *Timer) {
	q.assertQueued(t)
	q.log.Set(t.stateKey(), t.stateRecord())
}

func (t *Timer) stateRecord() *rkcyv1.StateRecord {
	return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: t.Sequence, Visit: t.Visit, Key: t.Key, DueMs: t.DueMs, Stuck: t.Stuck, Call: t.Call,
	}}}
}

// Remove removes a timer from the queue and the state log. For a holder, call Replace or Evict instead.
func (q *Queue) Remove(t *Timer) {
	q.Unschedule(t)
	key := t.stateKey()
	if t.holder != nil {
		q.removeHolder(t)
	} else {
		delete(q.all, key)
		q.usage[t.room].add(t.user, -t.bytes)
	}
	if t.Awaits {
		q.awaiting[t.Key] = slices.DeleteFunc(q.awaiting[t.Key], func(o *Timer) bool { return o == t })
		if len(q.awaiting[t.Key]) == 0 {
			delete(q.awaiting, t.Key)
		}
	}
	t.queued = false
	q.log.Set(key, nil)
}

// Schedule makes a timer due at a time in Unix ms. The new time survives a takeover only after Save. A holder still
// waits for the earlier calls of its instance.
func (q *Queue) Schedule(t *Timer, dueMs int64) {
	q.assertQueued(t)
	t.DueMs = dueMs
	if t.index >= 0 {
		heap.Fix(&q.scheduled, t.index)
	} else if !t.isBehind() { // a holder that is behind another is scheduled when that leaves the agenda
		heap.Push(&q.scheduled, t)
	}
}

// Unschedule keeps a timer from becoming due until Schedule is called for it again. This is not
// persisted: after a takeover, the partition's next owner schedules the timer again.
func (q *Queue) Unschedule(t *Timer) {
	q.assertQueued(t)
	if t.index >= 0 {
		heap.Remove(&q.scheduled, t.index)
	}
}

func (q *Queue) assertQueued(t *Timer) {
	if !t.queued {
		invariant.Fail(q.partition, "the timer of transaction %s is used after its removal", t.ID())
	}
}
