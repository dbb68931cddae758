package engine

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Engine is the state machine of one worker: the partitions that it owns, their cache, and the batch
// being built. It is used by one goroutine at a time. The package documentation describes the order of calls.
type Engine struct {
	cfg   Config
	parts map[record.TopicPartition]*partition
	order []*partition // the same, sorted: output must not depend on map order
	cache *cache.Cache
	stats Stats

	nowMs int64
	// out is what the batch being built has to send, and how much that is.
	out      Effects
	outBytes int
	room     []byte // for the values of its records; each byte is used once
	names    wire.Names
	noResult *rkcyv1.StepResult // stands for every step that has not run
	unused   []*message         // for decode
	local    []localVisit       // visits that stay with this worker
	woken    []wake             // instances whose hold was released
	wanted   []wake             // instances to load before the next batch
	// localBytes is the room that the batch reserves for the visits in local.
	localBytes int
	// deferredCalls are results of external calls that arrived in a full batch.
	deferredCalls []*CallResult
	// instances that timers wait for, likewise
	wantedByTimers []instanceRef
	ahead          []instanceRef // instances of visits that follow, likewise
	measured       measured
	current        *message   // that is worked on, or nil
	from           *partition // by whose log came what is worked on; nil: it waited here
	config         *concern.ConfigSet
	// attempt is the last one that began.
	attempt attempt
	// careful makes all partitions record their attempts. One with too many crashes suffices, because its
	// input can cause a local visit in any other.
	careful bool
	// holdCallsMs is until when new external calls wait for the call of a suspect, Unix ms.
	holdCallsMs int64
	// fenced is Input.Fenced.
	fenced map[uint64]bool
	// intake has the input that the batch being built has taken or left.
	intake intake
	// retired has the name of the Concern for each retired process topic.
	retired map[string]string
	// violation is the invariant that has failed, or nil.
	violation *invariant.Violation
	cause     cause // of what is worked on
	failed    map[instanceRef]error
	// renewMs is when rows that other programs have changed are read again.
	renewMs  int64
	outbound outbound
	// parents are the Concerns that others refer to.
	parents map[string]bool
	// cut is the last one that is known: what is decided now lies behind it.
	cut uint64
	// flights are batches in flight, oldest first; building numbers the batch
	// being built.
	flights  []flight
	building uint64
}

type localVisit struct {
	part  *partition
	visit *rkcyv1.Visit
	bytes int // its size, 0 if nobody has looked
	// reserved is its share of engine.localBytes.
	reserved int
	// from is the partition by whose log the transaction has come here.
	from *partition
}

type wake struct {
	part *partition
	slot *slot
}

type instanceRef struct {
	part *partition
	key  string
}

func (e *Engine) add(p *partition) {
	e.careful = e.careful || p.crashes >= carefulAfterCrashes
	e.parts[p.tp], p.state.batchBytes = p, &e.outBytes
	e.cache.Attach(p.instances)
	e.order = append(e.order, p)
	slices.SortFunc(e.order, func(a, b *partition) int {
		return cmp.Or(strings.Compare(a.tp.Topic, b.tp.Topic), cmp.Compare(a.tp.Partition, b.tp.Partition))
	})
}

func (e *Engine) drop(tp record.TopicPartition) {
	if p := e.parts[tp]; p != nil {
		e.cache.Detach(p.instances)
		delete(e.parts, tp)
		e.order = slices.DeleteFunc(e.order, func(o *partition) bool { return o == p })
		e.woken = slices.DeleteFunc(e.woken, func(w wake) bool { return w.part == p })
		e.wanted = slices.DeleteFunc(e.wanted, func(w wake) bool { return w.part == p })
		e.wantedByTimers = slices.DeleteFunc(e.wantedByTimers, func(r instanceRef) bool { return r.part == p })
	}
}

// message is a record of a process topic, decoded.
type message struct {
	part   *partition
	record record.Record
	visit  *rkcyv1.Visit
	txn    []byte // that of visit as it came; may be nil
	marker *rkcyv1.Marker
	// other is one of the records that are seldom: outcome, cancel, retry,
	// related.
	other *rkcyv1.ProcessRecord
	fault error
	// lookup is set if the idempotency key of visit was looked up in the database.
	lookup *KeyLookup
	// repeated is set if the partition has accepted the record before.
	repeated bool
	// declined is set if the record came directly and has to go through the log instead.
	declined   bool
	submission *Submission // of which it is the last; else nil
}

// decode reads a record. A record of a partition that is not owned any more
// gives nil.
func (e *Engine) decode(r record.Record) *message {
	p := e.parts[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}]
	if p == nil {
		return nil
	}
	var in *message
	if n := len(e.unused); n > 0 {
		in, e.unused = e.unused[n-1], e.unused[:n-1]
	} else {
		in = &message{}
	}
	in.part, in.record, in.repeated = p, r, p.inbound.isDuplicate(&r)
	if in.repeated {
		return in
	}
	pr, raw, err := wire.ProcessRecord(r.Value, &e.names)
	if err != nil {
		in.fault = fmt.Errorf("not a process record: %w", err)
		return in
	}
	switch k := pr.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Visit:
		in.visit, in.txn = k.Visit, raw
		if err := checkWire(k.Visit.GetTxn()); err != nil {
			in.fault = err
			if !begins(k.Visit) {
				in.visit = nil // what it has done is not understood here, so it is not ended
			}
			return in
		}
		if in.fault = protocol.CheckVisit(k.Visit); in.fault == nil {
			e.remapParticipants(k.Visit)
			in.fault = e.checkPlace(p, k.Visit)
		}
	case *rkcyv1.ProcessRecord_Marker:
		in.marker = k.Marker
		_, in.fault = protocol.IDFromBytes(k.Marker.GetTxnId())
	case *rkcyv1.ProcessRecord_Outcome:
		in.other = pr
	case *rkcyv1.ProcessRecord_Cancel:
		in.other = pr
		_, in.fault = protocol.IDFromBytes(k.Cancel.GetTxnId())
	case *rkcyv1.ProcessRecord_Retry:
		in.other = pr
		_, in.fault = protocol.IDFromBytes(k.Retry.GetTxnId())
	case *rkcyv1.ProcessRecord_Related:
		in.other = pr
		if c := k.Related.GetConcern(); c != p.concern.Name() {
			in.fault = fmt.Errorf("a relation to %s on a topic of %s", c, p.concern.Name())
		} else if err := txnplan.CheckKey(k.Related.GetParent()); err != nil {
			in.fault = err
		}
	case *rkcyv1.ProcessRecord_PositionRequest:
		in.other = pr
		_, in.fault = protocol.IDFromBytes(k.PositionRequest.GetId())
	default:
		in.fault = fmt.Errorf("a process record of a kind that is not known here")
	}
	if n, limit := len(r.Key)+len(r.Value), e.cfg.limits.message(); n > limit && in.fault == nil {
		in.fault = fmt.Errorf("the process record has %d bytes; at most %d are allowed", n, limit)
	}
	return in
}

// recycle takes back an input that nobody refers to any more.
func (e *Engine) recycle(in *message) {
	*in = message{}
	e.unused = append(e.unused, in)
}

// checkPlace returns an error if a visit has come to a partition that is not its
// instance's: an instance has one owner.
func (e *Engine) checkPlace(p *partition, v *rkcyv1.Visit) error {
	concern, key := protocol.Instance(v)
	if v.GetCheckIdempotency() {
		concern, key = e.cfg.Router.IdempotencyCoordinator(), protocol.CoordinatorKey(v.GetTxn().GetIdempotency().GetKey())
	}
	if concern != p.concern.Name() {
		return fmt.Errorf("a visit to %s %q on a topic of %s", concern, key, p.concern.Name())
	}
	topic, partition, err := e.cfg.Router.Route(concern, key)
	if err == nil && topic == p.tp.Topic && partition != p.tp.Partition {
		return fmt.Errorf("a visit to %s %q, which is at home in partition %d, has come to partition %d", concern, key, partition, p.tp.Partition)
	}
	return nil
}

// missing returns the instance that an input needs and the cache does not
// have.
func (e *Engine) missing(in *message) (key string, ok bool) {
	switch {
	case in.fault != nil || in.repeated || in.part.concern.Retired != nil:
		return "", false
	case in.other.GetRelated() != nil:
		key = in.other.GetRelated().GetParent()
	case in.visit == nil || in.visit.GetCheckIdempotency():
		return "", false
	default:
		e.lookAhead(in.visit)
		_, key = protocol.Instance(in.visit)
		e.isCached(in.part, in.visit, protocol.PlanIndex(in.visit))
	}
	found := in.part.instances.Get(key) != nil
	e.stats.looked(found)
	return key, !found
}

// wants returns the instances that parked visits wait for, and that have to be
// loaded before the next batch.
func (e *Engine) wants() []instanceRef {
	var refs []instanceRef
	for _, w := range e.wanted {
		if w.part.instances.Peek(w.slot.key) == nil {
			refs = append(refs, instanceRef{w.part, w.slot.key})
		}
	}
	e.woken, e.wanted = append(e.woken, e.wanted...), nil
	refs, e.wantedByTimers = append(refs, e.wantedByTimers...), nil
	refs, e.ahead = append(refs, e.ahead...), nil
	refs = append(append(refs, e.outdated()...), e.deferredLoads()...)
	return append(refs, e.undeliveredParents()...)
}

// loaded caches an instance that was read from the database. nil means that it does not exist.
func (e *Engine) loaded(p *partition, key string, instance *rkcyv1.Instance) {
	e.stats.Cache.Loads++
	if instance == nil {
		instance = &rkcyv1.Instance{}
	}
	if p.instances.Peek(key) == nil {
		e.know(p, key, instance)
	} else if p.instances.IsStale(key) {
		p.instances.Refresh(key, p.complete(key, instance), p.concern.Commands.adopt)
	}
}

// know takes in the committed state of an instance that was not in memory.
func (e *Engine) know(p *partition, key string, instance *rkcyv1.Instance) {
	p.instances.Load(key, p.complete(key, instance))
}

// unavailable notes, for this batch, that an instance could not be read.
func (e *Engine) unavailable(p *partition, key string, err error) {
	e.failed[instanceRef{p, key}] = err
	if p.instances.IsStale(key) {
		e.renewMs = e.nowMs + renewInterval.Milliseconds()
	}
}

func (e *Engine) begin(now time.Time, config *concern.ConfigSet) {
	e.nowMs, e.config, e.cause = now.UnixMilli(), config, noCause()
	e.redeliver()
	e.drain()
	e.resumeDeferred()
}

// process works on one input and on all that follows from it here.
func (e *Engine) process(in *message) {
	p := in.part
	if !isDirect(&in.record) {
		if in.record.Offset < p.next {
			return // fetched before the partition was restored
		}
		p.next, p.at = in.record.Next(), in.record.Offset
	}
	switch {
	case p.concern.Retired != nil:
		p.touched = true
		e.passOn(p, in.record)
		return
	case !e.accept(in):
		return
	}
	p.touched = true
	e.cause, e.from, e.current = causeOf(in), p, in
	if !e.cfg.cutsOff {
		e.cutAt(max(in.visit.GetReadEpoch(), in.marker.GetReadEpoch()))
	}
	wait := e.mustPause() || len(p.deferred) > 0
	switch {
	case isDirect(&in.record) && (wait || e.overtakes(in) && !e.cfg.overtakingOff):
		e.hop(in)
	case wait && in.fault == nil, !e.apply(in):
		e.deferInput(in)
	}
	e.drain()
	e.current = nil
}

// apply works on an accepted input. It returns false if the batch has filled up first. Then
// it must be called again for the rest.
func (e *Engine) apply(in *message) (done bool) {
	p := in.part
	switch {
	case in.fault != nil:
		e.quarantine(in, in.fault.Error())
		if in.visit != nil {
			e.reject(p, in.visit, in.fault)
		}
	case in.marker != nil:
		e.stats.Markers++
		return e.settleAt(p, in.marker)
	case in.other.GetOutcome() != nil:
		return e.outcome(p, in.other.GetOutcome())
	case in.other != nil:
		e.processOther(p, in.other)
	default:
		if err := e.errFenced(in.visit); err != nil {
			e.refuse(p, in.visit, err)
		} else {
			e.arrive(p, in.visit)
		}
	}
	return true
}

func (e *Engine) processOther(p *partition, r *rkcyv1.ProcessRecord) {
	switch k := r.GetKind().(type) {
	case *rkcyv1.ProcessRecord_Cancel:
		e.cancel(p, k.Cancel)
	case *rkcyv1.ProcessRecord_Retry:
		e.retry(p, k.Retry)
	case *rkcyv1.ProcessRecord_Related:
		e.related(p, k.Related)
	case *rkcyv1.ProcessRecord_PositionRequest:
		e.position(p, k.PositionRequest)
	}
}

// expire ends what is parked and past its deadline, and resumes what waited for
// its time.
func (e *Engine) expire() {
	e.careful = e.careful && slices.ContainsFunc(e.order, func(p *partition) bool { return p.crashes >= carefulAfterCrashes })
	e.cause, e.from = noCause(), nil
	for _, p := range e.order {
		e.fire(p)
		if p.crashes > 0 || len(p.suspects) > 0 {
			e.reviewSuspects(p)
		}
		e.forgetCancels(p)
		if p.expiry < e.nowMs && !e.isFull() {
			e.expireWaiters(p)
		}
	}
	e.drain()
}

// expireWaiters ends waiters whose deadline has passed, until the batch is full.
func (e *Engine) expireWaiters(p *partition) {
	p.expiry = never
	var late []*parked
	for _, s := range p.slots {
		s.queue.Each(func(w protocol.Waiting[*parked]) {
			if deadline := deadlineOf(w.Value.visit); deadline < e.nowMs {
				late = append(late, w.Value)
			} else {
				p.expiry = min(p.expiry, deadline)
			}
		})
	}
	slices.SortFunc(late, func(a, b *parked) int { return cmp.Compare(a.sequence, b.sequence) })
	ended, slots := map[*parked]bool{}, map[*slot]bool{}
	for _, w := range late {
		if e.mustPause() {
			p.expiry = e.nowMs - 1
			break
		}
		ended[w], slots[p.slots[w.key]] = true, true
		p.unpark(w)
		if w.fault != nil {
			e.reject(p, w.visit, w.fault)
		} else {
			e.refuseForNow(p, w.visit, errDeadline(w.visit))
		}
		e.stats.Expired++
		e.woken = append(e.woken, wake{p, p.slots[w.key]})
	}
	for s := range slots {
		s.queue.Remove(func(w protocol.Waiting[*parked]) bool { return ended[w.Value] })
	}
}

// deadlineOf returns when a visit must not run any more, Unix ms. An undo has no
// deadline.
func deadlineOf(v *rkcyv1.Visit) int64 {
	if protocol.Undoing(v) {
		return never
	}
	return v.GetTxn().GetDeadlineMs()
}

func errDeadline(v *rkcyv1.Visit) *txn.Error {
	return txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before step %d of %d could run; %s",
		v.GetTxn().GetVisits()[protocol.PlanIndex(v)].GetSteps()[0]+1, len(v.GetTxn().GetSteps()), whatIsLeft(v))
}

// drain runs local visits and woken queues until there is nothing left to do, or the batch is
// full: then visits go through the log, and queues wait for the next batch.
func (e *Engine) drain() {
	for {
		switch {
		case len(e.woken) > 0 && !e.isFull():
			w := shift(&e.woken)
			e.from = nil
			e.wake(w.part, w.slot)
		case len(e.local) > 0:
			l := shift(&e.local)
			l.part.touched = true
			e.cause = noCause()
			if e.localBytes -= l.reserved; e.mustPause() {
				_, key := protocol.Instance(l.visit)
				e.send(l.part.tp.Topic, l.part.tp.Partition, key, l.visit)
				continue
			}
			e.measured, e.from = measured{l.visit, l.bytes}, l.from
			e.arrive(l.part, l.visit)
		default:
			return
		}
	}
}

// shift removes the first element of a queue, and returns it. The place of the last one is used again.
func shift[T any](queue *[]T) (first T) {
	q := *queue
	if first, q[0] = q[0], first; len(q) == 1 {
		*queue = q[:0]
	} else {
		*queue = q[1:]
	}
	return first
}

// advance records that the database has the changes of a partition up to a sequence number.
func (e *Engine) advance(tp record.TopicPartition, applied uint64) {
	if p := e.parts[tp]; p != nil {
		p.instances.Advance(applied)
	}
}

// store makes instance the committed state and emits its change, which was decided behind a cut.
func (e *Engine) store(p *partition, instance *rkcyv1.Instance, change *rkcyv1.Change, cut uint64) {
	change.ReadEpoch = cut
	p.written(change.GetKey())
	p.changes++
	p.instances.Write(change.GetKey(), instance, p.changes, e.building)
	p.touched = true
	e.stats.Changes++
	key := e.use(append(e.spare(), change.GetKey()...), nil)
	r := e.record(p.concern.Topics.Storage, p.tp.Partition, key, e.use(wire.AppendChange(e.spare(), change)))
	r.Sequence = p.changes
	e.out.Changes = append(e.out.Changes, r)
}
