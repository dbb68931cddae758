package engine

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Move describes the repartitioning of a Concern from one set of topics to another.
type Move struct {
	Concern string
	// Generation is the generation of From.
	Generation uint32
	From       Topics
	To         Topics
	// Partitions is the partition count of the new topics, and FromPartitions the count of the old
	// ones.
	Partitions, FromPartitions int32
	// Partitioner maps the Concern's keys to partitions.
	Partitioner logrecord.Partitioner
	// MaxBytes limits the size of the moved records, which are all kept in memory. The default is
	// 256 MiB.
	MaxBytes int64
}

// Mover computes the initial records of a Concern's new partitions from the records of its old
// ones. It does no I/O and is not safe for concurrent use.
//
// For each old partition, pass it all state records, the storage records from the primary target's
// applied offset, and the process records from the committed offset. Only edges may write to the
// old partitions during the move.
type Mover struct {
	move  Move
	parts []movedPartition
	// changes maps each logrecord.Subject to its last storage record that the primary target has not
	// applied. The order slice lists those keys in order of first appearance.
	changes map[string]logrecord.Record
	order   []string
	// blocks are the new storage records for the unflushed idempotency records.
	blocks  []logrecord.Record
	numbers []uint64 // last storage sequence number of each new partition
	bytes   int64
}

type movedPartition struct {
	state   *Restorer
	changes logrecord.Sequence
	process []logrecord.Record
	// end is the offset after the last storage record that is not a duplicate.
	end int64
	// number is the sequence number of that record.
	number uint64
}

// NewMover returns a mover, given the primary target's applied offset for each old partition.
func NewMover(m Move, applied []logrecord.AppliedOffset) *Mover {
	m.MaxBytes = cmp.Or(m.MaxBytes, 256<<20)
	mv := &Mover{
		move: m, changes: map[string]logrecord.Record{}, parts: make([]movedPartition, m.FromPartitions),
		numbers: make([]uint64, m.Partitions),
	}
	for i := range mv.parts {
		tp := logrecord.TopicPartition{Topic: m.From.Process, Partition: int32(i)} // the value is below FromPartitions
		mv.parts[i] = movedPartition{state: NewRestorer(tp, nil), end: applied[i].Next, number: applied[i].Number}
		mv.parts[i].changes.Begin(applied[i].Number)
	}
	return mv
}

func (m *Mover) partition(key string) int32 {
	return m.move.Partitioner.Partition(key, m.move.Partitions)
}

// State adds the next state record of an old partition.
func (m *Mover) State(r logrecord.Record) error {
	if err := m.parts[r.Partition].state.AddState(r); err != nil {
		return txn.Errorf(errcode.DataLoss, "%w", err)
	}
	return nil
}

// Change adds the next storage record of an old partition, starting at the applied offset.
func (m *Mover) Change(r logrecord.Record) error {
	p := &m.parts[r.Partition]
	isNext := p.changes.Take(&r)
	if !isNext { // a duplicate, or ahead of a change that is sent again
		return nil
	}
	p.end, p.number = r.Offset+1, r.Sequence
	c, err := logrecord.DecodeChange(r.Value)
	if err != nil {
		return txn.Errorf(errcode.DataLoss, "storage record at %s[%d]@%d: %w", r.Topic, r.Partition, r.Offset, err)
	}
	if block := c.GetOutcomes(); block != nil {
		return m.moveBlock(block, c.GetCutNumber())
	}
	// A copy keeps the new owner from relying on the database until that has the original. This matters for instances and
	// scheduled calls. Only storage workers need the other Pending records, and those read all generations.
	subject, key := logrecord.Subject(c), c.GetKey()
	if subject == "" {
		return nil
	}
	recordKey := []byte(key)
	if pending := c.GetPending(); pending != nil {
		key, recordKey = pending.GetKey(), internalKey()
	}
	// Only the last change of each instance or call is needed, because the copies only fill the new owner's memory.
	old, known := m.changes[subject]
	if !known {
		m.order = append(m.order, subject)
	}
	m.changes[subject] = logrecord.Record{
		// Do not retain the whole aggregated record.
		Topic: m.move.To.Storage, Partition: m.partition(key), Key: recordKey, Value: bytes.Clone(r.Value),
		// Storage workers and change handlers apply only the original.
		Headers: append(r.Headers, logrecord.Header{Key: logrecord.Again}),
	}
	return m.grow(int64(len(r.Value) - len(old.Value)))
}

// Process adds the next unprocessed record of an old process partition.
func (m *Mover) Process(r logrecord.Record) error {
	p := &m.parts[r.Partition]
	p.process = append(p.process, r)
	return m.grow(int64(len(r.Value)))
}

func (m *Mover) grow(n int64) error {
	m.bytes += n
	if m.bytes > m.move.MaxBytes {
		return txn.Errorf(errcode.FailedPrecondition,
			"more than %d MiB of Concern %s are waiting for the primary storage target or for a processor, "+
				"which is too much to move at once; try again once they have caught up",
			m.move.MaxBytes>>20, m.move.Concern)
	}
	return nil
}

// StorageEnds returns the offset after the last storage record of each old partition. A target must
// reach these offsets before it starts on the new generation.
func (m *Mover) StorageEnds() []int64 {
	ends := make([]int64, len(m.parts))
	for i, p := range m.parts {
		ends[i] = p.end
	}
	return ends
}

// Check returns an error if state records or changes of an old partition are missing. Call it after
// adding all records.
func (m *Mover) Check(partition int32, s Settled) error {
	p := &m.parts[partition]
	if err := p.state.checkComplete(logrecord.TopicPartition{Topic: m.move.From.State, Partition: partition}, s.StateEnd); err != nil {
		return err
	}
	// The missing change is in neither the log nor, as far as we know, the database. The new owner would load a stale row.
	if p.number < s.Changes {
		return txn.Errorf(errcode.FailedPrecondition, "%s[%d] no longer has change %d, and the storage group does not show it as applied; "+
			"start the storage worker of the primary target, which repairs the group's offsets, and try again",
			m.move.From.Storage, partition, p.number+1)
	}
	return nil
}

// Checkpoints returns the first checkpoints of the new partitions. Write them after the records
// that Records returned. The argument maps each partition to the offset of the last such record.
func (m *Mover) Checkpoints(last map[logrecord.TopicPartition]int64) []logrecord.Record {
	var out []logrecord.Record
	for i := range m.move.Partitions {
		c := Checkpoint{Epoch: 1, Changes: m.numbers[i]}
		if at, written := last[logrecord.TopicPartition{Topic: m.move.To.Storage, Partition: i}]; written {
			c.StorageEnd = at + 1
		}
		out = append(out, c.Record(logrecord.TopicPartition{Topic: m.move.To.State, Partition: i}))
	}
	return out
}

// Report returns the final cut report of the old partitions, which declares them released. The settled
// argument holds their final positions, indexed by partition. The report must be in the cut topic before the
// new generation is published.
func (m *Mover) Report(settled []Settled) *rkcyv1.CutReport {
	r := &rkcyv1.CutReport{Closes: true}
	for i := range m.move.FromPartitions {
		s := settled[i]
		r.Partitions = append(r.Partitions, &rkcyv1.PartitionReport{
			Concern: m.move.Concern, Generation: m.move.Generation, Partition: i, Count: m.move.FromPartitions,
			Epoch: s.Epoch, Start: s.Changes, Changes: s.Changes, Locked: m.parts[i].state.p.hasSavedLocks(), Released: true,
		})
	}
	return r
}

// Settled is the final position of a process partition after its owner has stopped and its journal
// has been recovered.
type Settled struct {
	// Epoch is the ownership epoch that the recovery has begun.
	Epoch uint64
	// Next is the offset of the next process record.
	Next int64
	// Changes is the sequence number of the last change.
	Changes uint64
	// StateEnd and StorageEnd are the offsets after all records that processors have committed.
	StateEnd, StorageEnd int64
}

// Moved counts the moved records by kind.
type Moved struct {
	State, Changes, Process int
}

// Records returns the records to write to the new topics, in order, and their counts.
func (m *Mover) Records() ([]logrecord.Record, Moved, error) {
	var out []logrecord.Record
	var n Moved
	bounds := &rkcyv1.IdempotencyBounds{}
	var waiting []*rkcyv1.SuspendedVisit
	var deferred []logrecord.Record
	stateKeys := map[*rkcyv1.SuspendedVisit]string{}
	put := func(partition int32, key string, rec *rkcyv1.StateRecord) error {
		value, err := proto.Marshal(rec)
		if err != nil {
			return fmt.Errorf("state record: %w", err)
		}
		n.State++
		out = append(out, logrecord.Record{Topic: m.move.To.State, Partition: partition, Key: []byte(key), Value: value})
		return m.grow(int64(len(value)))
	}
	everywhere := func(key string, record *rkcyv1.StateRecord) (err error) {
		for i := range m.move.Partitions {
			err = errors.Join(err, put(i, key, record))
		}
		return err
	}
	for _, p := range m.parts {
		live := p.state.p.state
		for _, key := range live.Keys() {
			rec := live.Get(key)
			var err error
			switch k := rec.GetKind().(type) {
			case *rkcyv1.StateRecord_Lock:
				err = put(m.partition(k.Lock.GetKey()), key, rec)
			case *rkcyv1.StateRecord_SuspendedVisit: // they are renumbered below
				waiting = append(waiting, k.SuspendedVisit)
				stateKeys[k.SuspendedVisit] = key
			case *rkcyv1.StateRecord_IdempotencyRecord:
				err = put(m.partition(txnstate.CoordinatorKey(k.IdempotencyRecord.GetKey())), key, rec)
			case *rkcyv1.StateRecord_IdempotencyBounds:
				// The keys of an old partition can go to any new one, so all get the union.
				idempotency.Extend(bounds, k.IdempotencyBounds)
			case *rkcyv1.StateRecord_Received: // it decides below which of the unread records are duplicates
				p.state.p.inbound.restore(k.Received)
			case *rkcyv1.StateRecord_Deferred: // the state keys are sorted, so the deferred messages keep their order
				deferred = append(deferred, logrecord.Record{Key: k.Deferred.GetKey(), Value: k.Deferred.GetValue()})
			case *rkcyv1.StateRecord_CallCursor: // see callCursor
			case *rkcyv1.StateRecord_Cancel:
				err = everywhere(key, rec) // the transaction may arrive at any partition
			default:
				err = txn.Errorf(errcode.DataLoss, "unknown kind of state record: %T", k)
			}
			if err != nil {
				return nil, n, err
			}
		}
	}
	if proto.Size(bounds) > 0 {
		if err := everywhere(statelog.KeyIdempotencyBounds, boundsRecord(bounds)); err != nil {
			return nil, n, err
		}
	}
	if cursor := m.callCursor(waiting); cursor != nil {
		if err := everywhere(statelog.KeyCallCursor, cursor); err != nil {
			return nil, n, err
		}
	}
	// All waiters for an instance come from the same old partition, so sorting preserves their
	// order.
	slices.SortStableFunc(waiting, func(a, b *rkcyv1.SuspendedVisit) int { return cmp.Compare(a.GetSequence(), b.GetSequence()) })
	for i, w := range waiting {
		key := stateKeys[w]
		w = proto.CloneOf(w)
		w.Sequence = uint64(i) + 1 // the numbers of different old partitions may collide
		if err := put(m.partition(w.GetKey()), key,
			&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: w}}); err != nil {
			return nil, n, err
		}
	}
	out = append(out, m.blocks...)
	for _, key := range m.order {
		r := m.changes[key]
		m.numbers[r.Partition]++
		r.Sequence = m.numbers[r.Partition]
		out = append(out, r)
	}
	n.Changes = len(m.order)
	// Every new partition inherits the request numbers of all old ones, because a late request to
	// an old topic can be forwarded to any new partition.
	requests, counts := newInbound(), make([]uint64, m.move.Partitions)
	// No real partition has this writer id, so its numbers collide with no others.
	self := writerid.Partition(m.move.To.Process, -1)
	for _, r := range deferred { // deferred messages must precede the unread records
		for _, moved := range rerouted(r, m.move.Concern, m.move.To.Process, m.move.Partitioner, m.move.Partitions) {
			counts[moved.Partition]++
			moved.Writer, moved.Sequence = self, counts[moved.Partition]
			n.Process++
			out = append(out, moved)
		}
	}
	for i := range m.parts {
		in := m.parts[i].state.p.inbound
		for _, r := range m.parts[i].process {
			// No limits apply, because an eviction would make later records uncertain.
			v, lost := in.receive(&r, math.MaxInt, math.MaxInt)
			if lost != nil {
				return nil, n, m.errGap(i, lost)
			}
			if v != accepted && v != uncertain { // a duplicate, or early and sent again later; a gap that stays open fails below
				continue
			}
			for _, moved := range rerouted(r, m.move.Concern, m.move.To.Process, m.move.Partitioner, m.move.Partitions) {
				if v == uncertain { // keep the old sequence number, so that the new partition dead-letters the record
					moved.Writer, moved.Sequence = r.Writer, r.Sequence
				} else {
					counts[moved.Partition]++
					moved.Writer, moved.Sequence = self, counts[moved.Partition]
				}
				n.Process++
				out = append(out, moved)
			}
		}
		if gaps := in.gaps(); len(gaps) > 0 {
			return nil, n, m.errGap(i, gaps[0])
		}
		requests.inheritRequests(in)
	}
	requests.evictEdges(maxEdges)
	var err error
	requests.flush(func(key string, record *rkcyv1.StateRecord) {
		if record != nil && err == nil {
			err = everywhere(key, record)
		}
	})
	if err != nil {
		return nil, n, err
	}
	return out, n, nil
}

// callCursor returns the cursor of every new partition, or nil if the Concern has no scheduled calls. It is the earliest of
// the old ones, because the stored calls of an old partition can belong to any new one.
func (m *Mover) callCursor(waiting []*rkcyv1.SuspendedVisit) *rkcyv1.StateRecord {
	first, base := txnstate.LastCallOrder(), uint64(0)
	for _, p := range m.parts {
		c := p.state.p.state.Get(statelog.KeyCallCursor).GetCallCursor()
		if cursor := timers.CursorOf(c); cursor.Before(first) {
			first = cursor
		}
		// The new partitions count their changes from 0, and their calls must still follow the old ones.
		base = max(base, callPosition(c.GetBase(), p.number, 0, m.move.FromPartitions))
	}
	hasHolders := slices.ContainsFunc(waiting, func(w *rkcyv1.SuspendedVisit) bool { return txnstate.IsHolder(w.GetVisit()) })
	// Calls in memory need the record too, for its base.
	if first == txnstate.LastCallOrder() && !hasHolders {
		return nil
	}
	return timers.CursorRecord(first, base)
}

// errGap reports that an old partition lacks messages. Only a processor can dead-letter them.
func (m *Mover) errGap(partition int, g *gap) error {
	return txn.Errorf(errcode.FailedPrecondition,
		"%s[%d] is missing %v; run \"status\", apply the remedy that it names, and try again",
		m.move.From.Process, partition, g)
}

// moveBlock redistributes a block of idempotency records that the primary database does not have yet. It
// builds one new block for each new partition that coordinates any of the keys.
func (m *Mover) moveBlock(block *rkcyv1.OutcomeBlock, cutNumber uint64) error {
	records, err := idempotency.Records(block)
	if err != nil {
		return txn.Errorf(errcode.DataLoss, "storage topic %s: %w", m.move.From.Storage, err)
	}
	builders := make([]idempotency.Builder, m.move.Partitions)
	for _, rec := range records {
		if r := rec.GetOutcome(); rec.GetKey() != "" && r != nil { // databases get the rest from the old generation
			idempotency.StripDetails(r)
			to := &builders[m.partition(txnstate.CoordinatorKey(rec.GetKey()))]
			to.Add(idempotency.DigestOf(rec.GetKey()), rec, serialized(codec.Append(nil, r)))
		}
	}
	for i := range m.move.Partitions {
		if builders[i].Empty() {
			continue
		}
		m.numbers[i]++
		// Reuse the block's original time, so that the database indexes each idempotency key in the same way
		// as before. The old partition's IdempotencyBounds, which tell whether a key needs a database lookup,
		// then remain valid for these keys.
		moved := builders[i].Finish(block.GetTimeMs())
		moved.History = block.GetHistory()
		r := blockRecord(nil, m.move.To.Storage, i, m.numbers[i], cutNumber, moved)
		r.Headers = []logrecord.Header{{Key: logrecord.Again}}
		m.blocks = append(m.blocks, r)
		if err := m.grow(int64(len(r.Value))); err != nil {
			return err
		}
	}
	return nil
}
