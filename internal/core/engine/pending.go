package engine

import (
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A pending transaction is one with a start time, or a saga that has to wait for a timer, an external call, a
// lock or the log. The engine writes the transaction's next visit to the storage topic as a Pending record, in
// the same cut number as the transaction's last change, and writes a tombstone when the transaction ends. A
// recovery from the database can therefore resume the transaction, whichever cut the database has reached. A
// saga that runs to its end without waiting needs neither record, except for saveOutcome. See
// docs/design/transactions.md#pending-transactions.

// suspend adds a timer for a visit. The caller sets the fields that say when it resumes.
func (o *output) suspend(p *partition, t *timers.Timer) {
	t.Sequence, t.Origin = p.nextSequence(), o.origin.Suspended()
	if t.Visit.GetCheckIdempotency() { // the transaction may turn out to be a duplicate, so it is not pending yet
		t.Key = txnstate.CoordinatorKey(t.Visit.GetTxn().GetIdempotency().GetKey())
	} else {
		_, t.Key = txnstate.Instance(t.Visit)
		if t.Visit.GetTxn().GetScheduled() == nil { // a recovery starts a scheduled call again from its holder
			o.savePending(p, &rkcyv1.SuspendedVisit{Visit: t.Visit, DueMs: t.DueMs, Stuck: t.Stuck, Call: t.Call})
		}
	}
	o.env.cfg.driverOf(t.Visit).Classify(t, false)
	p.timers.Add(t)
}

// saveProgress writes a Pending record if v belongs to a saga that already has effects. It must be
// called before a visit waits for a lock or is sent through the log. An isolated transaction needs no
// such record, because a cut contains all of its changes or none.
func (o *output) saveProgress(p *partition, v *rkcyv1.Visit) {
	if txnstate.HasEffects(v) && !o.env.cfg.disabled.Has(failpoint.SagaProgress) {
		o.savePending(p, &rkcyv1.SuspendedVisit{Visit: txnstate.Resumable(v)})
	}
}

func (o *output) savePending(p *partition, next *rkcyv1.SuspendedVisit) {
	t := next.GetVisit().GetTxn()
	t.Pending = true // so that the end of the transaction writes a tombstone
	o.emitPending(p, &rkcyv1.Pending{TxnId: t.GetId(), Next: next})
}

// isPendingOutcome reports whether a Pending record must hold the response r while that is sent to the coordinator
// partition. If cuts do not wait for the response (see idempotency.IsAwaited), a cut could otherwise have the changes
// of a transaction, but no trace of its idempotency key.
func isPendingOutcome(awaited bool, r *rkcyv1.Response) bool {
	return !awaited && !txnstate.MayRunAgain(r.GetError()) && !txnstate.IsStuck(r)
}

// saveOutcome writes the Pending record of a transaction that has ended. The coordinator partition of its idempotency
// key writes the tombstone, together with the completed idempotency record.
func (o *output) saveOutcome(p *partition, v *rkcyv1.Visit, r *rkcyv1.Response) {
	t := &rkcyv1.Transaction{Id: v.GetTxn().GetId(), Idempotency: v.GetTxn().GetIdempotency(), Accepted: true}
	// A database keeps the most advanced record of a transaction, so this one needs a later attempt than all others.
	o.savePending(p, &rkcyv1.SuspendedVisit{Visit: &rkcyv1.Visit{Txn: t, Attempt: v.GetAttempt() + 1}, Outcome: storedOutcome(r)})
}

// endPending writes the tombstone of a transaction.
func (o *output) endPending(p *partition, id []byte) { o.emitPending(p, &rkcyv1.Pending{TxnId: id}) }

// writeCalls applies a committed change to the scheduled calls of its instance. Their Pending records are changes of
// the transaction that has committed, so they have its id and its cut number.
func (o *output) writeCalls(p *partition, change *rkcyv1.Change, cutNumber uint64) {
	// A call is packed at once, and the timers keep only its key and its name. Those must not share their memory.
	key := strings.Clone(change.GetKey())
	for _, c := range change.GetCalls() {
		name := strings.Clone(c.GetName())
		var call *rkcyv1.Transaction
		if len(c.GetTxn()) > 0 { // otherwise the change cancels the call with that name
			decoded, _, err := transactionType.DecodeStored(&o.heap, c.GetTxn())
			if err != nil {
				invariant.Fail(p.tp, "the scheduled call %q of instance %q cannot be decoded: %v", name, key, err)
			}
			o.heap.Account(len(c.GetTxn()))
			call = decoded.(*rkcyv1.Transaction)
			call.Scheduled.Key, call.Scheduled.Name = key, name
		}
		o.replaceCall(p, call, &rkcyv1.Change{
			Pending:   &rkcyv1.Pending{Key: key, Name: name},
			CutNumber: cutNumber, TxnId: change.GetTxnId(), Attempt: change.GetAttempt(),
		})
	}
}

var transactionType = codec.TypeOf(func() proto.Message { return &rkcyv1.Transaction{} })

// dropCall ends the call of a holder without a transaction.
func (o *output) dropCall(p *partition, t *timers.Timer) {
	o.replaceCall(p, nil, &rkcyv1.Change{Pending: &rkcyv1.Pending{Key: t.Key, Name: t.Name()}, CutNumber: o.cutNumber})
}

// replaceCall gives the name in change.Pending to a call, or to none if that is nil. It completes and emits change.
func (o *output) replaceCall(p *partition, call *rkcyv1.Transaction, change *rkcyv1.Change) {
	pending := change.GetPending()
	var holder *timers.Timer
	if call != nil {
		call.Scheduled.Position = callPosition(p.timers.Base(), p.changes, p.tp.Partition, p.concern.Partitions)
		holder = timers.NewHolder(call, p.nextSequence())
		pending.TxnId = call.GetId()
		pending.Next = &rkcyv1.SuspendedVisit{Visit: holder.Visit, DueMs: holder.DueMs}
	} else if old := p.timers.Holder(pending.GetKey(), pending.GetName()); old != nil {
		// The name alone selects the row to delete, so a call that is only in the database needs no load to learn its id.
		id := old.ID()
		pending.TxnId = id[:]
	}
	o.emitInternal(p, change)
	// This follows the record, so that p.changes is its sequence number.
	p.timers.Replace(pending.GetKey(), pending.GetName(), holder, p.changes)
}

// callPosition returns Scheduled.position for a call that follows a number of changes in a partition. That number continues
// across owners, so the call follows all others of its instance, including those that are only in the database.
func callPosition(base, changes uint64, partition, partitions int32) uint64 {
	return base + changes*uint64(max(partitions, 1)) + uint64(partition)
}

func (o *output) emitPending(p *partition, pending *rkcyv1.Pending) {
	o.emitInternal(p, &rkcyv1.Change{Pending: pending, CutNumber: o.cutNumber})
}

func (o *output) emitInternal(p *partition, change *rkcyv1.Change) {
	p.changes++
	// No database can apply the record until all workers have closed its cut number, so the next report asks for that.
	p.touched, o.reports.wanted = true, o.cutNumber+1
	value := o.effects.keep(serialized(codec.Append(o.effects.spare(), change)))
	r := o.emit(&o.effects.Changes, p.concern.Topics.Storage, p.tp.Partition, internalKey(), value)
	r.Sequence = p.changes
}

// internalKey returns the Kafka key for an internal storage record, which holds idempotency records or
// a Pending record instead of a change. It is NUL, so it cannot collide with an instance key.
func internalKey() []byte { return []byte{0} }
