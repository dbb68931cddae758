package engine

import (
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Room returns how many more input records the batch being built accepts. It is 0 if the batch is full.
func (e *Engine) Room() int {
	if e.dispatcher.bytes >= maxInputBytes || e.out.isFull() || e.violation != nil {
		return 0
	}
	return max(e.env.cfg.BatchRecords-e.dispatcher.records, 0)
}

// Pending reports whether work was postponed because a batch was full, or a relayed record was early. If so, the
// caller should call Step as soon as the batch has room, without waiting for input.
func (e *Engine) Pending() bool {
	return e.Backlogged() || e.dispatcher.canAdmitRelayed() ||
		len(e.executor.wakeups)+len(e.executor.loads.ready)+len(e.executor.results) > 0 ||
		slices.ContainsFunc(e.env.sorted, func(p *partition) bool { return len(p.deferred) > 0 })
}

// Backlogged reports whether input records wait for room in a batch. The caller should not fetch more.
func (e *Engine) Backlogged() bool { return len(e.dispatcher.queue) > 0 }

// Dirty reports whether the batch being built has consumed input or changed a partition.
func (e *Engine) Dirty() bool {
	return e.dispatcher.records > 0 || slices.ContainsFunc(e.env.sorted, (*partition).isTouched)
}

// Scheduled returns, in any order, the suspended visits that have a due time. The caller must not modify them, or
// use them after the next call of Step.
func (e *Engine) Scheduled() (visits []*rkcyv1.Visit) {
	for _, p := range e.env.sorted {
		for t := range p.timers.All() {
			if !t.Stuck {
				visits = append(visits, t.Visit)
			}
		}
	}
	return visits
}

// EachTimer calls fn with every timer but those of scheduled calls that have not started. fn must not modify it.
func (e *Engine) EachTimer(fn func(*timers.Timer)) {
	for _, p := range e.env.sorted {
		for t := range p.timers.All() {
			fn(t)
		}
	}
}

// NextDue returns the earliest time at which calling Step and Tick would resume a transaction, even
// without input. It ignores the deadlines of waiters. ok is false if no transaction is waiting for
// a timer.
func (e *Engine) NextDue() (at time.Time, ok bool) {
	due := int64(never)
	for _, p := range e.env.sorted {
		if p.timers.Next() != nil {
			due = min(due, p.timers.Next().DueMs)
		}
	}
	return time.UnixMilli(due), due != never
}

// View returns the committed view of a partition, or nil if the engine does not own the partition.
func (e *Engine) View(tp logrecord.TopicPartition) *cache.View {
	if p := e.env.partitions[tp]; p != nil {
		return p.instances.View()
	}
	return nil
}

// Status is a summary of an engine that is cheap to compute.
type Status struct {
	Stats      Stats
	Partitions int
	// Instances is the number of instances in memory, and CacheBytes their size.
	Instances  int
	CacheBytes int64
	// PinnedBytes is the part of CacheBytes that cannot be evicted.
	PinnedBytes int64
	Timers      TimerStatus
}

// TimerStatus describes the timers of a set of partitions.
type TimerStatus struct {
	// Calls is the number of scheduled calls in memory, and CallBytes their size.
	Calls     int
	CallBytes int64
	// Bytes is the size of the other timers.
	Bytes int64
	// NextCallMs is the due time, in Unix ms, of the scheduled call that a partition must load or start next. It is 0 if
	// there is none, or if other timers come first and no call is stored in the database.
	NextCallMs int64
}

// Add returns the sum of two TimerStatuses.
func (s TimerStatus) Add(o TimerStatus) TimerStatus {
	return TimerStatus{s.Calls + o.Calls, s.CallBytes + o.CallBytes, s.Bytes + o.Bytes, earlier(s.NextCallMs, o.NextCallMs)}
}

// earlier returns the earlier of two times, of which 0 stands for none.
func earlier(a, b int64) int64 {
	if a == 0 || b == 0 {
		return max(a, b)
	}
	return min(a, b)
}

// Status returns the current status.
func (e *Engine) Status() Status {
	s := Status{Stats: e.env.stats, Partitions: len(e.env.sorted), CacheBytes: e.env.cache.Bytes(), PinnedBytes: e.env.cache.PinnedBytes()}
	s.Stats.Cache.Evictions = e.env.cache.Evictions()
	for _, p := range e.env.sorted {
		s.Instances += p.instances.Len()
		own := TimerStatus{Calls: p.timers.Calls(), CallBytes: p.timers.CallBytes(), Bytes: p.timerBytes()}
		if p.hasStoredCalls() { // the cursor is a lower bound for the calls that are only in the database
			own.NextCallMs = p.timers.Cursor().DueMs
		}
		if t := p.timers.Next(); t != nil && t.IsHolder() && !t.Started() { // a holder that has started is never due again
			own.NextCallMs = earlier(own.NextCallMs, t.DueMs)
		}
		s.Timers = s.Timers.Add(own)
	}
	return s
}

// Waiting describes the unfinished transactions in a set of partitions.
type Waiting struct {
	Locks int
	// Waiters is the number of visits that wait for a lock or a load, and WaiterBytes their size.
	Waiters     int
	WaiterBytes int64
	// Stuck is the number of sagas that wait for an operator.
	Stuck int
	// StuckCause says why one of them is stuck.
	StuckCause string
	// OverdueUndos is the number of compensations that have been calling a service for longer than txnlimit.DefaultWithin.
	// They never give up, so their sagas would otherwise keep their effects unnoticed.
	OverdueUndos int
	// Calls is the number of visits that wait for an external call.
	Calls int
	// OldestMs is the submit time of the oldest lock or waiter in Unix ms, or 0 if there is none.
	OldestMs int64
	Oldest   Open
}

// Open identifies a lock or a waiter.
type Open struct {
	ID        txn.ID
	IsLock    bool
	Concern   string
	Partition int32
	// Key is empty if the transaction waits for a load.
	Key string
}

// Add returns the sum of two Waitings.
func (w Waiting) Add(o Waiting) Waiting {
	w.Locks, w.Waiters, w.WaiterBytes, w.Stuck = w.Locks+o.Locks, w.Waiters+o.Waiters, w.WaiterBytes+o.WaiterBytes, w.Stuck+o.Stuck
	w.Calls += o.Calls
	w.OverdueUndos += o.OverdueUndos
	w.StuckCause = max(w.StuckCause, o.StuckCause)
	w.older(o.OldestMs, o.Oldest)
	return w
}

func (w *Waiting) older(ms int64, o Open) {
	if ms > 0 && (w.OldestMs == 0 || ms < w.OldestMs) {
		w.OldestMs, w.Oldest = ms, o
	}
}

// Waiting counts the unfinished transactions. It takes time in proportion to their number.
func (e *Engine) Waiting() (out Waiting) {
	for _, p := range e.env.sorted {
		open := func(id txn.ID, key string, isLock bool) Open {
			return Open{id, isLock, p.concern.Name(), p.tp.Partition, key}
		}
		for l := range p.locks.Locks() {
			out.Locks++
			out.older(l.Age.SubmitMs, open(l.Age.ID, l.Key, true))
		}
		for w := range p.locks.Waiters() {
			out.Waiters++
			out.older(w.Visit.GetTxn().GetSubmitTimeMs(), open(txn.ID(w.Visit.GetTxn().GetId()), w.Key, false))
		}
		for w := range p.loads.waiters {
			out.Waiters++
			out.older(w.visit.GetTxn().GetSubmitTimeMs(), open(txn.ID(w.visit.GetTxn().GetId()), "", false))
		}
		for t := range p.timers.All() {
			if t.Stuck {
				out.Stuck++
				cause, _ := e.env.cfg.Sequencer.Trouble(t.Visit)
				out.StuckCause = max(out.StuckCause, cause) // the timers come in any order
			}
			if t.Call != nil {
				out.Calls++
				_, undoing := e.env.cfg.Sequencer.Trouble(t.Visit)
				if undoing && e.env.nowMs-t.Call.GetSinceMs() > quantity.CeilMs(txnlimit.DefaultWithin) {
					out.OverdueUndos++
				}
			}
		}
		out.WaiterBytes += p.locks.WaiterBytes() + p.loads.bytes
	}
	return out
}
