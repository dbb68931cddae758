package engine

import (
	"encoding/binary"
	"math"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// partition is all that a worker knows of one process partition that it owns.
type partition struct {
	tp       record.TopicPartition
	self     *rkcyv1.Participant // the same as tp
	concern  *Concern
	next     int64 // offset of the next record to process
	at       int64 // offset of the last one that was
	backlog  int64 // where the process partition ended at the takeover
	touched  bool  // something was emitted for it in this batch
	sequence uint64

	instances *cache.Table
	slots     map[string]*slot
	holds     map[txn.ID][]*hold // by transaction
	fresh     []*hold            // that began in the batch being built
	inbound   *inbound
	state     *stateLog
	// changes is the sequence number of the last storage record.
	changes uint64
	// epoch is one more with every owner.
	epoch uint64
	// StorageEnd is behind the last storage record that has arrived.
	storageEnd int64
	// checkpoint is the last one that the engine produced, at checkpointMs (Unix ms).
	checkpoint   Checkpoint
	checkpointMs int64
	// checkpointFailed requests another checkpoint even if the partition is idle.
	checkpointFailed bool
	// checkpointOffset is the offset of the last acknowledged checkpoint in the state partition.
	checkpointOffset int64
	// suspectsSequence is that of the last checkpoint from saveSuspects, which can overtake earlier ones.
	suspectsSequence uint64
	// crashes counts the owners that have died in a row. It is reset at stableMs (Unix ms).
	crashes  uint32
	stableMs int64
	suspects []suspect
	// expiry is not after the earliest deadline of a parked visit, Unix ms.
	expiry int64
	// parkedBytes is the size of what waits behind holds.
	parkedBytes int64

	timers  timers
	claims  claims
	cancels cancels
	// deferred holds the messages that a full batch has left, in order.
	deferred []*deferredInput
	// undelivered is what parents could not be told, by parent and key of its state
	// record.
	undelivered map[string]map[string]*rkcyv1.Related
	// unwritten is what parents know of their children and the change feed has not,
	// likewise; unwrittenBytes is its size.
	unwritten      map[string]*childUpdates
	unwrittenBytes int
}

// slot is an instance that transactions hold or wait for.
type slot struct {
	key   string
	queue protocol.HoldQueue[*parked]
	bytes int64 // of what is parked
}

// stamp orders what owners write to the state topic: by owner, and then by batch.
func (p *partition) stamp(batch uint64) uint64 { return record.SequenceNumber(p.epoch, batch) }

// hold is what one transaction prepared on one instance.
type hold struct {
	id      txn.ID
	attempt uint32
	visit   uint32
	age     protocol.Age
	key     string
	write   bool
	pending *rkcyv1.Instance // nil for a shared hold
	change  *rkcyv1.Change   // what a commit will write; nil for a shared hold
	// bytes is the size of the lock. In the last lock of a transaction, total is the sum over all of them.
	bytes, total int
	// fresh: it began in the batch being built and has no state record yet. Most end there, too.
	fresh bool
	// seenMs is when engine.conditions first saw the lock, Unix ms; 0 until then.
	seenMs int64
}

// events returns what the transaction has published with the instance so far.
func (h *hold) events() []*rkcyv1.Event {
	if h == nil {
		return nil
	}
	return h.change.GetEvents()
}

// parked is a visit that waits behind a hold.
type parked struct {
	sequence uint64
	visit    *rkcyv1.Visit
	key      string
	write    bool
	restart  bool
	// fault says why the visit cannot be worked on; only after a restore, of
	// what a program with other rules has written.
	fault error
	// timed visits wait for a time, or are stuck, and not behind a hold. at is
	// the place in the heap, -1 outside.
	timed bool
	bytes int64
	dueMs int64
	stuck bool
	at    int
	// calling is set while a step calls another service. underWay: a worker makes a call, for which
	// version is that of the instance. restored: a former owner may have made one.
	calling            *rkcyv1.CallState
	underWay, restored bool
	version            uint64
	// returned is set once a call of this owner has returned.
	returned bool
	// cause is forgotten when the partition moves.
	cause cause
}

func newPartition(tp record.TopicPartition, c *Concern) *partition {
	return &partition{
		tp:          tp,
		self:        &rkcyv1.Participant{Topic: tp.Topic, Partition: tp.Partition},
		concern:     c,
		instances:   cache.NewTable(tp),
		slots:       map[string]*slot{},
		holds:       map[txn.ID][]*hold{},
		inbound:     newInbound(),
		state:       newStateLog(),
		expiry:      never,
		timers:      newTimers(),
		claims:      newClaims(),
		cancels:     newCancels(),
		undelivered: map[string]map[string]*rkcyv1.Related{},
		unwritten:   map[string]*childUpdates{},
	}
}

// never is a deadline that does not pass.
const never = math.MaxInt64

// park queues a visit behind what holds its instance.
func (p *partition) park(s *slot, r protocol.Request, w *parked) {
	s.queue.Park(r, w)
	w.bytes = int64(proto.Size(w.visit))
	p.parkedBytes += w.bytes
	s.bytes += w.bytes
	p.expiry = min(p.expiry, deadlineOf(w.visit))
}

// unpark notes that a visit does not wait behind a hold any more, and that the
// log need not know of it.
func (p *partition) unpark(w *parked) {
	p.touched = true
	p.parkedBytes -= w.bytes
	p.slots[w.key].bytes -= w.bytes
	p.state.set(w.stateKey(), nil)
}

// holdOf returns what a transaction holds on an instance, or nil.
func (p *partition) holdOf(id txn.ID, key string) *hold {
	if p.slots[key] == nil {
		return nil // nobody holds it; a transaction may have thousands of holds here
	}
	i := slices.IndexFunc(p.holds[id], func(h *hold) bool { return h.key == key })
	if i < 0 {
		return nil
	}
	return p.holds[id][i]
}

// heldBytes returns how much a transaction has prepared here.
func (p *partition) heldBytes(id txn.ID) int {
	if all := p.holds[id]; len(all) > 0 {
		return all[len(all)-1].total
	}
	return 0
}

// Keys of state records.
const (
	stateHold   = 'h'
	stateParked = 'p'
	stateGhost  = 'g'
	stateTimed  = 't'
)

// snapshotKey is the key of a Snapshot. A reader that is overtaken by DeleteRecords goes on at
// one, and so does not miss the end of a hold whose beginning it has read.
const snapshotKey = "s"

func holdKey(id txn.ID, attempt, visit uint32) string { return stateKey(stateHold, id, attempt, visit) }

// stateKey names the state record of a parked visit. One that waits to start
// again has not arrived yet, in its next attempt, so it must not look as if.
func (w *parked) stateKey() string {
	kind := byte(stateParked)
	switch {
	case w.restart:
		kind = stateGhost
	case w.timed:
		kind = stateTimed
	}
	return stateKey(kind, txn.ID(w.visit.GetTxn().GetId()), w.visit.GetAttempt(), w.visit.GetVisit())
}

func stateKey(kind byte, id txn.ID, attempt, visit uint32) string {
	b := make([]byte, 0, 1+len(id)+8)
	b = append(b, kind)
	b = append(b, id[:]...)
	b = binary.BigEndian.AppendUint32(b, attempt)
	b = binary.BigEndian.AppendUint32(b, visit)
	return string(b)
}

func tpOf(at *rkcyv1.Participant) record.TopicPartition {
	return record.TopicPartition{Topic: at.GetTopic(), Partition: at.GetPartition()}
}
