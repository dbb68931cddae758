package engine

import (
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/engine/origin"
	"github.com/rocketcycle/rocketcycle/internal/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// output collects the effects of the batch being built, and accounts for their size; see sizeLimits.
type output struct {
	env *environment

	// number counts the finished batches, and so identifies the one being built.
	number  uint64
	effects Effects
	// bytes is an upper bound for the size of the batch, including its state records.
	bytes int
	// reserved is the room for local visits, which have to be sent if the batch fills up.
	reserved int
	// buffer is unused memory for the keys and values of records.
	buffer []byte

	// origin is the origin of the current work. New records continue its trace.
	origin origin.Origin
	// readEpoch is the highest read epoch that the engine has seen. Decisions belong to it.
	readEpoch uint64
	outbound  outbound
}

// isFull reports whether the batch may start no further work.
func (o *output) isFull() bool { return o.bytes+o.reserved >= o.env.cfg.limits.full() }

// mustPause reports whether work that can be resumed has to wait for the next batch.
func (o *output) mustPause() bool { return o.isFull() && !o.env.cfg.sizesOff }

// finish returns the effects of the batch and begins the next one.
func (o *output) finish() Effects {
	done := o.effects
	o.effects = Effects{Changes: emptyLike(done.Changes), Responses: done.Responses[:0], Replies: emptyLike(done.Replies)}
	responses := slices.Clone(record.Aggregate(done.Responses))
	clear(done.Responses)
	done.Messages, done.Responses = record.Aggregate(done.Messages), responses
	o.outbound.assign(o.env, done.Messages)
	o.number, o.bytes = o.number+1, 0
	return done
}

// emptyLike returns an empty list for the next batch, which is probably as large as the last one.
func emptyLike[T any](last []T) []T { return make([]T, 0, min(len(last)+len(last)/4, 1024)) }

// newRecord returns a record of the batch, and counts its size.
func (o *output) newRecord(topic string, partition int32, key, value []byte) record.Record {
	r := record.Record{Topic: topic, Partition: partition, Key: key, Value: value}
	if !o.isFull() { // one visit can emit thousands of small records, and trace headers can be long
		r.Headers = o.origin.Headers()
	}
	o.count(&r)
	return r
}

func (o *output) count(r *record.Record) {
	o.bytes += len(r.Key) + len(r.Value) + statelog.RecordOverhead
	for _, h := range r.Headers {
		o.bytes += len(h.Key) + len(h.Value) + fieldOverhead
	}
}

// send emits a message for a process partition.
func (o *output) send(topic string, partition int32, key []byte, r *rkcyv1.ProcessRecord) {
	if failpoint.Dropped(topic, r) {
		return
	}
	m := o.newRecord(topic, partition, key, marshal(r))
	m.Aggregatable = true
	o.effects.Messages = append(o.effects.Messages, m)
}

// sendVisit sends a visit through the log.
func (o *output) sendVisit(topic string, partition int32, key string, v *rkcyv1.Visit) {
	o.env.stats.Hops++
	o.origin.Follow(v)
	v.ReadEpoch = o.readEpoch
	o.send(topic, partition, []byte(key), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
}

// sendRecord emits a message that is already serialized.
func (o *output) sendRecord(r record.Record) {
	o.count(&r)
	o.effects.Messages = append(o.effects.Messages, r)
}

// respond sends the response of a visit's transaction, if the transaction asks for one.
func (o *output) respond(v *rkcyv1.Visit, r *rkcyv1.Response) {
	if to := v.GetTxn().GetReplyTo(); to != nil {
		o.reply(to, r, v.GetTxn())
	}
}

// reply emits a response. The record in the log also has t for the history, unless t is nil.
func (o *output) reply(to *rkcyv1.ReplyTo, r *rkcyv1.Response, t *rkcyv1.Transaction) {
	cfg := &o.env.cfg
	r.Edge = to.GetEdge()
	if r.GetPartition() == nil {
		r.ReadEpoch = o.readEpoch
	}
	var rawTxn []byte
	switch m := o.env.current; {
	case t == nil || !cfg.History:
	case m != nil && m.rawTxn != nil && m.visit.GetTxn() == t:
		rawTxn = m.rawTxn
	default:
		rawTxn = marshal(t)
	}
	value, err := wire.AppendResponse(o.spare(), r)
	size := len(value)
	if rawTxn != nil && size+len(rawTxn) <= cfg.limits.message() {
		value = wire.AppendTxn(value, rawTxn)
	}
	value = o.use(value, err)
	response := o.newRecord(cfg.ResponseTopic, to.GetPartition(), r.GetTxnId(), value)
	response.Aggregatable = true
	o.effects.Responses = append(o.effects.Responses, response)
	o.effects.Replies = append(o.effects.Replies, Reply{to.GetEdge(), value[:size:size]})
}

// write applies a committed change to its instance, and emits it. readEpoch is the read epoch in
// which the commit was decided.
func (o *output) write(p *partition, change *rkcyv1.Change, readEpoch uint64) {
	change.ReadEpoch = readEpoch
	p.relations.Written(change.GetKey())
	p.changes++
	p.instances.Write(change.GetKey(), change.GetAfter(), p.changes, o.number)
	p.touched = true
	o.env.stats.Changes++
	key := o.use(append(o.spare(), change.GetKey()...), nil)
	r := o.newRecord(p.concern.Topics.Storage, p.tp.Partition, key, o.use(wire.AppendChange(o.spare(), change)))
	r.Sequence = p.changes
	o.effects.Changes = append(o.effects.Changes, r)
}

// updateLock records a new or changed lock.
func (o *output) updateLock(p *partition, l *locktable.Lock) {
	p.touched = true
	reserve := p.locks.Update(l, o.env.cfg.sizeOfLock(l.Key, l.Change)) // may itself add to o.bytes
	o.bytes += reserve
}

// bufferBytes is the size of the buffers for changes and responses, which become garbage together.
const bufferBytes = 16 << 10

// spare returns an empty buffer to append to. Pass the result to use.
func (o *output) spare() []byte {
	if cap(o.buffer) < bufferBytes/16 {
		o.buffer = make([]byte, 0, bufferBytes)
	}
	return o.buffer
}

// use takes ownership of the bytes that were appended to spare, so that nothing overwrites them.
func (o *output) use(raw []byte, err error) []byte {
	if len(raw) <= cap(o.buffer) {
		o.buffer = o.buffer[len(raw):len(raw)]
	}
	return slices.Clip(serialized(raw, err))
}

func marshal(m proto.Message) []byte { return serialized(proto.Marshal(m)) }

// serialized returns the encoding of a message that the engine has built. The strings in such a message
// were decoded from valid messages, so an error is impossible.
func serialized(raw []byte, err error) []byte {
	if err != nil {
		panic(fmt.Sprintf("engine: cannot serialize a record: %v", err))
	}
	return raw
}
