package engine

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// Room returns how many more input records the batch being built accepts. It is 0 if the batch is full.
func (e *Engine) Room() int {
	if e.intake.bytes >= maxInputBytes || e.isFull() || e.violation != nil {
		return 0
	}
	return max(e.cfg.BatchRecords-e.intake.records, 0)
}

// Pending reports whether a full batch has left work. Once there is room, the caller should Step
// without waiting for input.
func (e *Engine) Pending() bool { return e.Backlogged() || e.hasDeferred() }

// Backlogged reports whether input records wait for room in a batch. The caller should not fetch more.
func (e *Engine) Backlogged() bool { return len(e.intake.queue) > 0 }

// Dirty reports whether the batch being built has consumed input or changed a partition.
func (e *Engine) Dirty() bool { return e.intake.records > 0 || e.isTouched() }

// NextDue returns the earliest time at which a Step and a Tick without input resume a transaction.
// It ignores the deadlines of waiters. ok is false if no transaction waits for a time or a load.
func (e *Engine) NextDue() (at time.Time, ok bool) {
	due := int64(never)
	if len(e.wanted)+len(e.wantedByTimers) > 0 {
		due = e.nowMs
	}
	for _, p := range e.order {
		if len(p.timers.due) > 0 {
			due = min(due, p.timers.due[0].dueMs)
		}
	}
	return time.UnixMilli(due), due != never
}

// View returns the committed view of a partition, or nil if the engine does not own the partition.
func (e *Engine) View(tp record.TopicPartition) *cache.View {
	if p := e.parts[tp]; p != nil {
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
}

// Status returns the current status.
func (e *Engine) Status() Status {
	s := Status{Stats: e.stats, Partitions: len(e.order), CacheBytes: e.cache.Bytes(), PinnedBytes: e.cache.PinnedBytes()}
	s.Stats.Cache.Evictions = e.cache.Evictions()
	for _, p := range e.order {
		s.Instances += p.instances.Len()
	}
	return s
}

// Waiting describes the unfinished transactions in a set of partitions.
type Waiting struct {
	Locks int
	// Waiters is the number of visits that wait for a lock, and WaiterBytes their size.
	Waiters     int
	WaiterBytes int64
	// Stuck is the number of sagas that wait for an operator.
	Stuck int
	// Calls is the number of visits that wait for an external call.
	Calls int
	// OldestMs is the submit time of the oldest lock or waiter in Unix ms, or 0 if there is none.
	OldestMs int64
}

// Add returns the sum of two Waitings.
func (w Waiting) Add(o Waiting) Waiting {
	w.Locks, w.Waiters, w.WaiterBytes, w.Stuck = w.Locks+o.Locks, w.Waiters+o.Waiters, w.WaiterBytes+o.WaiterBytes, w.Stuck+o.Stuck
	w.Calls += o.Calls
	w.older(o.OldestMs)
	return w
}

func (w *Waiting) older(ms int64) {
	if ms > 0 && (w.OldestMs == 0 || ms < w.OldestMs) {
		w.OldestMs = ms
	}
}

// Waiting counts the unfinished transactions. It takes time in proportion to their number.
func (e *Engine) Waiting() (out Waiting) {
	for _, p := range e.order {
		for _, holds := range p.holds {
			out.Locks += len(holds)
			for _, h := range holds {
				out.older(h.age.SubmitMs)
			}
		}
		for _, s := range p.slots {
			s.queue.Each(func(w protocol.Waiting[*parked]) {
				out.Waiters++
				out.older(w.Value.visit.GetTxn().GetSubmitTimeMs())
			})
		}
		for _, w := range p.timers.byKey {
			if w.stuck {
				out.Stuck++
			}
			if w.calling != nil {
				out.Calls++
			}
		}
		out.WaiterBytes += p.parkedBytes
	}
	return out
}
