package engine

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// CheckpointKey is the key of checkpoint records in a state partition.
const CheckpointKey = "checkpoint"

// Checkpoint is the position from which a new owner resumes a process partition. It is stored in
// the state partition as an rkcyv1.Checkpoint, which documents the fields. The zero value means
// that the partition has never had an owner. See docs/design/takeover.md#checkpoints.
type Checkpoint struct {
	Epoch, Sequence uint64
	Next            int64
	Changes         uint64
	StorageEnd      int64
	Announcement    int64
	Writer          uint64
	Journal         logrecord.TopicPartition
	From            int64
	Crashes         uint32
	candidates      []poisonCandidate
}

// JournalPosition is an offset in the journal of a writer. The zero value means that no journal is needed.
type JournalPosition struct {
	Writer  uint64
	Journal logrecord.TopicPartition
	From    int64
}

// Record returns the checkpoint as a record of a state partition.
func (c Checkpoint) Record(state logrecord.TopicPartition) logrecord.Record {
	candidates := make([]*rkcyv1.PoisonCandidate, len(c.candidates))
	for i, s := range c.candidates {
		candidates[i] = &rkcyv1.PoisonCandidate{TxnId: s.txn[:], Visit: s.visit, Attempts: s.attempts, LastMs: s.lastMs}
	}
	value := serialized(proto.Marshal(&rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Checkpoint{Checkpoint: &rkcyv1.Checkpoint{
		Epoch: c.Epoch, Sequence: c.Sequence, Next: c.Next, Changes: c.Changes, StorageEnd: c.StorageEnd, Announcement: c.Announcement,
		Writer: c.Writer, JournalTopic: c.Journal.Topic, JournalPartition: c.Journal.Partition, JournalOffset: c.From,
		Crashes: c.Crashes, PoisonCandidates: candidates,
	}}}))
	return logrecord.Record{Topic: state.Topic, Partition: state.Partition, Key: []byte(CheckpointKey), Value: value}
}

// Read updates c with the next record of a state partition. The checkpoint with the highest (epoch,
// sequence) is current. On a tie the first one wins, which decides the race between two workers for
// an epoch.
func (c *Checkpoint) Read(r logrecord.Record) error {
	if string(r.Key) != CheckpointKey {
		return nil
	}
	rec := &rkcyv1.StateRecord{}
	err := proto.Unmarshal(r.Value, rec)
	m := rec.GetCheckpoint()
	if err != nil || m == nil { // skipping it could hide the current checkpoint, and so make records run twice
		return txn.Errorf(errcode.DataLoss, "%s[%d]@%d is not a valid checkpoint; only processors may write to a state topic",
			r.Topic, r.Partition, r.Offset)
	}
	if cmp.Or(cmp.Compare(m.GetEpoch(), c.Epoch), cmp.Compare(m.GetSequence(), c.Sequence)) > 0 {
		*c = Checkpoint{
			Epoch: m.GetEpoch(), Sequence: m.GetSequence(), Next: m.GetNext(), Changes: m.GetChanges(), StorageEnd: m.GetStorageEnd(),
			Writer: m.GetWriter(), Journal: logrecord.TopicPartition{Topic: m.GetJournalTopic(), Partition: m.GetJournalPartition()},
			From: m.GetJournalOffset(), Crashes: m.GetCrashes(), Announcement: m.GetAnnouncement(),
		}
		for _, s := range m.GetPoisonCandidates() {
			id := candidateID{visit: s.GetVisit()}
			copy(id.txn[:], s.GetTxnId())
			c.candidates = append(c.candidates, poisonCandidate{candidateID: id, attempts: s.GetAttempts(), lastMs: s.GetLastMs()})
		}
	}
	return nil
}

// TailStart returns the position at which the journal's tail begins: the first commit that the
// checkpoint does not cover.
func (c Checkpoint) TailStart() JournalPosition { return JournalPosition{c.Writer, c.Journal, c.From} }

// Follow returns the checkpoint advanced past the commits in t, the tail of its writer's journal.
// The caller must have resent the effects of t. The map gives the offset of the last resent record
// in each partition.
func (c Checkpoint) Follow(tp, storage logrecord.TopicPartition, t *Tail, last map[logrecord.TopicPartition]int64) Checkpoint {
	if p, touched := t.parts[tp]; touched { // otherwise no commit since the checkpoint has changed this partition
		c.Next, c.Changes = max(c.Next, p.next), max(c.Changes, p.changes)
	}
	if at, ok := last[storage]; ok {
		c.StorageEnd = max(c.StorageEnd, at+1)
	}
	return c
}

// Successor returns the first checkpoint of the next epoch, whose owner commits to the journal at
// j. The caller must already have sealed c's writer and advanced c with Follow.
func (c Checkpoint) Successor(j JournalPosition) Checkpoint {
	c.Epoch, c.Sequence = c.Epoch+1, 0
	c.Writer, c.Journal, c.From = j.Writer, j.Journal, j.From
	return c
}

// EpochClaim is an attempt to take ownership of a partition by beginning its next epoch. The order of the
// state partition acts as a compare-and-set: the claim wins if its checkpoint is the first of that
// epoch in the log.
type EpochClaim struct {
	// Partition is the process partition, and State its state partition.
	Partition logrecord.TopicPartition
	State     logrecord.TopicPartition
	// First is the checkpoint that begins the epoch.
	First Checkpoint
	// ReadOffset is the offset up to which the claimant has read the state partition.
	ReadOffset int64
	// restorer, if not nil, receives the state records between ReadOffset and the claim.
	restorer *Restorer

	// The caller sets Offset to the offset at which the First checkpoint was written, and Err to
	// the error from that write or from Decide.
	Offset int64
	Err    error
	// ReportOffset is the offset of the claim's TakeoverReport in the cut topic.
	ReportOffset int64
}

// Decide returns nil if the claim, which was acknowledged at its Offset, has won. scan reads a range of
// the state partition; it is called only if other records precede the claim.
func (claim *EpochClaim) Decide(scan func(from, end int64, fn func(logrecord.Record) error) error) error {
	next := claim.ReadOffset
	// If nothing lies between the records that were read and our own checkpoint, nobody can have been earlier.
	if next < claim.Offset {
		var rival Checkpoint
		err := scan(next, claim.Offset, func(r logrecord.Record) error {
			if r.Offset == next { // next stops at the first deleted record, which the check below reports
				next++
			}
			// A former owner's state records may have arrived late. The partition needs them if it starts.
			if claim.restorer != nil {
				if err := claim.restorer.AddState(r); err != nil {
					return err
				}
			}
			return rival.Read(r)
		})
		if err != nil {
			return err
		}
		if rival.Epoch >= claim.First.Epoch {
			return fmt.Errorf("%s[%d]: another worker began epoch %d first, so this worker cannot take over the partition",
				claim.State.Topic, claim.State.Partition, claim.First.Epoch)
		}
	}
	// A record that we cannot read any more may have been a rival's checkpoint.
	if next != claim.Offset {
		return fmt.Errorf("%s[%d] no longer has offset %d, where another worker may have begun epoch %d, "+
			"so this worker cannot confirm that it owns the partition", claim.State.Topic, claim.State.Partition, next, claim.First.Epoch)
	}
	return nil
}

// checkpointState tracks the checkpoints of a partition.
type checkpointState struct {
	// last is the last checkpoint that the engine has produced.
	last Checkpoint
	// timeMs is when Engine.Delivered last returned a checkpoint for the partition, in Unix ms.
	timeMs int64
	// failed is true if the last checkpoint could not be written. It forces a new one even if the
	// partition is idle.
	failed bool
	// postponed is true if a checkpoint of the idle partition was skipped because idleCheckpointMs had
	// not elapsed, although the journal has grown since the last checkpoint.
	postponed bool
	// snapshotMs is the time of the last snapshot or, after a takeover, of the oldest record in the
	// state partition, in Unix ms. It is 0 if neither is known yet.
	snapshotMs int64
	// offset is the offset of the last acknowledged checkpoint in the state partition.
	offset int64
	// candidatesSequence is the sequence number of the last checkpoint that the crash tracker wrote.
	// Such checkpoints are written immediately, so they can reach the log before checkpoints with
	// lower numbers.
	candidatesSequence uint64
	// storageEnd is the offset after the last acknowledged storage record.
	storageEnd int64
}

// beginEpoch begins the epoch of a winning claim.
func (p *partition) beginEpoch(claim *EpochClaim) {
	p.epoch, p.checkpoints.storageEnd = claim.First.Epoch, claim.First.StorageEnd
	p.checkpoints.last, p.checkpoints.offset, p.checkpoints.candidatesSequence = claim.First, claim.Offset, 0
	p.crashHistory.crashes, p.crashHistory.list = claim.First.Crashes, slices.Clone(claim.First.candidates)
	p.reports.first, p.reports.last = claim.First, nil // the first report of an epoch is always due
	p.state.CountCheckpoint()
}

// nextCheckpoint returns the next checkpoint of the current epoch. All effects up to the given
// position must have been delivered.
func (p *partition) nextCheckpoint(at position, j JournalPosition) Checkpoint {
	p.checkpoints.last = Checkpoint{
		Epoch: p.epoch, Sequence: p.checkpoints.last.Sequence + 1, Next: at.next, Changes: at.changes, StorageEnd: p.checkpoints.storageEnd,
		Writer: j.Writer, Journal: j.Journal, From: j.From, Crashes: p.crashHistory.crashes, candidates: slices.Clone(p.crashHistory.list),
		Announcement: p.checkpoints.last.Announcement,
	}
	p.state.CountCheckpoint()
	return p.checkpoints.last
}

// recordStorageEnds updates each partition's storageEnd, given the offset of the last acknowledged
// record in each storage partition.
func (env *environment) recordStorageEnds(last map[logrecord.TopicPartition]int64) {
	for _, p := range env.sorted {
		if at, ok := last[logrecord.TopicPartition{Topic: p.concern.Topics.Storage, Partition: p.tp.Partition}]; ok {
			p.checkpoints.storageEnd = at + 1
		}
	}
}

// idleCheckpointMs is the interval between checkpoints of an idle partition while other partitions
// extend the journal. Without them the journal could not be trimmed.
const idleCheckpointMs = 5000

// idleCheckpointCommits is the growth of the journal, in records, at which an idle partition gets a checkpoint
// without waiting for idleCheckpointMs. All checkpoints of a busy worker then refer to the same recent position, so
// a takeover replays one short tail of the journal instead of several long ones.
const idleCheckpointCommits = 8

// SnapshotInterval is the longest time between the snapshots of a state partition. A snapshot deletes
// only the records before the preceding checkpoint, so an obsolete record lasts up to twice as long.
const SnapshotInterval = 6 * time.Hour

// CheckpointDue reports whether the engine needs a checkpoint batch even if it has had no input. Without
// that batch, the journal and the state topics of an idle worker would keep their last records forever.
func (e *Engine) CheckpointDue() bool {
	return e.env.overdueSnapshot() != nil || slices.ContainsFunc(e.env.sorted, func(p *partition) bool {
		return p.checkpoints.postponed && e.env.nowMs-p.checkpoints.timeMs >= idleCheckpointMs
	})
}

// overdueSnapshot returns a partition that has had no snapshot for SnapshotInterval, or nil. It returns
// only one partition, so that the cost of the snapshots is spread over several checkpoints.
func (env *environment) overdueSnapshot() *partition {
	for _, p := range env.sorted {
		last := p.checkpoints.snapshotMs // 0 until the first Tick
		overdue := last != 0 && env.nowMs-last >= quantity.CeilMs(SnapshotInterval)
		if overdue && p.concern.Retired == nil { // a retired partition has not restored its state, and its topic will be deleted
			return p
		}
	}
	return nil
}

// checkpoints returns the checkpoints to write, by process partition, once b and all earlier
// batches have been delivered. j is the position of the journal after b.
func (e *Engine) checkpoints(b *Batch, j JournalPosition) map[logrecord.TopicPartition]Checkpoint {
	out := map[logrecord.TopicPartition]Checkpoint{}
	for _, at := range b.positions {
		p := e.env.partitions[at.tp]
		// The partition was given up or has begun another epoch while the batch was in flight. Its old position must
		// not be written under the new epoch.
		if p == nil || p.epoch != at.epoch {
			continue
		}
		last := p.checkpoints.last
		// A retired partition does not read its storage topic, so its count of changes starts at 0.
		losesChanges := at.changes < last.Changes && p.concern.Retired == nil
		if at.next < last.Next || losesChanges {
			invariant.Fail(p.tp, "the checkpoint would move back from offset %d and change %d to offset %d and change %d",
				last.Next, last.Changes, at.next, at.changes)
		}
		samePosition := last.Next == at.next && last.Changes == at.changes
		sameCrashes := last.Crashes == p.crashHistory.crashes && slices.Equal(last.candidates, p.crashHistory.list)
		idle := samePosition && sameCrashes && !p.checkpoints.failed
		// An idle partition needs a checkpoint only to let go of old journal records, which is not urgent.
		journalGrew := last.TailStart() != j
		recent := e.env.nowMs-p.checkpoints.timeMs < idleCheckpointMs && j.From-last.From < idleCheckpointCommits
		if idle && (!journalGrew || recent) {
			p.checkpoints.postponed = journalGrew // CheckpointDue then asks for another batch, even without input
			continue
		}
		p.checkpoints.timeMs, p.checkpoints.failed, p.checkpoints.postponed = e.env.nowMs, false, false
		out[at.tp] = p.nextCheckpoint(at, j)
	}
	return out
}

// FinalCheckpoints returns checkpoints for partitions that are being released. They refer to no
// journal, so the next owner has nothing to replay. The last batch must have been a checkpoint
// batch, and all its effects must have been delivered.
func (e *Engine) FinalCheckpoints(tps []logrecord.TopicPartition) map[logrecord.TopicPartition]Checkpoint {
	out := map[logrecord.TopicPartition]Checkpoint{}
	for _, tp := range tps {
		// After a violation the state may be wrong, so the next owner must recover it from the journal.
		if p := e.env.partitions[tp]; p != nil && e.violation == nil {
			p.crashHistory.dropCalls()
			out[tp] = p.nextCheckpoint(p.position(), JournalPosition{})
		}
	}
	return out
}

// JournalClaims returns one claim per partition, each for a new epoch whose commits go to the journal at j. A
// worker uses them to switch journals. The last batch must have been a checkpoint batch, and all its effects
// must have been delivered.
func (e *Engine) JournalClaims(j JournalPosition) []*EpochClaim {
	if e.violation != nil {
		return nil
	}
	claims := make([]*EpochClaim, len(e.env.sorted))
	for i, p := range e.env.sorted {
		claims[i] = &EpochClaim{
			Partition: p.tp, State: p.stateTP(), First: p.nextCheckpoint(p.position(), j).Successor(j),
			ReadOffset: p.checkpoints.offset + 1,
		}
	}
	return claims
}

// CheckpointWritten records the offset at which a checkpoint of a process partition was acknowledged.
func (e *Engine) CheckpointWritten(tp logrecord.TopicPartition, c Checkpoint, offset int64) {
	p := e.env.partitions[tp]
	if p == nil || p.epoch != c.Epoch { // the write has outlasted its epoch
		return
	}
	// A checkpoint that the crash tracker has overtaken follows the current one in the log. Truncating the state
	// partition up to its offset would delete the current one.
	if c.Sequence >= p.checkpoints.candidatesSequence {
		p.checkpoints.offset = max(p.checkpoints.offset, offset)
	}
}

// CheckRetained returns a DATA_LOSS error if a partition cannot resume at c. The arguments low and
// end are the start and end offsets of the process partition. The used flag is true if the state or
// storage partition has ever contained a record.
func (c Checkpoint) CheckRetained(tp logrecord.TopicPartition, low, end int64, used bool) error {
	switch {
	case c.Epoch == 0 && used: // every owner writes a checkpoint before anything else
		return txn.Errorf(errcode.DataLoss,
			"%s[%d] has been processed before, but its state partition has no checkpoint, so records would run twice; %s",
			tp.Topic, tp.Partition, dataLossRemedy)
	case c.Next < low || c.Next > end: // unread input was deleted, or the topic has lost input that was processed
		return txn.Errorf(errcode.DataLoss, "%s[%d] must resume at offset %d, but the log has only offsets %d to %d; %s",
			tp.Topic, tp.Partition, c.Next, low, end, dataLossRemedy)
	}
	return nil
}

const dataLossRemedy = "records were deleted or the topic was recreated: see the runbook partition-stalled"

// CheckpointFailed requests another checkpoint of a process partition, even if it is idle.
func (e *Engine) CheckpointFailed(tp logrecord.TopicPartition) {
	if p := e.env.partitions[tp]; p != nil {
		p.checkpoints.failed = true
	}
}

// SwitchJournal begins the epoch of a winning claim from JournalClaims, and returns a checkpoint of that epoch.
func (e *Engine) SwitchJournal(claim *EpochClaim) Checkpoint {
	p := e.env.partitions[claim.Partition]
	p.beginEpoch(claim)
	return p.nextCheckpoint(p.position(), claim.First.TailStart())
}
