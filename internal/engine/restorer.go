package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Restorer rebuilds a partition from its state and storage topics. A takeover has these steps:
//
//  1. Pass the records of the state partition to AddState.
//  2. If the Checkpoint names a writer, seal its journal, replay the Tail, and Follow it. Then pass the
//     new state records to AddState.
//  3. Call SetApplied, and pass the storage records after the applied offset to AddChange.
//  4. Write the checkpoint of a Bid, and Decide the bid.
//  5. Pass a winning bid to Engine.Adopt.
//
// A Restorer is independent of any engine until step 5, which takes no time per instance.
type Restorer struct {
	p *partition
	// stamps has the newest stamp of each key of the state topic, and floor that of the last
	// snapshot.
	stamps map[string]uint64
	floor  uint64
	// checkpoint is the current one among the records read so far.
	checkpoint Checkpoint
	// read is the offset after the last state record.
	read int64
	// truncated reports that state records were deleted and no complete snapshot has followed yet.
	truncated bool
	// snapshots have the keys that are missing of each, by stamp.
	snapshots map[uint64]*snapshotRead
	changes   record.Sequence
	last      rkcyv1.Change // reused
	parked    []*parked
	cancels   []*rkcyv1.Cancel
}

// snapshotRead is what was read of a snapshot. One of which a part never arrived does not count.
type snapshotRead struct {
	records int
	seen    map[string]bool
}

// NewRestorer returns a restorer for a process partition of c.
func NewRestorer(tp record.TopicPartition, c *Concern) *Restorer {
	return newRestorer(newPartition(tp, c), 0)
}

// newRestorer returns one for a partition whose primary target has the storage records up to
// the number watermark.
func newRestorer(p *partition, watermark uint64) *Restorer {
	r := &Restorer{p: p, stamps: map[string]uint64{}, snapshots: map[uint64]*snapshotRead{}}
	r.SetApplied(watermark)
	return r
}

// SetApplied sets the number of the last change that the primary target has. Call it before AddChange.
func (r *Restorer) SetApplied(number uint64) {
	r.p.changes = number
	r.p.instances.Advance(number)
	r.changes.Begin(number)
}

// checkComplete returns a DATA_LOSS error if state records before the offset end are missing.
func (r *Restorer) checkComplete(state record.TopicPartition, end int64) error {
	if r.truncated || r.read < end {
		return txn.Errorf(errcode.DataLoss, "%s[%d] lacks records that no snapshot replaces; %s", state.Topic, state.Partition, dataLossRemedy)
	}
	return nil
}

// Reserve allocates room for instances. Call it before AddChange. Growing the map would take a
// seventh of a large takeover.
func (r *Restorer) Reserve(instances int64) { r.p.instances.Reserve(int(max(instances, 0))) }

// SetBacklog sets the end offset of the process partition. Timers do not fire before the engine has
// reached it, because an earlier record may cancel them.
func (r *Restorer) SetBacklog(end int64) { r.p.backlog = end }

// Checkpoint returns the current checkpoint among the state records so far.
func (r *Restorer) Checkpoint() Checkpoint { return r.checkpoint }

// StateOffset returns the offset after the last state record.
func (r *Restorer) StateOffset() int64 { return r.read }

// Size returns the number of live state records and of instances.
func (r *Restorer) Size() (state, instances int) { return len(r.p.state.live), r.p.instances.Len() }

// CheckState returns a DATA_LOSS error if state records before the offset end are missing.
func (r *Restorer) CheckState(end int64) error { return r.checkComplete(r.p.stateTP(), end) }

// CheckChanges returns a DATA_LOSS error if changes up to the sequence number committed are missing.
func (r *Restorer) CheckChanges(committed uint64) error {
	if p := r.p; p.changes < committed {
		return txn.Errorf(errcode.DataLoss, "%s[%d] lacks change %d of the %d that were committed; %s",
			p.concern.Topics.Storage, p.tp.Partition, p.changes+1, committed, dataLossRemedy)
	}
	return nil
}

// Bid returns a bid for the epoch that begins with first; see Checkpoint.Successor.
func (r *Restorer) Bid(first Checkpoint) *Bid {
	return &Bid{Partition: r.p.tp, State: r.p.stateTP(), First: first, ReadOffset: r.read, restorer: r}
}

// AddState applies the next record of the state partition. Of the records with one key, the one with
// the highest sequence number counts, because those of a former owner can arrive late.
func (r *Restorer) AddState(rec record.Record) error {
	s := r.p.state
	s.records++
	r.truncated, r.read = r.truncated || rec.Offset > r.read, rec.Offset+1
	key := string(rec.Key)
	if key == CheckpointKey {
		return r.checkpoint.Read(rec)
	}
	if r.p.concern != nil && r.p.concern.Retired != nil {
		return nil // the state has moved to the next generation
	}
	record := &rkcyv1.StateRecord{}
	if len(rec.Value) > 0 {
		err := proto.Unmarshal(rec.Value, record)
		if err == nil {
			err = checkState(record)
		}
		if err != nil {
			return fmt.Errorf("state record at %s[%d]@%d: %w", rec.Topic, rec.Partition, rec.Offset, err)
		}
	}
	if begin := record.GetSnapshot(); begin != nil {
		if r.snapshots[rec.Sequence] == nil {
			r.snapshots[rec.Sequence] = &snapshotRead{int(begin.GetRecords()), map[string]bool{}}
		}
		r.replace(rec.Sequence)
		return nil
	}
	if rec.Sequence >= max(r.floor, r.stamps[key]) {
		r.stamps[key] = rec.Sequence
		if record.GetKind() == nil {
			delete(s.live, key)
		} else {
			s.live[key] = record
		}
	}
	if part := r.snapshots[rec.Sequence]; part != nil && record.GetKind() != nil {
		part.seen[key] = true
		r.replace(rec.Sequence)
	}
	return nil
}

// replace drops what is older than a snapshot once all of that was read.
func (r *Restorer) replace(stamp uint64) {
	part := r.snapshots[stamp]
	if len(part.seen) < part.records || stamp <= r.floor {
		return
	}
	r.floor, r.p.state.records, r.truncated = stamp, part.records+1, false
	for key, was := range r.stamps {
		if was < stamp {
			delete(r.p.state.live, key)
			delete(r.stamps, key)
		}
	}
}

// checkState returns an error unless finish can take the record.
func checkState(record *rkcyv1.StateRecord) (err error) {
	switch k := record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		_, err = protocol.IDFromBytes(k.Lock.GetTxnId())
	case *rkcyv1.StateRecord_SuspendedVisit:
		// An older processor must not end what it does not understand.
		if err = checkWire(k.SuspendedVisit.GetVisit().GetTxn()); err == nil {
			_, err = protocol.IDFromBytes(k.SuspendedVisit.GetVisit().GetTxn().GetId())
		}
	case *rkcyv1.StateRecord_Cancel:
		_, err = protocol.IDFromBytes(k.Cancel.GetTxnId())
	case *rkcyv1.StateRecord_IdempotencyRecord, *rkcyv1.StateRecord_IdempotencyBounds, *rkcyv1.StateRecord_Received, *rkcyv1.StateRecord_Snapshot, *rkcyv1.StateRecord_ReadEpoch:
	case *rkcyv1.StateRecord_Deferred:
	case *rkcyv1.StateRecord_Related:
		err = txnplan.CheckKey(k.Related.GetParent())
	default:
		err = errors.New("a kind that is not known here")
	}
	return err
}

// AddChange applies the next record of the storage partition.
func (r *Restorer) AddChange(rec record.Record) error {
	if !r.changes.Take(&rec) {
		return nil
	}
	c := &r.last
	if err := wire.ChangeInto(c, rec.Value); err != nil {
		return fmt.Errorf("storage record at %s[%d]@%d: %w", rec.Topic, rec.Partition, rec.Offset, err)
	}
	if block := c.GetIdempotency(); block != nil {
		r.p.changes = rec.Sequence
		r.p.claims.completed.Restore(rec.Sequence, block)
		return nil
	}
	after := c.GetAfter()
	if after == nil {
		after = &rkcyv1.Instance{}
	}
	// A copy, since the record around it is as large again and would stay.
	after.Value = bytes.Clone(after.GetValue())
	r.p.changes = rec.Sequence
	r.p.instances.Restore(c.GetKey(), after, rec.Sequence)
	if r.p.concern.Commands.Definition.Keep != nil { // another program may have changed its columns since
		r.p.instances.MarkStale(c.GetKey())
	}
	return nil
}

// finish hands the partition to its engine, to go on at offset next of the
// process partition. It takes time by the size of the state, not by the number
// of instances.
func (r *Restorer) finish(e *Engine, next int64) {
	p := r.p
	p.next, p.at = next, next-1
	e.add(p)
	for _, key := range slices.Sorted(maps.Keys(p.state.live)) {
		p.state.journaled[key], p.state.saved[key] = true, true
		r.restoreState(e, p.state.live[key])
	}
	p.noteCut(e.cut)
	slices.SortFunc(r.parked, func(a, b *parked) int { return cmp.Compare(a.sequence, b.sequence) })
	for _, w := range r.parked {
		if w.fault == nil {
			e.remapParticipants(w.visit)
		}
		p.sequence = max(p.sequence, w.sequence)
		if w.timed {
			p.timers.add(w)
			continue
		}
		s := e.slot(p, w.key)
		request := requestOf(w.visit, w.write)
		request.Ghost = w.restart
		p.park(s, request, w)
		// Normally a hold is in front of it. If none is, it goes on now.
		e.woken = append(e.woken, wake{p, s})
	}
	p.claims.completed.Start(p.state.live[stateBounds].GetIdempotencyBounds(), e.cfg.IdempotencyFilterBytes)
	slices.SortFunc(r.cancels, func(a, b *rkcyv1.Cancel) int { return cmp.Compare(a.GetExpiresMs(), b.GetExpiresMs()) })
	for _, c := range r.cancels {
		p.cancels.add(txn.ID(c.GetTxnId()), c.GetExpiresMs())
	}
}

func (r *Restorer) restoreState(e *Engine, record *rkcyv1.StateRecord) {
	p := r.p
	switch k := record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		id := txn.ID(k.Lock.GetTxnId())
		h := &hold{
			id: id, attempt: k.Lock.GetAttempt(), visit: k.Lock.GetVisit(), key: k.Lock.GetKey(),
			age:   protocol.Age{SubmitMs: k.Lock.GetSubmitTimeMs(), ID: id},
			write: k.Lock.GetAccess() == rkcyv1.Access_ACCESS_WRITE,
		}
		if k.Lock.GetIntent() != nil {
			h.pending = k.Lock.GetIntent()
			h.change = &rkcyv1.Change{
				Key: h.key, After: h.pending, TxnId: id[:], Attempt: h.attempt, Visit: h.visit,
				EffectiveTimeMs: k.Lock.GetEffectiveTimeMs(), Before: k.Lock.Before, Events: k.Lock.GetEvents(),
			}
		}
		p.addHold(h)
		e.resize(p, h)
		e.slot(p, h.key).queue.Grant(protocol.Request{Age: h.age, Write: h.write})
		if h.write {
			p.instances.AddIntent(h.key, id)
		}
	case *rkcyv1.StateRecord_SuspendedVisit:
		r.parked = append(r.parked, &parked{
			sequence: k.SuspendedVisit.GetSequence(), visit: k.SuspendedVisit.GetVisit(), key: k.SuspendedVisit.GetKey(),
			write: k.SuspendedVisit.GetAccess() == rkcyv1.Access_ACCESS_WRITE, restart: k.SuspendedVisit.GetPlaceholder(),
			fault: protocol.CheckVisit(k.SuspendedVisit.GetVisit()),
			timed: k.SuspendedVisit.GetDueMs() > 0 || k.SuspendedVisit.GetStuck(), dueMs: k.SuspendedVisit.GetDueMs(), stuck: k.SuspendedVisit.GetStuck(), at: -1,
			calling: k.SuspendedVisit.GetCall(), restored: k.SuspendedVisit.GetCall() != nil,
		})
	case *rkcyv1.StateRecord_IdempotencyRecord:
		p.claims.restore(k.IdempotencyRecord)
	case *rkcyv1.StateRecord_Cancel:
		r.cancels = append(r.cancels, k.Cancel)
	case *rkcyv1.StateRecord_Received:
		p.inbound.restore(k.Received)
	case *rkcyv1.StateRecord_Deferred:
		e.restoreDeferred(p, k.Deferred)
	case *rkcyv1.StateRecord_Related:
		e.restoreRelated(p, k.Related)
	case *rkcyv1.StateRecord_ReadEpoch:
		e.cutAt(k.ReadEpoch.GetNumber())
	}
}
