package engine

import (
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// isFull reports whether the batch being built may start no further step, see sizeLimits.
func (e *Engine) isFull() bool { return e.outBytes+e.localBytes >= e.cfg.limits.full() }

// isTouched reports whether the batch being built has anything. It can without a record that was
// read: visits wake up, and deadlines pass.
func (e *Engine) isTouched() bool {
	return slices.ContainsFunc(e.order, (*partition).isTouched)
}

func (p *partition) isTouched() bool { return p.touched || len(p.state.dirty.keys) > 0 }

// Effects are the records to send once a batch is committed.
type Effects struct {
	// Changes go to storage topics.
	Changes []record.Record
	// Messages go to process and dead-letter topics.
	Messages []record.Record
	// Responses go to the response topic. They must not be sent before the Messages of this and all
	// earlier batches are acknowledged: a client's next request must not overtake a marker.
	Responses []record.Record
	// Replies are the same responses, for edges that wait for a Submission. The same rule applies.
	Replies []Reply

	calls []*Call
}

// Reply is a serialized rkcyv1.Response for an edge.
type Reply struct {
	Edge  uint64
	Value []byte
}

// Batch is the output of an engine. It is committed atomically, as one record of the journal.
type Batch struct {
	Effects
	// Inputs is the number of input records that the batch has consumed.
	Inputs int
	// Submissions are the submissions that the batch has processed.
	Submissions []*Submission
	// Offset is the end of the journal just before the batch. The caller sets it before Marshal.
	Offset int64

	// StateRecords go to the state topics. Only a checkpoint batch has any.
	StateRecords []record.Record
	// Obsolete has, for each state partition that gets a snapshot, the offset before which records can
	// be deleted once the batch is delivered.
	Obsolete map[record.TopicPartition]int64
	// Checkpoint is set if Delivered can return checkpoints for the batch.
	Checkpoint bool

	// parts has the positions of the partitions that the batch has changed.
	parts []batchPart
	// state has the state records that changed in the batch. They go only to the journal.
	state []record.Record
	// positions has the positions of all partitions, in a checkpoint batch.
	positions []batchPart
}

// batchPart is where a partition is after a batch.
type batchPart struct {
	tp            record.TopicPartition
	next          int64
	epoch, number uint64 // the owner's, and that of the last storage record
}

// IsEmpty reports whether the batch needs no record in the journal. It can still have submissions
// and state records.
func (b *Batch) IsEmpty() bool { return len(b.parts) == 0 }

// flight is a batch that is finished and is not known to be in the journal.
type flight struct {
	number uint64
	parts  []*partition
	calls  []*Call
}

// finish ends the batch being built. Another one may be built meanwhile, which counts on
// this one. A checkpoint also has what the state topics lack, so that nobody needs the journal up to here.
func (e *Engine) finish(checkpoint bool) *Batch {
	for _, p := range e.order {
		e.saveClaims(p)
	}
	b := &Batch{Effects: e.out, Checkpoint: checkpoint && len(e.order) > 0}
	b.Responses = slices.Clone(record.Aggregate(e.out.Responses))
	clear(e.out.Responses)
	f := flight{number: e.building, calls: b.calls}
	for _, p := range e.order {
		// A snapshot is always committed. That proves that the writer was not sealed when the last checkpoint was
		// acknowledged, so a truncation up to that checkpoint deletes nothing of a later owner.
		if p.isTouched() || checkpoint && p.state.needsSnapshot(e.cfg.StateRecords) {
			p.touched = false
			emit := e.stateEmitter(p, &b.state)
			p.saveFresh()
			p.inbound.flush(p.state.set)
			p.state.flush(emit)
			// The position of a touched partition is always in the batch, even
			// where it did not move.
			b.parts = append(b.parts, p.place())
			f.parts = append(f.parts, p)
			p.instances.Seal(e.building)
		}
		if checkpoint {
			b.positions = append(b.positions, p.place())
			if p.state.save(e.cfg.StateRecords, e.stateEmitter(p, &b.StateRecords)) {
				if b.Obsolete == nil {
					b.Obsolete = map[record.TopicPartition]int64{}
				}
				b.Obsolete[p.stateTP()] = p.checkpointOffset
			}
		}
	}
	b.Messages = record.Aggregate(b.Messages)
	e.numberMessages(b.Messages)
	clear(e.failed)
	e.cache.DropAbsent()
	e.out, e.outBytes = Effects{Changes: like(b.Changes), Responses: e.out.Responses[:0], Replies: like(b.Replies)}, 0
	e.flights = append(e.flights, f)
	e.building++
	return b
}

// like returns an empty list for the next batch, which is probably as large as the last one.
func like[T any](last []T) []T { return make([]T, 0, min(len(last)+len(last)/4, 1024)) }

func (p *partition) place() batchPart { return batchPart{p.tp, p.next, p.epoch, p.changes} }

// stateEmitter returns what makes state records of a partition.
func (e *Engine) stateEmitter(p *partition, to *[]record.Record) func(string, *rkcyv1.StateRecord) {
	return func(key string, rec *rkcyv1.StateRecord) {
		r := record.Record{Topic: p.concern.Topics.State, Partition: p.tp.Partition, Key: []byte(key), Sequence: p.stamp(e.building)}
		if rec != nil {
			r.Value = e.marshal(rec)
		}
		*to = append(*to, r)
	}
}

// committed makes the effects of the oldest batch in flight count.
func (e *Engine) committed() (calls []*Call) {
	f := e.flights[0]
	e.flights = e.flights[1:]
	for _, p := range f.parts {
		p.instances.Commit(f.number)
		if len(p.suspects) > 0 {
			p.forgetDeadSuspects(f.number)
		}
	}
	e.cache.Evict()
	for _, c := range f.calls {
		if e.parts[c.part.tp] == c.part { // otherwise the next owner makes the call
			calls = append(calls, c)
		}
	}
	return calls
}

// record makes a record of the batch being built.
func (e *Engine) record(topic string, partition int32, key, value []byte) record.Record {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value}
	if !e.isFull() { // a step can emit thousands of small records, and trace headers can be long
		r.Headers = e.cause.headers()
	}
	e.count(&r)
	return r
}

// count adds a record to the size of the batch being built.
func (e *Engine) count(r *record.Record) {
	e.outBytes += len(r.Key) + len(r.Value) + recordOverhead
	for _, h := range r.Headers {
		e.outBytes += len(h.Key) + len(h.Value) + around
	}
}

// report adds a dead letter. It truncates or omits the parts that would make the record too large.
func (e *Engine) report(topic string, key []byte, q *rkcyv1.DeadLetter) {
	key, q.Key = key[:min(len(key), maxReasonBytes)], q.GetKey()[:min(len(q.GetKey()), maxReasonBytes)]
	q.Reason = strings.ToValidUTF8(q.GetReason()[:min(len(q.GetReason()), maxReasonBytes)], "\uFFFD")
	if n := len(q.GetValue()); n > e.cfg.limits.message() {
		q.Value = nil
		q.Reason += fmt.Sprintf(" (its %d bytes are omitted here; read them from the process topic)", n)
	}
	e.out.Messages = append(e.out.Messages, e.record(topic, 0, key, e.marshal(q)))
}

// pass emits a record for the owner of a partition of a process topic.
func (e *Engine) pass(topic string, partition int32, key []byte, r *rkcyv1.ProcessRecord) {
	if failpoint.Dropped(topic, r) {
		return
	}
	m := e.record(topic, partition, key, e.marshal(r))
	m.Aggregatable = true
	e.out.Messages = append(e.out.Messages, m)
}

// marshal serializes a message that the engine made itself.
func (e *Engine) marshal(m proto.Message) []byte { return serialized(proto.Marshal(m)) }

// serialized returns a message that the engine made itself. Its strings were decoded from valid messages, so
// there is no error.
func serialized(raw []byte, err error) []byte {
	if err != nil {
		panic(fmt.Sprintf("engine: cannot serialize a record: %v", err))
	}
	return raw
}

// roomBytes is how much is allocated at once for changes and responses. They are dropped together, after their round.
const roomBytes = 16 << 10

// spare returns an empty buffer to append to. Pass the result to use.
func (e *Engine) spare() []byte {
	if cap(e.room) < roomBytes/16 {
		e.room = make([]byte, 0, roomBytes)
	}
	return e.room
}

// use returns what was appended to spare, and makes sure that nothing overwrites it.
func (e *Engine) use(raw []byte, err error) []byte {
	if len(raw) <= cap(e.room) {
		e.room = e.room[len(raw):len(raw)]
	}
	return slices.Clip(serialized(raw, err))
}
