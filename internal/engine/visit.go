package engine

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// target is the instance of a visit, as its transaction sees it.
type target struct {
	key string
	// lock is the lock from an earlier visit of the transaction, or nil.
	lock *locktable.Lock
	// base is the value that the visit starts from: the lock's write intent if there is one, and
	// otherwise the committed instance.
	base *rkcyv1.Instance
	// children holds the copies that a parent instance keeps of its children, the instances that refer to it.
	children []*rkcyv1.RelatedInstance
}

// visit runs the steps of a visit that no lock blocks, and continues or ends its transaction.
func (x *executor) visit(p *partition, v *rkcyv1.Visit, key string) {
	x.out.origin.Follow(v)
	t, ok := x.targetOf(p, v, key)
	if !ok {
		return
	}
	x.env.stats.Visits++
	if s := x.crashes.beginAttempt(p, v); s != nil {
		x.deadLetterSuspect(p, s, v)
		return
	}
	result, err := x.runner.run(p, v, &t, x.resultsFor(v))
	x.crashes.endAttempt()
	if err == nil && len(result.addedSteps) > 0 {
		v, err = x.addSteps(p, v, &result)
	}
	if err == nil {
		err = x.apply(p, v, &t, &result)
	}
	if err != nil {
		x.reject(p, v, err)
	}
}

// targetOf returns the instance of a visit. If that is not in memory, it rejects the visit and returns false.
func (x *executor) targetOf(p *partition, v *rkcyv1.Visit, key string) (t target, ok bool) {
	committed := p.instances.Get(key)
	t = target{key: key, lock: p.locks.Find(txn.ID(v.GetTxn().GetId()), key)}
	if t.base = cmp.Or(t.lock.Intent(), committed); t.base == nil {
		if err := x.loader.errOf(p, key); err != nil {
			x.rejectOrRetry(p, v, errNotLoaded(v, err))
		} else {
			x.reject(p, v, txn.Errorf(errcode.Internal,
				"%s %q was not loaded from the database before its step ran; this is a bug, please report it", p.concern.Name(), key))
		}
		return t, false
	}
	// Use the committed instance's copies of its children. If this transaction created the
	// instance, only the write intent contains them.
	if t.children = t.base.GetRelated(); committed.GetVersion() > 0 {
		t.children = committed.GetRelated()
	}
	return t, true
}

// addSteps returns v with the steps that enforce its constraints appended to the transaction. After an
// error it returns v unchanged.
func (x *executor) addSteps(p *partition, v *rkcyv1.Visit, result *runResult) (*rkcyv1.Visit, *txn.Error) {
	switch n := len(v.GetTxn().GetSteps()) + len(result.addedSteps); {
	case txnplan.IsSaga(v.GetTxn()):
		return v, txn.Errorf(errcode.FailedPrecondition, "a saga cannot change a unique field of %s; use an isolated transaction", p.concern.Name())
	case n > txnplan.MaxSteps:
		return v, txn.Errorf(errcode.InvalidArgument, "the transaction has %d steps, including those added for unique fields and references; at most %d are allowed", n, txnplan.MaxSteps)
	}
	size := x.sized.bytesOf(v)
	if v, result.results = extend(v, result.results, result.addedSteps); size > 0 {
		x.sized = sizedVisit{v, size + sizeOfAdded(result.addedSteps)}
	}
	return v, nil
}

// apply makes the result of a visit take effect. An isolated transaction locks the instance and moves
// on. Its last visit, and every visit of a saga, is a commit point. After an error nothing has changed.
func (x *executor) apply(p *partition, v *rkcyv1.Visit, t *target, result *runResult) *txn.Error {
	cfg := &x.env.cfg
	var change *rkcyv1.Change
	if result.wrote {
		change = changeOf(p.concern, v, t, result)
		if err := cfg.checkChange(change); err != nil {
			return err
		}
	}
	saga := txnplan.IsSaga(v.GetTxn())
	if !cfg.locksOff && (result.wrote || !saga) {
		p.locks.AssertCompatible(v, t.key, result.wrote)
	}
	updates := slices.Concat(v.GetRelated(), result.parentUpdates)
	next, err := x.transition(p, v, result.results, updates)
	if err != nil {
		return err
	}
	if next.Next != nil && !saga {
		if err := cfg.checkLocks(p.locks.BytesOf(txn.ID(v.GetTxn().GetId())), t, change); err != nil {
			return err
		}
		x.out.updateLock(p, p.locks.Acquire(v, t.key, change))
		x.forward(p, next.Next)
		return nil
	}
	if err := cfg.checkParentUpdates(updates); err != nil {
		return err
	}
	parents := x.sendParentUpdates(updates)
	switch {
	case change != nil && t.lock != nil:
		// The transaction already holds a lock on this instance, so replace that lock's write
		// intent. The commit marker may arrive only after a takeover, and the next owner must then
		// apply the final value.
		x.out.updateLock(p, p.locks.Acquire(v, t.key, change))
	case change != nil:
		x.out.write(p, change, x.out.readEpoch)
	}
	x.proceed(p, v, next, parents...)
	return nil
}

// proceed forwards the next visit of a transaction, or ends the transaction. If it ends, the markers for the
// partitions in viaLog go through the log even if this engine owns those partitions, so that they arrive after
// the messages that were just sent there.
func (x *executor) proceed(p *partition, v *rkcyv1.Visit, t protocol.Transition, viaLog ...record.TopicPartition) {
	if t.Next != nil {
		x.forward(p, t.Next)
		return
	}
	if t.Commit {
		x.env.stats.Committed++
	}
	x.resolve(p, v, t, viaLog...)
}

// changeOf returns the change of a visit that has written, merged with the transaction's earlier change
// of the instance. It sets the new version in the results of the visit's steps.
func changeOf(c *Concern, v *rkcyv1.Visit, t *target, result *runResult) *rkcyv1.Change {
	after, intent := &rkcyv1.Instance{Value: result.after}, t.lock.Intent()
	if result.after != nil {
		if after.Version = max(t.base.GetVersion(), result.repair.GetAfter().GetVersion()) + 1; intent != nil { // the version increases only once per transaction
			after.Version = max(intent.GetVersion(), 1)
		}
		if after.Related = result.repair.GetAfter().GetRelated(); t.base.GetVersion() > 0 {
			after.Related = t.children
		}
		if !protocol.Undoing(v) {
			for _, i := range protocol.StepsOf(v) {
				result.results[i].Version = after.GetVersion()
			}
		}
	}
	change := &rkcyv1.Change{
		Key: t.key, After: after, TxnId: v.GetTxn().GetId(), Attempt: v.GetAttempt(), Visit: v.GetVisit(),
		EffectiveTimeMs: v.GetTxn().GetEffectiveTimeMs(), Events: result.events,
	}
	switch before := cmp.Or(result.repair.GetBefore(), t.base); {
	case intent != nil:
		change.Before, change.Events = t.lock.Change.Before, slices.Concat(t.lock.Change.GetEvents(), result.events)
	case c.Commands.Definition.Before && before.GetVersion() > 0:
		change.Before = append([]byte{}, before.GetValue()...)
	}
	return change
}

// sendParentUpdates sends the messages that update the parents' copies of the child instances changed by a
// commit. It returns the partitions that the messages go to.
func (x *executor) sendParentUpdates(updates []*rkcyv1.Related) []record.TopicPartition {
	if len(updates) > 0 {
		// The current visit and the queued local visits were read from the log before these updates were
		// appended to it, but they may see the effects of this commit. They must therefore not bypass the log
		// and reach a parent ahead of the updates. Clearing the field that permits this shortcut,
		// executor.via, and its copy in each queued visit prevents that.
		x.via = nil
		for i := range x.local {
			x.local[i].via = nil
		}
	}
	return x.parents.send(updates)
}

// transition returns the next state of a transaction after the steps of v have run. An isolated
// transaction carries the given parent updates along until it commits. An error means that the next
// record would be too large.
func (x *executor) transition(p *partition, v *rkcyv1.Visit, results []*rkcyv1.StepResult, updates []*rkcyv1.Related) (protocol.Transition, *txn.Error) {
	saga, limit := txnplan.IsSaga(v.GetTxn()), x.env.cfg.limits.record
	var t protocol.Transition
	if protocol.Undoing(v) {
		t = protocol.AdvanceUndo(v)
	} else {
		t = protocol.Advance(v, results, p.self, !saga)
	}
	if t.Response != nil {
		return t, checkResponse(t.Response, limit)
	}
	if !saga {
		t.Next.Related = updates
	}
	// An undo visit is exempt from the limit, since the error that it carries can make it larger.
	// The topics accept the extra size, and rejecting the visit would leave the saga stuck.
	if n := x.sizeOfNext(v, t.Next); n > limit && !protocol.Undoing(v) {
		return t, errTooLarge("transaction", n, limit)
	}
	return t, nil
}

// resultsFor returns a list with the results so far, to which the steps of a visit add theirs.
func (x *executor) resultsFor(v *rkcyv1.Visit) []*rkcyv1.StepResult {
	if x.sized.bytesOf(v) > 0 && !txnplan.IsSaga(v.GetTxn()) {
		// Reuse the slice: this engine has just created v, and nothing reads its results again. A
		// saga gets a copy, because it needs the earlier results to determine which steps to undo.
		return v.GetResults()
	}
	results := make([]*rkcyv1.StepResult, len(v.GetTxn().GetSteps()))
	copy(results, v.GetResults())
	for i, r := range results {
		if r == nil {
			results[i] = x.noResult
		}
	}
	return results
}

// sizedVisit is a visit with an upper bound for its size. bytes is 0 if the size is unknown.
type sizedVisit struct {
	visit *rkcyv1.Visit
	bytes int
}

// bytesOf returns the size of v, or 0 if it is unknown.
func (s sizedVisit) bytesOf(v *rkcyv1.Visit) int {
	if s.visit != v {
		return 0
	}
	return s.bytes
}

// sizeOfNext returns the size of the visit that follows v, or an upper bound if that is within the
// record limit. It derives the bound from the size of v, because measuring each of thousands of
// local visits would take quadratic time.
func (x *executor) sizeOfNext(v, next *rkcyv1.Visit) int {
	n, known := 0, x.sized.bytesOf(v)
	if m := x.env.current; x.sized.visit != v && m != nil && (m.visit == v || followsKeyCheck(m.visit, v)) {
		known = len(m.record.Value) + fieldOverhead*len(v.GetTxn().GetSteps()) // each step gets a result
	}
	if known > 0 && v.GetTxn() == next.GetTxn() && !protocol.Undoing(next) && len(next.GetRelated()) >= len(v.GetRelated()) {
		n = known + fieldOverhead
		for _, i := range protocol.StepsOf(v) {
			n += len(next.GetResults()[i].GetValue()) + 2*fieldOverhead
		}
		for _, at := range next.GetParticipants()[len(v.GetParticipants()):] {
			n += len(at.GetTopic()) + 2*fieldOverhead
		}
		for _, r := range next.GetRelated()[len(v.GetRelated()):] {
			n += proto.Size(r) + fieldOverhead
		}
	}
	if n == 0 || n > x.env.cfg.limits.record {
		n = proto.Size(next)
	}
	x.sized = sizedVisit{next, n}
	return n
}

// followsKeyCheck reports whether v directly follows the given check visit, and that visit checked the
// transaction's idempotency key. If so, v carries no additional data, so the size of the check visit
// gives an upper bound for the size of v.
func followsKeyCheck(check, v *rkcyv1.Visit) bool {
	return check.GetCheckIdempotency() && check.GetTxn() == v.GetTxn() && !protocol.Undoing(v) &&
		len(v.GetResults())+len(v.GetParticipants())+len(v.GetRelated()) == 0
}
