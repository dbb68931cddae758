// Package locktable holds the locks on the instances of one partition, and the visits that wait
// for them.
//
// An isolated transaction locks each instance that it visits until a marker resolves the lock. An
// exclusive lock carries a write intent: the change that a commit applies. Conflicts are decided by
// wait-die; see Queue. The transactions that lose restart in turns; see restartQueue.
//
// A Table writes its locks and waiters to the state log, and pins their instances in the cache.
package locktable

import (
	"iter"
	"math"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Lock is the lock of one transaction on one instance.
type Lock struct {
	// Age includes the id and the attempt of the transaction.
	Age txnstate.Age
	// Visit is the number of the visit that acquired the lock.
	Visit uint32
	Key   string
	Write bool
	// Change is the change to write on commit. It is nil if neither the instance nor its scheduled calls change. Call
	// Table.Update after replacing it.
	Change *rkcyv1.Change

	// saga is set if the lock belongs to a step of a saga. Only the tools that resolve locks need it.
	saga bool
	// bytes is the size of this lock. total is valid only in a transaction's last lock, where it is
	// the size of all its locks in the table.
	bytes, total int
	// fresh is set until the end of the batch that acquired the lock. Most locks are released before
	// then, and never become state records.
	fresh bool
	// reservation is set if the lock exists only in memory; see Table.Reserve.
	reservation reservation
	// seenMs is when Overdue first saw the lock, in Unix ms, or 0.
	seenMs int64
}

// Intent returns the instance that a commit writes. It returns nil if l is nil or leaves the instance as it is.
func (l *Lock) Intent() *rkcyv1.Instance {
	if l == nil {
		return nil
	}
	return l.Change.GetAfter()
}

// Bytes returns the size that was last passed to Update or Restore.
func (l *Lock) Bytes() int { return l.bytes }

func (l *Lock) stateKey() string {
	return statelog.VisitKey(statelog.KindLock, l.Age.ID, l.Age.Attempt, l.Visit)
}

// Entry is the table's entry for one instance. It exists as long as the instance has lock holders,
// waiters or turns.
type Entry struct {
	key      string
	queue    Queue[*Waiter]
	restarts restartQueue
	pace     pace
	// waiterBytes is the size of the waiting visits.
	waiterBytes int64
	// resumed is Contention.Resumed.
	resumed uint64
	// movedMs and expiredMs are Contention.MovedMs and Contention.ExpiredMs.
	movedMs, expiredMs int64
}

// Key returns the key of the instance.
func (s *Entry) Key() string { return s.key }

// Ready reports whether a waiter can proceed.
func (s *Entry) Ready() bool { return s.queue.Ready() || s.restarts.ready(&s.queue) }

// Table is the lock table of one partition.
type Table struct {
	partition logrecord.TopicPartition
	log       *statelog.Log
	instances *cache.Table

	// entries maps instance keys to their entries.
	entries map[string]*Entry
	// locks lists the locks of each transaction, in the order in which they were acquired.
	locks map[txn.ID][]*Lock
	// fresh lists the locks that the batch being built has acquired.
	fresh []*Lock
	// withTurns lists the entries that have given turns which have not ended.
	withTurns []*Entry
	// waiterBytes is the size of all waiting visits.
	waiterBytes int64
	// expiryMs is a lower bound for the deadlines of the waiters, in Unix ms.
	expiryMs int64
}

// New returns an empty table.
func New(partition logrecord.TopicPartition, log *statelog.Log, instances *cache.Table) *Table {
	return &Table{
		partition: partition, log: log, instances: instances,
		entries: map[string]*Entry{}, locks: map[txn.ID][]*Lock{}, expiryMs: math.MaxInt64,
	}
}

// Holders returns the number of transactions that have locks.
func (t *Table) Holders() int { return len(t.locks) }

// Entries returns the number of instances that have holders or waiters.
func (t *Table) Entries() int { return len(t.entries) }

// Held reports whether any transaction has locked an instance.
func (t *Table) Held(key string) bool {
	s := t.entries[key]
	return s != nil && s.queue.Held()
}

// Of returns the locks of a transaction.
func (t *Table) Of(id txn.ID) []*Lock { return t.locks[id] }

// BytesOf returns the total size of the locks of a transaction.
func (t *Table) BytesOf(id txn.ID) int {
	if all := t.locks[id]; len(all) > 0 {
		return all[len(all)-1].total
	}
	return 0
}

// Find returns the lock of an attempt on an instance, or nil.
func (t *Table) Find(age txnstate.Age, key string) *Lock {
	if s := t.entries[key]; s == nil || !s.queue.holds(age) {
		return nil // avoids a search through thousands of locks of a large transaction
	}
	for _, l := range t.locks[age.ID] {
		if l.Key == key && l.Age == age {
			return l
		}
	}
	return nil
}

// Exclusive returns the exclusive lock on an instance, or nil.
func (t *Table) Exclusive(key string) *Lock {
	if s := t.entries[key]; s != nil {
		for _, h := range s.queue.holders {
			if h.Write {
				return t.Find(h.Age, key)
			}
		}
	}
	return nil
}

// Locks returns all locks, in any order.
func (t *Table) Locks() iter.Seq[*Lock] {
	return func(yield func(*Lock) bool) {
		for _, locks := range t.locks {
			for _, l := range locks {
				if !yield(l) {
					return
				}
			}
		}
	}
}

// Ask decides whether a visit may run, has to wait, or has to restart. It changes nothing.
func (t *Table) Ask(v *rkcyv1.Visit, key string, write bool) Decision {
	if s := t.entries[key]; s != nil {
		return s.queue.Ask(requestOf(v, write))
	}
	return Granted
}

func requestOf(v *rkcyv1.Visit, write bool) Request {
	return Request{
		Age: txnstate.AgeOf(v), Write: write, HoldsOther: len(v.GetParticipants()) > 0,
		// Only a transaction that has restarted, or was forwarded here, can have spent time elsewhere.
		Senior:     v.GetAttempt() > 1 || v.GetTarget() != nil,
		SingleRead: !write && txnstate.IsCommand(v),
	}
}

// IsFree reports whether no transaction holds, awaits or has reserved an instance, or has a turn at it.
func (t *Table) IsFree(key string) bool { return len(t.entries) == 0 || t.entries[key] == nil }

// Conflicts reports whether another transaction, or another attempt, holds a lock that conflicts with a visit.
func (t *Table) Conflicts(v *rkcyv1.Visit, key string, write bool) bool {
	s := t.entries[key]
	return s != nil && s.queue.conflicts(requestOf(v, write))
}

// Acquire locks an instance for the attempt of v, or upgrades its lock. visit is the number of the visit to that
// instance. change is nil if the visit has not changed it. The caller must then call Update.
func (t *Table) Acquire(v *rkcyv1.Visit, visit uint32, key string, write bool, change *rkcyv1.Change) *Lock {
	age := txnstate.AgeOf(v)
	l := t.Find(age, key)
	if l == nil {
		l = &Lock{Age: age, Visit: visit, Key: key, saga: !txnstate.IsIsolated(v.GetTxn()), fresh: true}
		t.add(l)
		t.fresh = append(t.fresh, l)
	}
	l.Write = l.Write || write
	if change != nil { // a later visit that only reads keeps the earlier intent
		l.Change = change
	}
	t.entry(key).queue.Grant(Request{Age: age, Write: l.Write})
	return l
}

// Update records that a lock has changed, and sets its size in bytes. It returns the number of
// additional bytes that the batch must reserve for the state record that SaveFresh will write.
func (t *Table) Update(l *Lock, bytes int) (reserve int) {
	growth := t.resize(l, bytes)
	if l.fresh { // it is written at the end of the batch, if it lasts that long
		return max(growth, 0)
	}
	t.save(l)
	return 0
}

// SaveFresh is called at the end of a batch. It writes the locks that the batch acquired and still
// holds to the state log.
func (t *Table) SaveFresh() {
	for _, l := range t.fresh {
		if l.fresh { // Release clears the flag
			l.fresh = false
			t.save(l)
		}
	}
	clear(t.fresh)
	t.fresh = t.fresh[:0]
}

// Restore adds a lock of a previous owner. sizeOf returns its size in bytes.
func (t *Table) Restore(r *rkcyv1.Lock, sizeOf func(key string, change *rkcyv1.Change) int) {
	id := txn.ID(r.GetTxnId())
	l := &Lock{
		Age: txnstate.Age{SubmitMs: r.GetSubmitTimeMs(), ID: id, Attempt: r.GetAttempt()}, Visit: r.GetVisit(), Key: r.GetKey(),
		Write: r.GetAccess() == rkcyv1.Access_ACCESS_WRITE, saga: r.GetSaga(),
	}
	if r.GetIntent() != nil || len(r.GetCalls()) > 0 { // otherwise the lock was taken for a read, or for a write that failed
		l.Change = &rkcyv1.Change{
			Key: l.Key, After: r.GetIntent(), TxnId: id[:], Attempt: l.Age.Attempt, Visit: l.Visit,
			EffectiveTimeMs: r.GetEffectiveTimeMs(), Before: r.Before, Events: r.GetEvents(), Origin: r.GetOrigin(), Calls: r.GetCalls(),
		}
	}
	t.add(l)
	t.resize(l, sizeOf(l.Key, l.Change))
	t.entry(l.Key).queue.Grant(Request{Age: l.Age, Write: l.Write})
	if l.Write { // a direct read must wait for it, as under the previous owner
		t.instances.AddIntent(l.Key, id)
	}
}

// Release releases the locks of one attempt of a transaction, calling resolve before it releases
// each lock. If resolve returns false, that lock and all later ones are kept, and Release returns
// false. The caller must wake the entries of the released locks.
func (t *Table) Release(id txn.ID, attempt uint32, resolve func(*Lock, *Entry) bool) (done bool) {
	done = true
	var kept []*Lock
	for _, l := range t.locks[id] {
		s := t.entries[l.Key]
		// A lock of another attempt awaits its own marker, and a reservation the end of its run.
		matches := l.Age.Attempt == attempt && l.reservation == notReserved
		if matches && done {
			done = resolve(l, s)
		}
		if !matches || !done {
			kept = append(kept, l)
			continue
		}
		held := false
		if s != nil {
			held = s.queue.Release(l.Age)
		}
		if !held {
			invariant.Fail(t.partition, "transaction %s has a lock on instance %q, but is not among its holders", id, l.Key)
		}
		if !l.fresh { // a fresh lock has neither a state record nor an intent in the view
			t.log.Set(l.stateKey(), nil)
			t.instances.RemoveIntent(l.Key, id)
		}
		l.fresh = false // so that SaveFresh skips it
	}
	// The remaining locks are added again, because the last one carries the total size.
	delete(t.locks, id)
	for _, l := range kept {
		t.add(l)
		l.total += l.bytes
	}
	return done
}

// Overdue counts the locks that have been held for at least the given duration, measured from the
// first call of Overdue that saw them. It also returns the overdue lock with the lowest transaction
// id.
func (t *Table) Overdue(nowMs int64, limit time.Duration) (first *Lock, count int) {
	for l := range t.Locks() {
		if l.reservation != notReserved { // it awaits no marker, and its run ends by the deadline
			continue
		}
		if l.seenMs == 0 {
			l.seenMs = nowMs
		}
		if nowMs-l.seenMs < quantity.CeilMs(limit) {
			continue
		}
		count++
		// The choice is fixed, so that the report does not change with the order of the map.
		if first == nil || slices.Compare(l.Age.ID[:], first.Age.ID[:]) < 0 {
			first = l
		}
	}
	return first, count
}

func (t *Table) add(l *Lock) {
	l.total = t.BytesOf(l.Age.ID)
	t.locks[l.Age.ID] = append(t.locks[l.Age.ID], l)
}

func (t *Table) resize(l *Lock, bytes int) (growth int) {
	growth, l.bytes = bytes-l.bytes, bytes
	all := t.locks[l.Age.ID]
	all[len(all)-1].total += growth
	return growth
}

func (t *Table) save(l *Lock) {
	if l.Write {
		t.instances.AddIntent(l.Key, l.Age.ID)
	}
	t.log.Set(l.stateKey(), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{
		TxnId: l.Age.ID[:], Attempt: l.Age.Attempt, Visit: l.Visit, Key: l.Key, Access: accessOf(l.Write), Intent: l.Intent(),
		SubmitTimeMs: l.Age.SubmitMs, EffectiveTimeMs: l.Change.GetEffectiveTimeMs(), Before: l.Change.GetBefore(),
		Events: l.Change.GetEvents(), Saga: l.saga, Origin: l.Change.GetOrigin(), Calls: l.Change.GetCalls(),
	}}})
}

func accessOf(write bool) rkcyv1.Access {
	if write {
		return rkcyv1.Access_ACCESS_WRITE
	}
	return rkcyv1.Access_ACCESS_READ
}

// entry returns the entry of an instance, which it creates if necessary.
func (t *Table) entry(key string) *Entry {
	s := t.entries[key]
	if s == nil {
		s = &Entry{key: key}
		t.entries[key] = s
		t.instances.Pin(key)
	}
	return s
}

// Contains reports whether an entry is still in use.
func (t *Table) Contains(s *Entry) bool { return t.entries[s.key] == s }

// Free removes an entry if it has no holders, waiters or turns.
func (t *Table) Free(s *Entry) {
	// A queued wakeup can refer to an entry that was freed, and whose instance has a new entry by now.
	if !s.queue.Empty() || !s.restarts.empty() || !t.Contains(s) {
		return
	}
	if s.waiterBytes != 0 {
		invariant.Fail(t.partition, "instance %q has no waiters, but its waiter size is still %d bytes", s.key, s.waiterBytes)
	}
	delete(t.entries, s.key)
	t.instances.Unpin(s.key)
}
