package engine

import (
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// arrive handles a visit that came through the log or from this worker.
func (e *Engine) arrive(p *partition, v *rkcyv1.Visit) {
	if v.GetCheckIdempotency() {
		e.claim(p, v)
		return
	}
	id := txn.ID(v.GetTxn().GetId())
	// An attempt ends before the next one starts, but its abort marker may
	// still be on its way here when a visit that did not hop overtakes it.
	for _, h := range p.holds[id] {
		if h.attempt < v.GetAttempt() {
			e.settleAt(p, &rkcyv1.Marker{TxnId: v.GetTxn().GetId(), Attempt: h.attempt})
			break
		}
	}
	if before := v.GetTxn().GetNotBeforeMs(); isDelayed(v) && v.GetVisit() == 0 && (before > e.nowMs || p.isBehind()) {
		switch {
		case e.isCancelled(p, v): // forgotten until its time has come
			e.refuse(p, v, errCancelled(v))
		case p.timers.bytes > e.cfg.parkedBytes && v.GetAttempt() == 1:
			e.stats.Shed++
			err := txn.Errorf(errcode.ResourceExhausted,
				"more than %d MiB of transactions wait for their time here, the limit; try again later", e.cfg.parkedBytes>>20)
			if before > e.nowMs {
				e.refuse(p, v, err)
			} else { // it waits only because of an outage
				e.refuseForNow(p, v, err)
			}
		default:
			e.wait(p, v, max(before, v.GetTxn().GetSubmitTimeMs()), false)
		}
		return
	}
	e.admit(p, v)
}

// admit lets a visit go on that has arrived, or whose time has come: it runs,
// parks, dies or is refused.
func (e *Engine) admit(p *partition, v *rkcyv1.Visit) {
	if v.GetVisit() == 0 && (isDelayed(v) || isAccepted(v) && deadlineOf(v) < e.nowMs) {
		v = startingAt(v, e.nowMs)
	}
	write, err := e.writes(p, v)
	_, key := protocol.Instance(v)
	saga := txnplan.IsSaga(v.GetTxn())
	starts := len(v.GetParticipants()) == 0 && (!saga || v.GetVisit() == 0)
	switch {
	case err != nil:
		e.refuse(p, v, txn.AsError(err))
		return
	case e.isCancelled(p, v):
		e.refuse(p, v, errCancelled(v))
		return
	case deadlineOf(v) < e.nowMs:
		e.refuseForNow(p, v, errDeadline(v))
		return
	case write && starts && e.cache.PinnedBytes() > e.cfg.UnflushedBytes:
		e.stats.Shed++
		e.refuseForNow(p, v, txn.Errorf(errcode.ResourceExhausted,
			"more than %d MiB of changes wait for the database, the limit of this processor; try again later", e.cfg.UnflushedBytes>>20))
		return
	case saga && !write && p.outside(v) != nil:
		e.callOut(p, v)
		return
	case saga && !write:
		// It sees the committed value and never waits.
		e.visit(p, v, key)
		return
	}
	request := requestOf(v, write)
	decision := protocol.Granted
	if s := p.slots[key]; s != nil && !e.cfg.holdsOff {
		decision = s.queue.Ask(request)
	}
	switch decision {
	case protocol.Granted:
		e.visit(p, v, key)
	case protocol.Wait:
		if starts && p.parkedBytes > e.cfg.parkedBytes {
			e.stats.Shed++
			e.refuseForNow(p, v, txn.Errorf(errcode.ResourceExhausted,
				"more than %d MiB of transactions wait for instances that others hold, the limit here; try again later", e.cfg.parkedBytes>>20))
			return
		}
		if most := e.cfg.parkedBytes / 4; starts && p.slots[key].bytes > most { // the rest is for other instances
			e.stats.Shed++
			e.refuseForNow(p, v, txn.Errorf(errcode.ResourceExhausted,
				"more than %d MiB of transactions wait for %s %q, the limit for one instance; try again later", most>>20, p.concern.Name(), key))
			return
		}
		e.stats.LockWaits++
		e.park(p, key, request, &parked{visit: v, key: key, write: write})
	case protocol.Dead:
		e.stats.Restarts++
		t := protocol.Die(v)
		e.settle(v, t)
		request.Ghost, request.HoldsOther = true, false
		e.park(p, key, request, &parked{visit: t.Restart, key: key, write: write, restart: true})
		// What it held here may have been all that it waited for.
		e.woken = append(e.woken, wake{p, p.slots[key]})
	}
}

// writes reports whether a visit may change its instance.
func (e *Engine) writes(p *partition, v *rkcyv1.Visit) (bool, error) {
	write := false
	for _, i := range protocol.StepsOf(v) {
		s := protocol.StepAt(v, i)
		c := p.concern.Commands.byName[s.GetCommand()]
		if c == nil {
			return false, stepError(p.concern.Commands.unknown(s.GetCommand()), s)
		}
		write = write || !c.readOnly
	}
	return write, nil
}

// requestOf returns what a visit asks the queue of its instance for.
func requestOf(v *rkcyv1.Visit, write bool) protocol.Request {
	return protocol.Request{
		Age: protocol.AgeOf(v.GetTxn()), Write: write, HoldsOther: len(v.GetParticipants()) > 0, Passing: !write && len(v.GetTxn().GetVisits()) == 1,
	}
}

// slot returns the slot of an instance, made and pinned if need be.
func (e *Engine) slot(p *partition, key string) *slot {
	s := p.slots[key]
	if s == nil {
		s = &slot{key: key}
		p.slots[key] = s
		p.instances.Pin(key)
	}
	return s
}

func (e *Engine) free(p *partition, s *slot) {
	if !s.queue.Empty() || p.slots[s.key] != s {
		return
	}
	delete(p.slots, s.key)
	p.instances.Unpin(s.key)
}

func (e *Engine) park(p *partition, key string, r protocol.Request, w *parked) {
	p.sequence++
	w.sequence, w.cause = p.sequence, e.cause.again()
	p.park(e.slot(p, key), r, w)
	access := rkcyv1.Access_ACCESS_READ
	if w.write {
		access = rkcyv1.Access_ACCESS_WRITE
	}
	p.state.set(w.stateKey(), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
		Sequence: w.sequence, Visit: w.visit, Key: key, Access: access, Placeholder: w.restart,
	}}})
}

// wake lets the parked requests of an instance go on whose turn has come.
func (e *Engine) wake(p *partition, s *slot) {
	for p.slots[s.key] == s {
		if e.mustPause() {
			e.woken = append(e.woken, wake{p, s})
			return
		}
		if s.queue.Ready() && p.instances.Peek(s.key) == nil && e.failed[instanceRef{p, s.key}] == nil {
			// Right after a restore the instance may not be at hand. It is
			// loaded before the next batch, which calls wake again.
			e.wanted = append(e.wanted, wake{p, s})
			return
		}
		w, ok := s.queue.Next()
		if !ok {
			break
		}
		p.unpark(w.Value)
		v := w.Value.visit
		e.cause = w.Value.cause
		e.about(v)
		switch {
		case w.Value.fault != nil:
			e.reject(p, v, w.Value.fault)
		case w.Value.restart:
			e.forward(v)
		case deadlineOf(v) < e.nowMs:
			e.refuseForNow(p, v, errDeadline(v))
		default:
			e.visit(p, v, s.key)
		}
	}
	e.free(p, s)
}

// visit runs the steps of a visit that nothing stands in the way of.
func (e *Engine) visit(p *partition, v *rkcyv1.Visit, key string) {
	e.about(v)
	id := txn.ID(v.GetTxn().GetId())
	en := p.instances.Get(key)
	own := p.holdOf(id, key)
	base := (*rkcyv1.Instance)(nil)
	switch {
	case own != nil && own.pending != nil:
		base = own.pending
	case en != nil:
		base = en
	case e.failed[instanceRef{p, key}] != nil:
		e.refuseForNow(p, v, errUnread(v, e.failed[instanceRef{p, key}]))
		return
	default:
		e.refuse(p, v, txn.Errorf(errcode.Internal, "%s %q was not loaded", p.concern.Name(), key))
		return
	}
	e.stats.Visits++
	// Of an instance that this transaction makes, only its hold knows children.
	related := base.GetRelated()
	if en != nil && en.GetVersion() > 0 {
		related = en.GetRelated()
	}
	if !e.beginAttempt(p, v) {
		return
	}
	did, err := e.run(p, v, key, base, related)
	e.endAttempt()
	if err != nil {
		e.refuse(p, v, err)
		return
	}
	saga := txnplan.IsSaga(v.GetTxn())
	if len(did.added) > 0 {
		switch n := len(v.GetTxn().GetSteps()) + len(did.added); {
		case saga:
			e.refuse(p, v, txn.Errorf(errcode.FailedPrecondition, "a saga cannot change a unique field of %s; use an isolated transaction", p.concern.Name()))
			return
		case n > txnplan.MaxSteps:
			e.refuse(p, v, txn.Errorf(errcode.InvalidArgument, "with those that keep values unique the transaction has %d steps; at most %d are allowed", n, txnplan.MaxSteps))
			return
		}
		known := e.measured.visit == v && e.measured.bytes > 0
		v, did.results = extend(v, did.results, did.added)
		if known {
			e.measured = measured{v, e.measured.bytes + sizeOfAdded(did.added)}
		}
	}
	var change *rkcyv1.Change
	var pending *rkcyv1.Instance
	write := did.wrote
	if write {
		pending = &rkcyv1.Instance{Value: did.after}
		if did.after != nil {
			pending.Version = base.GetVersion() + 1
			if own != nil && own.pending != nil {
				pending.Version = max(own.pending.GetVersion(), 1)
			}
			if base.GetVersion() > 0 {
				pending.Related = related
			}
			if !protocol.Undoing(v) {
				for _, i := range protocol.StepsOf(v) {
					did.results[i].Version = pending.GetVersion()
				}
			}
		}
		change = &rkcyv1.Change{
			Key: key, After: pending, TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Visit: v.GetVisit(),
			EffectiveTimeMs: v.GetTxn().GetEffectiveTimeMs(),
		}
		change.Events = slices.Concat(own.events(), did.events)
		switch {
		case own != nil && own.change != nil:
			change.Before = own.change.Before
		case p.concern.Commands.Definition.Before && base.GetVersion() > 0:
			change.Before = append([]byte{}, base.GetValue()...)
		}
		if err := e.checkChange(change); err != nil {
			e.refuse(p, v, err)
			return
		}
	}
	tell := slices.Concat(v.GetRelated(), did.related)
	t, err := e.next(p, v, did.results, tell)
	if err != nil {
		e.refuse(p, v, err)
		return
	}
	if t.Next != nil && !saga {
		if err := e.checkLocks(p, id, own, key, change); err != nil {
			e.refuse(p, v, err)
			return
		}
		e.prepare(p, v, key, write, pending, change)
		e.forward(t.Next)
		return
	}
	if err := e.checkRelated(tell); err != nil {
		e.refuse(p, v, err)
		return
	}
	// What this visit did is committed now, in a saga even if others follow.
	told := e.tellParents(tell)
	switch {
	case write && own != nil:
		// The hold's own change would be the older one. Its marker may come through the log, to the next owner.
		e.prepare(p, v, key, write, pending, change)
	case write:
		e.store(p, pending, change, e.cut)
	}
	switch {
	case t.Next != nil:
		e.forward(t.Next)
		return
	case t.Commit:
		e.stats.Committed++
	}
	e.settle(v, t, told...)
}

// next returns what follows once the steps of a visit have run, and tell what parents learn at the commit.
// An error means that the record would be too large.
func (e *Engine) next(p *partition, v *rkcyv1.Visit, results []*rkcyv1.StepResult, tell []*rkcyv1.Related) (protocol.Transition, *txn.Error) {
	saga := txnplan.IsSaga(v.GetTxn())
	t := protocol.Transition{}
	if protocol.Undoing(v) {
		t = protocol.AdvanceUndo(v)
	} else {
		t = protocol.Advance(v, results, p.self, !saga)
	}
	if t.Response != nil {
		n := 0
		for _, r := range t.Response.GetResults() {
			n += len(r.GetValue()) + 2*around
		}
		if n < e.cfg.limits.record/2 && t.Response.GetError() == nil {
			return t, nil
		}
		if n := proto.Size(t.Response); n > e.cfg.limits.record {
			return t, errTooLarge("answer", n, e.cfg.limits.record)
		}
		return t, nil
	}
	if !saga {
		t.Next.Related = tell
	}
	// The reason makes an undo larger than the visits before it, for which
	// brokers have room; to refuse it would leave the saga stuck.
	if n := e.sizeOfNext(v, t.Next); n > e.cfg.limits.record && !protocol.Undoing(v) {
		return t, errTooLarge("transaction", n, e.cfg.limits.record)
	}
	return t, nil
}

// errUnread is what a transaction is told that needs an instance which could not be read.
// Why the database is away is for operators, who find it in the log by the id.
func errUnread(v *rkcyv1.Visit, err error) *txn.Error {
	failure := txn.AsError(err)
	if failure.Code != errcode.Unavailable {
		return failure
	}
	s := v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[protocol.PlanIndex(v)].GetSteps()[0]]
	message := "%s %q is not in memory, and the database is away; try again later"
	if s.GetCommand() == txn.CommandCreate {
		message = "only the database knows whether there is a %s %q already, and it is away; try again later"
	}
	told := stepError(txn.Errorf(errcode.Unavailable, message, s.GetConcern(), s.GetKey()), s)
	if id, ok := failure.Details[errdetail.ErrorID]; ok {
		told = told.With(errdetail.ErrorID, id)
	}
	return told
}

// measured is the size of a visit, or a little more; 0: nobody has looked.
type measured struct {
	visit *rkcyv1.Visit
	bytes int
}

// around is what a field costs besides its value, and what lengths around it grow by.
const around = 16

// sizeOfAdded returns what steps add to a visit at most: each has a result, and a visit.
func sizeOfAdded(steps []*rkcyv1.Step) (n int) {
	for _, s := range steps {
		n += proto.Size(s) + 3*around
	}
	return n
}

// sizeOfNext returns the size of the visit that follows v, or a little more if it is far
// from the limit: thousands of visits to instances of this worker would take long if
// each looked at the steps of all.
func (e *Engine) sizeOfNext(v, next *rkcyv1.Visit) int {
	n, known := 0, 0
	if e.measured.visit == v {
		known = e.measured.bytes
	} else if in := e.current; in != nil && in.visit == v {
		known = len(in.record.Value) + around*len(v.GetTxn().GetSteps()) // each step gets a place for its result
	}
	if known > 0 && v.GetTxn() == next.GetTxn() && !protocol.Undoing(next) && len(next.GetRelated()) >= len(v.GetRelated()) {
		n = known + around
		for _, i := range protocol.StepsOf(v) {
			n += len(next.GetResults()[i].GetValue()) + 2*around
		}
		for _, at := range next.GetParticipants()[len(v.GetParticipants()):] {
			n += len(at.GetTopic()) + 2*around
		}
		for _, r := range next.GetRelated()[len(v.GetRelated()):] {
			n += proto.Size(r) + around
		}
	}
	if n == 0 || n > e.cfg.limits.record {
		n = proto.Size(next)
	}
	e.measured = measured{next, n}
	return n
}

func errTooLarge(what string, n, limit int) *txn.Error {
	return txn.Errorf(errcode.ResourceExhausted, "the %s has grown to %d bytes; at most %d are allowed", what, n, limit).
		With(errdetail.LimitBytes, strconv.Itoa(limit))
}

// prepare records what a transaction holds here.
func (e *Engine) prepare(p *partition, v *rkcyv1.Visit, key string, write bool, pending *rkcyv1.Instance, change *rkcyv1.Change) {
	id := txn.ID(v.GetTxn().GetId())
	age := protocol.AgeOf(v.GetTxn())
	h := p.holdOf(id, key)
	if h == nil {
		h = &hold{id: id, attempt: v.GetAttempt(), visit: v.GetVisit(), age: age, key: key, fresh: true}
		p.addHold(h)
		p.fresh = append(p.fresh, h)
	}
	h.write = h.write || write
	if write {
		h.pending, h.change = pending, change
	}
	e.slot(p, key).queue.Grant(protocol.Request{Age: age, Write: write})
	e.recordHold(p, h)
}

// recordHold writes a hold to the state topic.
func (e *Engine) recordHold(p *partition, h *hold) {
	p.touched = true
	if growth := e.resize(p, h); h.fresh {
		e.outBytes += max(growth, 0)
	} else {
		p.saveHold(h)
	}
}

// saveFresh writes the holds that began in this batch and outlast it.
func (p *partition) saveFresh() {
	for _, h := range p.fresh {
		if h.fresh {
			h.fresh = false
			p.saveHold(h)
		}
	}
	clear(p.fresh)
	p.fresh = p.fresh[:0]
}

func (p *partition) saveHold(h *hold) {
	access := rkcyv1.Access_ACCESS_READ
	if h.write {
		access = rkcyv1.Access_ACCESS_WRITE
		p.instances.AddIntent(h.key, h.id)
	}
	p.state.set(holdKey(h.id, h.attempt, h.visit), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{
		TxnId: h.id[:], Attempt: h.attempt, Visit: h.visit, Key: h.key, Access: access, Intent: h.pending,
		SubmitTimeMs: h.age.SubmitMs, EffectiveTimeMs: h.change.GetEffectiveTimeMs(), Before: h.change.GetBefore(), Events: h.change.GetEvents(),
	}}})
}

// forward sends a visit to the partition of its instance. It does not hop if
// that is one of ours, the instance is at hand and the batch is not full. A parent is visited
// through the log, where what it has been told of its children may be on its way; a large
// transaction that has come by that very log need not do so once more.
func (e *Engine) forward(v *rkcyv1.Visit) {
	concern, key := protocol.Instance(v)
	topic, partition, err := e.cfg.Router.Route(concern, key)
	if err != nil {
		e.lost(v, txn.AsError(err).With(errdetail.Concern, concern))
		return
	}
	p := e.parts[record.TopicPartition{Topic: topic, Partition: partition}]
	if p != nil && e.isCached(p, v, protocol.PlanIndex(v)) && (!e.parents[concern] || e.from == p && txnplan.IsLarge(v.GetTxn())) && !e.isFull() && !e.wouldBeStale(p, v, key) {
		e.stats.LocalVisits++
		next := localVisit{part: p, visit: v, from: e.from}
		if e.measured.visit == v {
			next.bytes = e.measured.bytes
		}
		if len(e.local) > 0 { // the first one is part of the current step
			if next.reserved = next.bytes; next.reserved == 0 {
				next.reserved = proto.Size(v)
			}
			e.localBytes += next.reserved
		}
		e.local = append(e.local, next)
		return
	}
	e.send(topic, partition, key, v)
}

// isCached reports whether the instance of a visit, by its index in the plan, is in memory.
// One that the visit makes under a new key is known not to exist.
func (e *Engine) isCached(p *partition, v *rkcyv1.Visit, visit int) bool {
	s := v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[visit].GetSteps()[0]]
	if p.instances.Peek(s.GetKey()) != nil {
		return true
	}
	if s.GetNewKey() && !protocol.Undoing(v) {
		e.know(p, s.GetKey(), &rkcyv1.Instance{})
		return true
	}
	return false
}

// lookAhead asks for the instances that a large transaction visits next, up to the first
// that is elsewhere: what is at hand does not hop.
func (e *Engine) lookAhead(v *rkcyv1.Visit) {
	if !txnplan.IsLarge(v.GetTxn()) || protocol.Undoing(v) || v.GetTxn().GetNotBeforeMs() > e.nowMs {
		return
	}
	for i := int(v.GetVisit()) + 1; i < len(v.GetTxn().GetVisits()); i++ {
		s := v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[i].GetSteps()[0]]
		topic, partition, err := e.cfg.Router.Route(s.GetConcern(), s.GetKey())
		p := e.parts[record.TopicPartition{Topic: topic, Partition: partition}]
		if err != nil || p == nil {
			return
		}
		if !e.isCached(p, v, i) {
			e.ahead = append(e.ahead, instanceRef{p, s.GetKey()})
		}
	}
}

// wouldBeStale reports whether a visit of a saga must go through the log, since it waits
// for nobody: the marker of a transaction that holds its instance may be in the
// log already, and its submitter may have seen the response.
func (e *Engine) wouldBeStale(p *partition, v *rkcyv1.Visit, key string) bool {
	if s := p.slots[key]; s == nil || !s.queue.Held() {
		return false
	}
	write, err := e.writes(p, v)
	return err == nil && !write && txnplan.IsSaga(v.GetTxn())
}

func (e *Engine) send(topic string, partition int32, key string, v *rkcyv1.Visit) {
	e.stats.Hops++
	e.about(v)
	v.ReadEpoch = e.cut
	e.pass(topic, partition, []byte(key), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
}
