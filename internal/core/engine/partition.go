package engine

import (
	"math"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/timers"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// never is a Unix time in ms that is later than any other.
const never = math.MaxInt64

// partition is the state of one process partition that the engine owns.
type partition struct {
	tp logrecord.TopicPartition
	// self is tp in the form used in a transaction's list of participants.
	self    *rkcyv1.Participant
	concern *Concern
	// epoch is the ownership epoch. It increases whenever the partition gets a new owner or
	// journal.
	epoch uint64

	// next is the offset of the next record to process.
	next int64
	// offset is the offset of the last processed record.
	offset int64
	// backlog is the end offset that the process partition had at the time of the takeover.
	backlog int64
	// changes is the sequence number of the last storage record.
	changes uint64
	// sequence is the last number given to a waiter, a timer or a deferred message.
	sequence uint64
	// touched is set if the batch being built must record the position of the partition.
	touched bool
	// journaled is the position in the last batch that has recorded one.
	journaled position

	instances *cache.Table
	// state is the log that persists the fields below it, from "locks" through "deferred".
	state   *statelog.Log
	locks   *locktable.Table
	timers  *timers.Queue
	keys    partitionKeys
	cancels cancelSet
	loads   partitionLoads
	inbound *inbound
	// deferred lists, in order, the messages that were postponed because a batch was full.
	deferred []*deferredMessage

	calls        storedCalls
	checkpoints  checkpointState
	reports      partitionReports
	crashHistory crashHistory
	// commandBackoff tracks the direct runs of single commands.
	commandBackoff backoff
	// holds has the results of Budgets.BeginHold for the reruns whose first locks are here. A successor does not charge them.
	holds map[hold]func()
	// site is the partition as drivers see it. It is nil until an engine adopts the partition.
	site *site
}

func newPartition(tp logrecord.TopicPartition, c *Concern) *partition {
	state, instances := statelog.New(tp), cache.NewTable(tp)
	return &partition{
		tp: tp, self: &rkcyv1.Participant{Topic: tp.Topic, Partition: tp.Partition}, concern: c,
		instances: instances,
		state:     state,
		locks:     locktable.New(tp, state, instances),
		timers:    timers.New(tp, state),
		keys:      partitionKeys{running: idempotency.NewRunning(tp, state), completed: idempotency.NewStore()},
		cancels:   cancelSet{log: state, expiresMs: map[txn.ID]int64{}},
		loads:     newPartitionLoads(),
		inbound:   newInbound(),
	}
}

func (p *partition) stateTP() logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: p.concern.Topics.State, Partition: p.tp.Partition}
}

func (p *partition) nextSequence() uint64 {
	p.sequence++
	return p.sequence
}

// hasBacklog reports whether the partition has yet to process records that were sent before the takeover.
func (p *partition) hasBacklog() bool { return p.next < p.backlog || len(p.deferred) > 0 }

// isTouched reports whether the batch being built has changed the partition.
func (p *partition) isTouched() bool { return p.touched || p.state.Dirty() }

func (p *partition) position() position { return position{p.tp, p.next, p.epoch, p.changes} }

// flush adds the partition's position and changed state records to a batch.
func (p *partition) flush(b *Batch, number uint64) {
	p.touched = false
	// Locks and sequence numbers become state records only now, so that each is written at most once per batch.
	p.locks.SaveFresh()
	p.inbound.flush(p.state.Set)
	p.state.Flush(p.stateEmitter(&b.state, number))
	// A direct read leaves the position as it was. The next owner then finds it in an earlier commit, or in the
	// checkpoint that covers that commit.
	if p.journaled != p.position() {
		p.journaled = p.position()
		b.parts = append(b.parts, p.journaled)
	}
}

// saveState adds the state records that the state topic lacks to b, a batch that will be followed by a
// checkpoint. number is the number of that batch. If the topic holds more than limit records
// (Config.StateRecords), most of them obsolete, or if a snapshot was requested, saveState adds a full snapshot
// instead.
func (p *partition) saveState(b *Batch, number uint64, limit int, nowMs int64) {
	b.positions = append(b.positions, p.position())
	snapshot := p.state.Save(limit, p.stateEmitter(&b.StateRecords, number))
	if snapshot {
		if b.Obsolete == nil {
			b.Obsolete = map[logrecord.TopicPartition]int64{}
		}
		// The last acknowledged checkpoint must stay. It is the current one until the next is written, which can fail.
		b.Obsolete[p.stateTP()], p.checkpoints.snapshotMs = p.checkpoints.offset, nowMs
	}
}

// stateEmitter returns a function that appends state records to a list. Each record's sequence
// number combines the epoch and the batch number; statelog.Reader uses it to find the newest record
// of a key.
func (p *partition) stateEmitter(to *[]logrecord.Record, batch uint64) statelog.Emit {
	return func(key string, state *rkcyv1.StateRecord) {
		r := logrecord.Record{
			Topic: p.concern.Topics.State, Partition: p.tp.Partition, Key: []byte(key),
			Sequence: logrecord.SequenceNumber(p.epoch, batch),
		}
		if state != nil { // otherwise the empty value is a tombstone
			r.Value = serialized(statelog.Encode(state))
		}
		*to = append(*to, r)
	}
}

func tpOf(at *rkcyv1.Participant) logrecord.TopicPartition {
	return logrecord.TopicPartition{Topic: at.GetTopic(), Partition: at.GetPartition()}
}
