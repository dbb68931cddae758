package engine

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// executor moves transactions through the partitions of the engine. A visit passes through
//
//	arrive → admit → visit → forward (to the next visit) or resolve (the transaction ends)
//
// and can wait for a timer in arrive, or for a lock in admit. Work that follows from a visit is queued,
// and runs in drain, so the call stack does not grow with the length of a transaction.
type executor struct {
	env     *environment
	out     *output
	loader  *loader
	keys    *keyCoordinator
	parents *parentUpdater
	crashes *crashTracker
	runner  *runner
	calls   *caller

	// local is the queue of visits that were forwarded in memory, bypassing the log.
	local []localVisit
	// wakeups lists the lock slots whose waiters may be able to proceed.
	wakeups []wakeup
	// unloaded lists the slots whose waiters can proceed as soon as the instance is loaded.
	unloaded []wakeup
	// via is the partition from whose log the current transaction was just read. All updates that children
	// sent to that partition's parent instances earlier in the log have then been applied, so canStayLocal can
	// let a visit to such a parent bypass the log. via is nil if there is no such guarantee, for example
	// because the transaction has been suspended since it was read.
	via *partition
	// sized caches the size of the last visit that was measured.
	sized sizedVisit
	// noResult is the shared result of all steps that have not run.
	noResult *rkcyv1.StepResult
}

type localVisit struct {
	part  *partition
	visit *rkcyv1.Visit
	// bytes is the size of the visit, or 0 if it is unknown.
	bytes int
	// reserved is the number of bytes that this visit has added to output.reserved.
	reserved int
	// via is the value of executor.via while the visit runs.
	via *partition
}

type wakeup struct {
	part *partition
	slot *locktable.Slot
}

// forward passes a visit from p to the partition of its instance, in memory if possible and otherwise
// through the log.
func (x *executor) forward(p *partition, v *rkcyv1.Visit) {
	concern, key := protocol.Instance(v)
	topic, partition, err := x.env.cfg.Router.Route(concern, key)
	if err != nil {
		x.rejectUnroutable(p, v, txn.AsError(err).With(errdetail.Concern, concern))
		return
	}
	to := x.env.partition(topic, partition)
	if to == nil || !x.canStayLocal(to, v, concern, key) {
		x.out.saveProgress(p, v)
		x.out.sendVisit(topic, partition, key, v)
		return
	}
	x.env.stats.LocalVisits++
	next := localVisit{part: to, visit: v, bytes: x.sized.bytesOf(v), via: x.via}
	if len(x.local) > 0 { // reserve room in the batch; sizeLimits already allows for the first local visit
		if next.reserved = next.bytes; next.reserved == 0 {
			next.reserved = proto.Size(v)
		}
		if hasEffects(v) { // saveProgress may write a second copy of the visit, in a Pending record
			next.reserved *= 2
		}
		x.out.reserved += next.reserved
	}
	x.local = append(x.local, next)
}

// canStayLocal reports whether a visit to one of the engine's partitions can bypass the log.
//
// A visit to a parent normally cannot, because it must not overtake updates from the children that
// are still in the log. The exception is a large transaction that was just read from the same
// partition's log: all earlier updates have then been applied.
func (x *executor) canStayLocal(p *partition, v *rkcyv1.Visit, concern, key string) bool {
	return p.ensureCached(v, protocol.PlanIndex(v)) &&
		(!x.env.parentNames[concern] || x.via == p && txnplan.IsLarge(v.GetTxn())) &&
		!x.out.isFull() && !p.mayReadStale(v, key)
}

// mayReadStale reports whether v is a saga's read of a locked instance. Such a read does not wait
// for the lock, so it must go through the log, after the lock's marker. Otherwise it could miss a
// commit whose response the client has already received.
func (p *partition) mayReadStale(v *rkcyv1.Visit, key string) bool {
	if !p.locks.Held(key) {
		return false
	}
	write, err := p.concern.Commands.writes(v)
	return err == nil && !write && txnplan.IsSaga(v.GetTxn())
}

// drain wakes waiters and runs local visits until none are left. Once the batch is full, the visits go
// through the log, and the waiters stay until the next batch.
func (x *executor) drain() {
	for {
		switch {
		case len(x.wakeups) > 0 && !x.out.isFull():
			w := shift(&x.wakeups)
			x.via = nil
			x.wake(w.part, w.slot)
		case len(x.local) > 0:
			l := shift(&x.local)
			l.part.touched = true
			x.out.origin = origin.Origin{}
			if x.out.reserved -= l.reserved; x.out.mustPause() {
				_, key := protocol.Instance(l.visit)
				x.out.saveProgress(l.part, l.visit)
				x.out.sendVisit(l.part.tp.Topic, l.part.tp.Partition, key, l.visit)
				continue
			}
			x.sized, x.via = sizedVisit{l.visit, l.bytes}, l.via
			x.arrive(l.part, l.visit)
		default:
			return
		}
	}
}

// assertDrained asserts that the batch can end. A local visit is in no record, so a crash would lose it.
func (x *executor) assertDrained() {
	if len(x.local) > 0 {
		l := x.local[0]
		invariant.Fail(l.part.tp, "the batch ends before a visit of transaction %s has run", txn.ID(l.visit.GetTxn().GetId()))
	}
}

func (x *executor) scheduleWake(p *partition, s *locktable.Slot) {
	x.wakeups = append(x.wakeups, wakeup{p, s})
}

// wakeAfterLoad returns the instances that waiters need, and schedules those waiters for the next drain.
func (x *executor) wakeAfterLoad() (refs []instanceRef) {
	for _, w := range x.unloaded {
		if key := w.slot.Key(); w.part.instances.Peek(key) == nil {
			refs = append(refs, instanceRef{w.part, key})
		}
	}
	x.wakeups, x.unloaded = append(x.wakeups, x.unloaded...), nil
	return refs
}

func (x *executor) drop(p *partition) {
	of := func(w wakeup) bool { return w.part == p }
	x.wakeups, x.unloaded = slices.DeleteFunc(x.wakeups, of), slices.DeleteFunc(x.unloaded, of)
}
