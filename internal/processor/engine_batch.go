package processor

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
func (e *engine) isFull() bool { return e.outBytes+e.localBytes >= e.cfg.limits.full() }

// isTouched reports whether the batch being built has anything. It can without a record that was
// read: visits wake up, and deadlines pass.
func (e *engine) isTouched() bool {
	return slices.ContainsFunc(e.order, (*partition).isTouched)
}

func (p *partition) isTouched() bool { return p.touched || len(p.state.dirty.keys) > 0 }

// effects are records to be sent once a batch is committed.
type effects struct {
	// changes are for storage topics, messages for process and error topics, answers for
	// the response topic.
	changes, messages, answers []record.Record
	// replies are the answers once more, for edges that wait for them here.
	replies []reply
	// calls are made once the batch is in the journal.
	calls []*outsideCall
}

// batch is all that follows from some inputs.
type batch struct {
	number uint64
	// offset is the end of the journal just before the batch is appended.
	offset int64
	effects
	parts []batchPart
	// state is what became of holds and parked visits. It stays in the journal.
	state []record.Record
	// saved is what the state topics lack, positions where all partitions are; only of a
	// checkpoint.
	saved     []record.Record
	positions []batchPart
	// obsolete has, for each state partition that gets a snapshot, the offset before which records can be
	// deleted once the batch has arrived.
	obsolete map[record.TopicPartition]int64
	// submitted are the records that came directly.
	submitted []*submission
}

// batchPart is where a partition is after a batch.
type batchPart struct {
	tp            record.TopicPartition
	next          int64
	epoch, number uint64 // the owner's, and that of the last storage record
}

// isEmpty reports whether there is nothing to commit.
func (b *batch) isEmpty() bool { return len(b.parts) == 0 }

// flight is a batch that is finished and is not known to be in the journal.
type flight struct {
	number uint64
	parts  []flightPart
}

type flightPart struct {
	*partition
	changed []*entry
	values  []*rkcyv1.Instance // of changed; a later batch may change them again
}

// finish ends the batch being built. Another one may be built meanwhile, which counts on
// this one. A checkpoint also has what the state topics lack, so that nobody needs the journal up to here.
func (e *engine) finish(checkpoint bool) *batch {
	for _, p := range e.order {
		e.saveClaims(p)
	}
	b := &batch{number: e.building, effects: e.out}
	b.answers = slices.Clone(record.Aggregate(e.out.answers))
	clear(e.out.answers)
	f := flight{number: e.building}
	for _, p := range e.order {
		// A snapshot is always committed. That proves that the writer was not sealed when the last checkpoint was
		// acknowledged, so a truncation up to that checkpoint deletes nothing of a later owner.
		if p.isTouched() || checkpoint && p.state.needsSnapshot(e.cfg.stateRecords) {
			p.touched = false
			emit := e.stateEmitter(p, &b.state)
			p.saveFresh()
			p.inbound.flush(p.state.set)
			p.state.flush(emit)
			// The position of a touched partition is always in the batch, even
			// where it did not move.
			b.parts = append(b.parts, p.place())
			f.parts = append(f.parts, flightPart{partition: p, changed: p.changed, values: valuesOf(p.changed)})
			p.changed = like(p.changed)
		}
		if checkpoint {
			b.positions = append(b.positions, p.place())
			if p.state.save(e.cfg.stateRecords, e.stateEmitter(p, &b.saved)) {
				if b.obsolete == nil {
					b.obsolete = map[record.TopicPartition]int64{}
				}
				b.obsolete[p.stateTP()] = p.checkpointOffset
			}
		}
	}
	b.messages = record.Aggregate(b.messages)
	e.numberMessages(b.messages)
	clear(e.failed)
	e.cache.forgetAbsent()
	e.out, e.outBytes = effects{changes: like(b.changes), answers: e.out.answers[:0], replies: like(b.replies)}, 0
	e.flights = append(e.flights, f)
	e.building++
	return b
}

// like returns an empty list for the next batch, which is probably as large as the last one.
func like[T any](last []T) []T { return make([]T, 0, min(len(last)+len(last)/4, 1024)) }

func (p *partition) place() batchPart { return batchPart{p.tp, p.next, p.epoch, p.changes} }

// stateEmitter returns what makes state records of a partition.
func (e *engine) stateEmitter(p *partition, to *[]record.Record) func(string, *rkcyv1.StateRecord) {
	return func(key string, rec *rkcyv1.StateRecord) {
		r := record.Record{Topic: p.concern.topics.State, Partition: p.tp.Partition, Key: []byte(key), Sequence: p.stamp(e.building)}
		if rec != nil {
			r.Value = e.marshal(rec)
		}
		*to = append(*to, r)
	}
}

// committed makes the effects of the oldest batch in flight count.
func (e *engine) committed() {
	f := e.flights[0]
	e.flights = e.flights[1:]
	for _, p := range f.parts {
		p.mirror.commit(f.number, p.changed, p.values)
		if len(p.suspects) > 0 {
			p.forgetDeadSuspects(f.number)
		}
	}
	e.cache.evict()
}

// record makes a record of the batch being built.
func (e *engine) record(topic string, partition int32, key, value []byte) record.Record {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value}
	if !e.isFull() { // a step can emit thousands of small records, and trace headers can be long
		r.Headers = e.cause.headers()
	}
	e.count(&r)
	return r
}

// count adds a record to the size of the batch being built.
func (e *engine) count(r *record.Record) {
	e.outBytes += len(r.Key) + len(r.Value) + recordOverhead
	for _, h := range r.Headers {
		e.outBytes += len(h.Key) + len(h.Value) + around
	}
}

// report adds a dead letter. It truncates or omits the parts that would make the record too large.
func (e *engine) report(topic string, key []byte, q *rkcyv1.DeadLetter) {
	key, q.Key = key[:min(len(key), maxReasonBytes)], q.GetKey()[:min(len(q.GetKey()), maxReasonBytes)]
	q.Reason = strings.ToValidUTF8(q.GetReason()[:min(len(q.GetReason()), maxReasonBytes)], "\uFFFD")
	if n := len(q.GetValue()); n > e.cfg.limits.message() {
		q.Value = nil
		q.Reason += fmt.Sprintf(" (its %d bytes are omitted here; read them from the process topic)", n)
	}
	e.out.messages = append(e.out.messages, e.record(topic, 0, key, e.marshal(q)))
}

// pass emits a record for the owner of a partition of a process topic.
func (e *engine) pass(topic string, partition int32, key []byte, r *rkcyv1.ProcessRecord) {
	if failpoint.Dropped(topic, r) {
		return
	}
	m := e.record(topic, partition, key, e.marshal(r))
	m.Aggregatable = true
	e.out.messages = append(e.out.messages, m)
}

// marshal serializes a message that the engine made itself.
func (e *engine) marshal(m proto.Message) []byte { return serialized(proto.Marshal(m)) }

// serialized returns a message that the engine made itself. Its strings were decoded from valid messages, so
// there is no error.
func serialized(raw []byte, err error) []byte {
	if err != nil {
		panic(fmt.Sprintf("processor: cannot serialize a record: %v", err))
	}
	return raw
}

// roomBytes is how much is allocated at once for changes and responses. They are dropped together, after their round.
const roomBytes = 16 << 10

// spare returns an empty buffer to append to. Pass the result to use.
func (e *engine) spare() []byte {
	if cap(e.room) < roomBytes/16 {
		e.room = make([]byte, 0, roomBytes)
	}
	return e.room
}

// use returns what was appended to spare, and makes sure that nothing overwrites it.
func (e *engine) use(raw []byte, err error) []byte {
	if len(raw) <= cap(e.room) {
		e.room = e.room[len(raw):len(raw)]
	}
	return slices.Clip(serialized(raw, err))
}
