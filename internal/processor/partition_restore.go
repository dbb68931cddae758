package processor

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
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

// restorer rebuilds a partition from its state and storage topics. Feed it all
// state records, then the storage records from the watermark to the end, then call finish. It is pure, and used by one goroutine
// at a time: all that grows with the number of instances is done before finish,
// which is for the goroutine of the engine.
type restorer struct {
	p *partition
	// stamps has the newest stamp of each key of the state topic, and floor that of the last
	// snapshot.
	stamps map[string]uint64
	floor  uint64
	// checkpoint is the current one among the records read so far.
	checkpoint checkpoint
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
	// cache has the instances until the engine takes them over.
	cache *cache
}

// snapshotRead is what was read of a snapshot. One of which a part never arrived does not count.
type snapshotRead struct {
	records int
	seen    map[string]bool
}

// newRestorer returns one for a partition whose primary target has the storage records up to
// the number watermark.
func newRestorer(p *partition, watermark uint64) *restorer {
	r := &restorer{p: p, stamps: map[string]uint64{}, snapshots: map[uint64]*snapshotRead{}, cache: newCache(math.MaxInt64)}
	r.setApplied(watermark)
	return r
}

// setApplied sets the number of the last change that the primary target has. Call it before change.
func (r *restorer) setApplied(number uint64) {
	r.p.watermark, r.p.changes = number, number
	r.changes.Begin(number)
}

// checkComplete returns a DATA_LOSS error if state records before the offset end are missing.
func (r *restorer) checkComplete(state record.TopicPartition, end int64) error {
	if r.truncated || r.read < end {
		return txn.Errorf(errcode.DataLoss, "%s[%d] lacks records that no snapshot replaces; %s", state.Topic, state.Partition, dataLossRemedy)
	}
	return nil
}

// reserve makes room for instances before any is read. Growing the map takes a seventh of a large takeover.
func (r *restorer) reserve(instances int64) {
	n := max(instances, 0)
	r.p.instances, r.p.overlay = make(map[string]*entry, n), make([]overlayItem, 0, n)
	r.p.mirror = newMirror(r.p.instances)
}

// stateRecord takes one record of the state partition. Of one key the newest counts, in
// whatever order they come: a former owner may have sent the others late.
func (r *restorer) stateRecord(rec record.Record) error {
	s := r.p.state
	s.records++
	r.truncated, r.read = r.truncated || rec.Offset > r.read, rec.Offset+1
	key := string(rec.Key)
	if key == CheckpointKey {
		return r.checkpoint.read(rec)
	}
	if r.p.concern != nil && r.p.concern.retired != nil {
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
func (r *restorer) replace(stamp uint64) {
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

// change takes one record of the storage partition, in order.
func (r *restorer) change(rec record.Record) error {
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
	en := r.cache.put(r.p, c.GetKey(), after)
	r.p.mirror.set(en, after)
	r.p.changes = rec.Sequence
	r.cache.change(en, func() { en.change = rec.Sequence })
	r.p.overlaid(rec.Sequence, en)
	if r.p.concern.commands.def.Keep != nil { // another program may have changed its columns since
		r.p.outdated[c.GetKey()] = true
	}
	return nil
}

// finish hands the partition to its engine, to go on at offset next of the
// process partition. It takes time by the size of the state, not by the number
// of instances.
func (r *restorer) finish(e *engine, next int64) {
	p := r.p
	p.next, p.at = next, next-1
	e.add(p)
	e.cache.join(r.cache)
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
	p.claims.completed.Start(p.state.live[stateBounds].GetIdempotencyBounds(), e.cfg.keyFilterBytes)
	slices.SortFunc(r.cancels, func(a, b *rkcyv1.Cancel) int { return cmp.Compare(a.GetExpiresMs(), b.GetExpiresMs()) })
	for _, c := range r.cancels {
		p.cancels.add(txn.ID(c.GetTxnId()), c.GetExpiresMs())
	}
}

func (r *restorer) restoreState(e *engine, record *rkcyv1.StateRecord) {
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
			p.mirror.hold(h.key, id)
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
