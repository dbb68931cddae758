package processor

import (
	"cmp"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckpointKey is the key of checkpoint records in a state partition.
const CheckpointKey = "checkpoint"

// checkpoint is the position from which a new owner resumes a process partition. It is stored in
// the state partition as an rkcyv1.Checkpoint, which documents the fields. The zero value stands for
// a partition that has never had an owner. See "Checkpoints" in docs/design.md.
type checkpoint struct {
	epoch, sequence uint64
	next            int64
	changes         uint64
	storageEnd      int64
	announcement    int64
	writer          uint64
	journal         record.TopicPartition
	from            int64
	crashes         uint32
	suspects        []suspect
}

// journalPosition is an offset in the journal of a writer. The zero value means that no journal is needed.
type journalPosition struct {
	writer  uint64
	journal record.TopicPartition
	from    int64
}

// record returns the checkpoint as a record of a state partition.
func (c checkpoint) record(state record.TopicPartition) record.Record {
	suspects := make([]*rkcyv1.Suspect, len(c.suspects))
	for i, s := range c.suspects {
		suspects[i] = &rkcyv1.Suspect{TxnId: s.txn[:], Visit: s.visit, Undo: s.undo, Attempts: s.attempts, LastMs: s.lastMs}
	}
	value := serialized(proto.Marshal(&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Checkpoint{Checkpoint: &rkcyv1.Checkpoint{
		Epoch: c.epoch, Sequence: c.sequence, Next: c.next, Changes: c.changes, StorageEnd: c.storageEnd, Announcement: c.announcement,
		Writer: c.writer, JournalTopic: c.journal.Topic, JournalPartition: c.journal.Partition, JournalOffset: c.from,
		Crashes: c.crashes, Suspects: suspects,
	}}}))
	return record.Record{Topic: state.Topic, Partition: state.Partition, Key: []byte(CheckpointKey), Value: value}
}

// read updates c with the next record of a state partition. The highest (epoch, sequence) is current.
// Of equal ones the first is, which decides the race between two workers for an epoch.
func (c *checkpoint) read(r record.Record) error {
	if string(r.Key) != CheckpointKey {
		return nil
	}
	rec := &rkcyv1.StateRecord{}
	err := proto.Unmarshal(r.Value, rec)
	m := rec.GetCheckpoint()
	if err != nil || m == nil {
		return txn.Errorf(errcode.DataLoss, "%s[%d]@%d is not a valid checkpoint; only processors may write to a state topic", r.Topic, r.Partition, r.Offset)
	}
	if cmp.Or(cmp.Compare(m.GetEpoch(), c.epoch), cmp.Compare(m.GetSequence(), c.sequence)) > 0 {
		*c = checkpoint{
			epoch: m.GetEpoch(), sequence: m.GetSequence(), next: m.GetNext(), changes: m.GetChanges(), storageEnd: m.GetStorageEnd(),
			writer: m.GetWriter(), journal: record.TopicPartition{Topic: m.GetJournalTopic(), Partition: m.GetJournalPartition()}, from: m.GetJournalOffset(),
			crashes: m.GetCrashes(), announcement: m.GetAnnouncement(),
		}
		for _, s := range m.GetSuspects() {
			id := suspectID{visit: s.GetVisit(), undo: s.GetUndo()}
			copy(id.txn[:], s.GetTxnId())
			c.suspects = append(c.suspects, suspect{suspectID: id, attempts: s.GetAttempts(), lastMs: s.GetLastMs()})
		}
	}
	return nil
}

// position returns the group offset that mirrors the checkpoint. It shows the lag and bounds the retention of
// the process partition; no owner reads it.
func (c checkpoint) position() kafka.Position {
	return kafka.Position{Offset: c.next, Metadata: fmt.Sprint("epoch ", c.epoch)}
}

// tailStart returns where the commits begin that the checkpoint does not cover.
func (c checkpoint) tailStart() journalPosition { return journalPosition{c.writer, c.journal, c.from} }

// follow advances the checkpoint to the end of its writer's tail. last has the offset of the last
// record that the replay of the tail wrote to each partition.
func (c checkpoint) follow(tp, storage record.TopicPartition, t *tail, last map[record.TopicPartition]int64) checkpoint {
	if p, touched := t.parts[tp]; touched {
		c.next, c.changes = max(c.next, p.next), max(c.changes, p.number)
	}
	if at, ok := last[storage]; ok {
		c.storageEnd = max(c.storageEnd, at+1)
	}
	return c
}

// successor returns the first checkpoint of the next epoch, whose owner commits to the journal at j.
// The writer of c must be sealed, and c must have followed its tail.
func (c checkpoint) successor(j journalPosition) checkpoint {
	c.epoch, c.sequence = c.epoch+1, 0
	c.writer, c.journal, c.from = j.writer, j.journal, j.from
	return c
}

// bid is an attempt to begin a new epoch of a partition: a compare-and-set through the order of the
// state partition. The bid wins if its checkpoint is the first of that epoch in the log.
type bid struct {
	state record.TopicPartition
	first checkpoint
	// read is the offset up to which the bidder has read the state partition.
	read int64
	// restorer, if not nil, receives the state records between read and the bid.
	restorer *restorer

	// offset is where the checkpoint was written, and err is nil if the bid has won.
	offset int64
	err    error
}

// decide returns nil if the bid, which was acknowledged at b.offset, has won. scan reads a range of
// the state partition; it is called only if other records precede the bid.
func (b *bid) decide(scan func(from, end int64, fn func(record.Record) error) error) error {
	next := b.read
	if next < b.offset {
		var rival checkpoint
		err := scan(next, b.offset, func(r record.Record) error {
			if r.Offset == next {
				next++
			}
			if b.restorer != nil {
				if err := b.restorer.stateRecord(r); err != nil {
					return err
				}
			}
			return rival.read(r)
		})
		if err != nil {
			return err
		}
		if rival.epoch >= b.first.epoch {
			return fmt.Errorf("%s[%d]: another worker began epoch %d first", b.state.Topic, b.state.Partition, b.first.epoch)
		}
	}
	if next != b.offset {
		return fmt.Errorf("%s[%d] no longer has offset %d, where another worker may have begun epoch %d", b.state.Topic, b.state.Partition, next, b.first.epoch)
	}
	return nil
}

// begin makes the partition that of the owner whose bid has won.
func (p *partition) begin(b *bid) {
	p.epoch, p.storageEnd = b.first.epoch, b.first.storageEnd
	p.checkpoint, p.checkpointOffset, p.suspectsSequence = b.first, b.offset, 0
	p.crashes, p.suspects = b.first.crashes, slices.Clone(b.first.suspects)
	p.state.records++
}

func (p *partition) stateTP() record.TopicPartition {
	return record.TopicPartition{Topic: p.concern.topics.State, Partition: p.tp.Partition}
}

// nextCheckpoint returns the next checkpoint of the current epoch. All effects up to at must have arrived.
func (p *partition) nextCheckpoint(at batchPart, j journalPosition) checkpoint {
	p.checkpoint = checkpoint{
		epoch: p.epoch, sequence: p.checkpoint.sequence + 1, next: at.next, changes: at.number, storageEnd: p.storageEnd,
		writer: j.writer, journal: j.journal, from: j.from, crashes: p.crashes, suspects: slices.Clone(p.suspects),
		announcement: p.checkpoint.announcement,
	}
	p.state.records++
	return p.checkpoint
}

// arrived records that all effects of a batch have arrived. last has the offset of the last record in
// each partition. Batches arrive in order.
func (e *engine) arrived(last map[record.TopicPartition]int64) {
	for _, p := range e.order {
		if at, ok := last[record.TopicPartition{Topic: p.concern.topics.Storage, Partition: p.tp.Partition}]; ok {
			p.storageEnd = at + 1
		}
	}
}

// idleCheckpointMs is how often an idle partition gets a checkpoint while other partitions extend the
// journal. Without one the journal could not be trimmed.
const idleCheckpointMs = 5000

// checkpoints returns the checkpoints to write, by process partition, once b and all earlier batches
// have arrived. j is the position of the journal after b.
func (e *engine) checkpoints(b *batch, j journalPosition) map[record.TopicPartition]checkpoint {
	out := map[record.TopicPartition]checkpoint{}
	for _, at := range b.positions {
		p := e.parts[at.tp]
		if p == nil || p.epoch != at.epoch {
			continue
		}
		last := p.checkpoint
		idle := last.next == at.next && last.changes == at.number && !p.checkpointFailed && last.crashes == p.crashes && slices.Equal(last.suspects, p.suspects)
		if idle && (last.tailStart() == j || e.nowMs-p.checkpointMs < idleCheckpointMs) {
			continue
		}
		p.checkpointMs, p.checkpointFailed = e.nowMs, false
		out[at.tp] = p.nextCheckpoint(at, j)
	}
	return out
}

// finalCheckpoints returns checkpoints that need no journal, for partitions that are being released.
// The last batch must have saved the state, and all its effects must have arrived.
func (e *engine) finalCheckpoints(tps []record.TopicPartition) map[record.TopicPartition]checkpoint {
	out := map[record.TopicPartition]checkpoint{}
	for _, tp := range tps {
		if p := e.parts[tp]; p != nil {
			p.dropCallAttempts()
			out[tp] = p.nextCheckpoint(p.place(), journalPosition{})
		}
	}
	return out
}

// journalBids returns the bids that move all partitions to another journal, in the order of e.order.
// The preconditions are those of finalCheckpoints.
func (e *engine) journalBids(j journalPosition) []*bid {
	bids := make([]*bid, len(e.order))
	for i, p := range e.order {
		bids[i] = &bid{state: p.stateTP(), first: p.nextCheckpoint(p.place(), j).successor(j), read: p.checkpointOffset + 1}
	}
	return bids
}

// checkpointWritten records the offset at which a checkpoint of a process partition was acknowledged.
func (e *engine) checkpointWritten(tp record.TopicPartition, c checkpoint, offset int64) {
	if p := e.parts[tp]; p != nil && p.epoch == c.epoch && c.sequence >= p.suspectsSequence {
		p.checkpointOffset = max(p.checkpointOffset, offset)
	}
}
