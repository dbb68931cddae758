package engine

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Restorer rebuilds a partition from its state and storage topics. A takeover has these steps:
//
//  1. Pass the records of the state partition to AddState.
//  2. If the Checkpoint names a journal writer, seal that writer's journal, resend the effects in its Tail,
//     and advance the checkpoint with Checkpoint.Follow. Then pass the new state records to AddState.
//  3. Call SetApplied, and pass the storage records after the applied offset to AddChange.
//  4. Create an EpochClaim, which is an attempt to take ownership of the partition. Write its checkpoint, and call
//     EpochClaim.Decide to learn whether it has won.
//  5. If the claim has won, write its TakeoverReport, and pass the claim to Engine.Adopt.
//
// A Restorer is independent of any engine until step 5, whose cost does not depend on the number of instances.
type Restorer struct {
	p     *partition
	state *statelog.Reader
	// checkpoint is the current checkpoint according to the records read so far.
	checkpoint Checkpoint
	changes    logrecord.Sequence
	// change is a buffer for decoding.
	change rkcyv1.Change
}

// NewRestorer returns a restorer for a process partition of c.
func NewRestorer(tp logrecord.TopicPartition, c *Concern) *Restorer {
	return newRestorer(newPartition(tp, c), 0)
}

// newRestorer returns a restorer for p. The database must contain p's changes up to the given
// sequence number.
func newRestorer(p *partition, applied uint64) *Restorer {
	r := &Restorer{p: p, state: statelog.NewReader(p.state)}
	r.SetApplied(applied)
	return r
}

// SetApplied sets the sequence number of the last change that the primary target has applied. Call
// it before AddChange.
func (r *Restorer) SetApplied(number uint64) {
	r.p.changes = number
	r.p.instances.Advance(number)
	r.changes.Begin(number)
}

// checkComplete returns a DATA_LOSS error if state records before the offset end are missing.
func (r *Restorer) checkComplete(state logrecord.TopicPartition, end int64) error {
	if !r.state.Complete(end) {
		return txn.Errorf(errcode.DataLoss, "%s[%d] is missing state records, and no later snapshot replaces them; %s",
			state.Topic, state.Partition, dataLossRemedy)
	}
	return nil
}

// SetBacklog sets the end offset of the process partition. No timer fires until the engine has
// reached that offset, because an unread record may cancel the timer's transaction.
func (r *Restorer) SetBacklog(end int64) { r.p.backlog = end }

// Checkpoint returns the current checkpoint among the state records so far.
func (r *Restorer) Checkpoint() Checkpoint { return r.checkpoint }

// StateOffset returns the offset after the last state record.
func (r *Restorer) StateOffset() int64 { return r.state.Next() }

// Size returns the number of live state records and of instances.
func (r *Restorer) Size() (state, instances int) { return r.p.state.Len(), r.p.instances.Len() }

// StateRecords returns the live records among those passed to AddState. A Restorer that is used only to
// read state records may be created with a nil Concern.
func (r *Restorer) StateRecords() (records []*rkcyv1.StateRecord) {
	for _, key := range r.p.state.Keys() {
		records = append(records, r.p.state.Get(key))
	}
	return records
}

// CheckState returns a DATA_LOSS error if state records before the offset end are missing.
func (r *Restorer) CheckState(end int64) error { return r.checkComplete(r.p.stateTP(), end) }

// CheckChanges returns a DATA_LOSS error if any change up to the given committed sequence number is
// missing.
func (r *Restorer) CheckChanges(committed uint64) error {
	if p := r.p; p.changes < committed {
		return txn.Errorf(errcode.DataLoss, "%s[%d] lacks change %d of the %d that were committed; %s",
			p.concern.Topics.Storage, p.tp.Partition, p.changes+1, committed, dataLossRemedy)
	}
	return nil
}

// Changes returns the sequence number of the last change that was applied or added.
func (r *Restorer) Changes() uint64 { return r.p.changes }

// EpochClaim returns a claim for the epoch that begins with the given checkpoint; see Checkpoint.Successor.
func (r *Restorer) EpochClaim(first Checkpoint) *EpochClaim {
	return &EpochClaim{Partition: r.p.tp, State: r.p.stateTP(), First: first, ReadOffset: r.state.Next(), restorer: r}
}

// AddState applies the next record of the state partition. For each key, the record with the
// highest sequence number wins, because a former owner's records can arrive late.
func (r *Restorer) AddState(rec logrecord.Record) error {
	if r.state.Next() == 0 && !rec.Time.IsZero() {
		// Use the time of the oldest state record as the time of the last snapshot. If it were the time of the
		// takeover, frequent takeovers would keep postponing the next snapshot.
		r.p.checkpoints.snapshotMs = quantity.FloorUnixMs(rec.Time)
	}
	r.state.Advance(rec.Offset)
	key := string(rec.Key)
	if key == CheckpointKey {
		return r.checkpoint.Read(rec)
	}
	if r.p.concern != nil && r.p.concern.Retired != nil {
		return nil // the state has moved to the next generation
	}
	record := &rkcyv1.StateRecord{}
	if len(rec.Value) > 0 { // otherwise it is a tombstone
		err := codec.UnmarshalUntrusted(rec.Value, record)
		if err == nil {
			err = checkState(record)
		}
		if err != nil { // skipping it could drop a lock or a waiting transaction
			return fmt.Errorf("state record at %s[%d]@%d: %w", rec.Topic, rec.Partition, rec.Offset, err)
		}
	}
	r.state.Apply(key, rec.Sequence, record)
	if txnstate.IsHolder(record.GetSuspendedVisit().GetVisit()) { // a standby needs no more memory for it than its owner
		r.p.state.Pack(key)
	}
	return nil
}

// checkState returns an error if Restorer.finish would be unable to restore the record.
func checkState(record *rkcyv1.StateRecord) (err error) {
	switch k := record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		_, err = txnstate.IDFromBytes(k.Lock.GetTxnId())
	case *rkcyv1.StateRecord_SuspendedVisit:
		// An older processor must not abort a transaction that it does not understand.
		if err = checkWire(k.SuspendedVisit.GetVisit().GetTxn()); err == nil {
			_, err = txnstate.IDFromBytes(k.SuspendedVisit.GetVisit().GetTxn().GetId())
		}
	case *rkcyv1.StateRecord_Cancel:
		_, err = txnstate.IDFromBytes(k.Cancel.GetTxnId())
	case *rkcyv1.StateRecord_IdempotencyRecord, *rkcyv1.StateRecord_IdempotencyBounds, *rkcyv1.StateRecord_Received,
		*rkcyv1.StateRecord_Snapshot, *rkcyv1.StateRecord_CallCursor, *rkcyv1.StateRecord_Deferred:
	default:
		err = errors.New("unknown kind of state record")
	}
	return err
}

// AddChange applies the next record of the storage partition.
func (r *Restorer) AddChange(rec logrecord.Record) error {
	isNext := r.changes.Take(&rec)
	if !isNext { // a duplicate, or ahead of a change that is sent again; CheckChanges finds a gap that stays
		return nil
	}
	c := &r.change
	if err := codec.UnmarshalUntrusted(rec.Value, c); err != nil {
		return fmt.Errorf("storage record at %s[%d]@%d: not a change record: %w", rec.Topic, rec.Partition, rec.Offset, err)
	}
	r.p.changes = rec.Sequence
	if block := c.GetOutcomes(); block != nil { // the database lacks these records, so a retry can find them only in memory
		r.p.keys.completed.Restore(rec.Sequence, block)
		return nil
	}
	if pending := c.GetPending(); pending != nil {
		// The holder is in the state log, but must not be evicted yet. For calls that have ended, see storedCalls.barrier.
		if pending.GetName() != "" && pending.GetNext() != nil {
			r.p.timers.MarkUnflushed(pending.GetKey(), pending.GetName(), rec.Sequence)
		}
		return nil
	}
	r.p.instances.Restore(c.GetKey(), c.GetAfter(), rec.Sequence)
	return nil
}

// finish adds the partition to an engine, to resume at offset next. Its cost depends on the number of
// state records, but not on the number of instances.
func (r *Restorer) finish(e *Engine, next int64) {
	p := r.p
	p.next, p.offset = next, next-1
	p.calls.barrier, p.calls.nextBarrier = p.changes, p.changes // see storedCalls.barrier
	p.timers.Inherit(p.changes)
	r.state.Finish()
	e.add(p)
	var visits []*rkcyv1.SuspendedVisit
	stateKeys := map[*rkcyv1.SuspendedVisit]string{}
	var cancels []*rkcyv1.Cancel
	for _, key := range p.state.Keys() {
		switch k := p.state.Get(key).GetKind().(type) {
		case *rkcyv1.StateRecord_Lock:
			p.locks.Restore(k.Lock, e.env.cfg.sizeOfLock)
		case *rkcyv1.StateRecord_SuspendedVisit:
			if txnstate.IsHolder(k.SuspendedVisit.GetVisit()) { // their order does not matter, so only one is decoded at a time
				e.executor.restoreVisit(p, key, k.SuspendedVisit)
				continue
			}
			// The others are restored below, because a queue needs its locks first, and its waiters in order.
			visits, stateKeys[k.SuspendedVisit] = append(visits, k.SuspendedVisit), key
		case *rkcyv1.StateRecord_CallCursor:
			p.timers.RestoreCursor(k.CallCursor)
		case *rkcyv1.StateRecord_IdempotencyRecord:
			p.keys.running.Restore(k.IdempotencyRecord)
		case *rkcyv1.StateRecord_Cancel:
			cancels = append(cancels, k.Cancel)
		case *rkcyv1.StateRecord_Received:
			p.inbound.restore(k.Received)
		case *rkcyv1.StateRecord_Deferred:
			e.dispatcher.restoreDeferred(p, k.Deferred)
		}
	}
	p.keys.completed.Start(p.state.Get(statelog.KeyIdempotencyBounds).GetIdempotencyBounds(),
		e.env.cfg.IdempotencyFilterBytes*e.env.shares(p))
	slices.SortFunc(visits, func(a, b *rkcyv1.SuspendedVisit) int { return cmp.Compare(a.GetSequence(), b.GetSequence()) })
	for _, s := range visits {
		e.executor.restoreVisit(p, stateKeys[s], s)
	}
	// Their order of arrival is not stored. The set drops its first entry first, so that should be the first to expire.
	slices.SortFunc(cancels, func(a, b *rkcyv1.Cancel) int { return cmp.Compare(a.GetExpiresMs(), b.GetExpiresMs()) })
	for _, c := range cancels {
		p.cancels.restore(c)
	}
}

// restoreVisit restores a timer or a waiter.
func (x *executor) restoreVisit(p *partition, stateKey string, s *rkcyv1.SuspendedVisit) {
	// An invalid visit is restored all the same, with its error. It is rejected when it resumes, which releases its locks.
	err := txnstate.CheckVisit(s.GetVisit())
	if err == nil {
		x.env.remapParticipants(s.GetVisit())
	}
	p.sequence = max(p.sequence, s.GetSequence()) // new waiters must queue behind the restored ones
	if strings.HasPrefix(stateKey, string(rune(statelog.KindLoadWaiter))) {
		x.loads.restore(p, stateKey, s, err)
		return
	}
	if s.GetDueMs() > 0 || s.GetStuck() { // a timer; a lock waiter has no due time
		t := &timers.Timer{
			Sequence: s.GetSequence(), Visit: s.GetVisit(), Key: s.GetKey(), DueMs: s.GetDueMs(), Stuck: s.GetStuck(),
			Call: s.GetCall(), Inherited: s.GetCall() != nil, Err: err,
		}
		x.env.cfg.driverOf(t.Visit).Classify(t, true)
		p.timers.Restore(t)
		return
	}
	// Try to wake the waiter now. The previous owner may have released the lock in a batch that had
	// no room left to run the waiter.
	x.scheduleWake(p, p.locks.RestoreWaiter(&locktable.Waiter{
		Sequence: s.GetSequence(), Visit: s.GetVisit(), Key: s.GetKey(), Write: s.GetAccess() == rkcyv1.Access_ACCESS_WRITE,
		Placeholder: s.GetPlaceholder(), Err: err,
	}))
}
