package logrecord

import (
	"bytes"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
)

// An aggregated record (rkcy.v1.AggregatedRecord) is one log record that contains several others.
// A log record costs the client library and the brokers about as much as a small transaction costs a
// processor, so records that travel together share one. Readers get the inner records separately,
// all with the same offset.

// aggregateKey is the key of an aggregated record. It is unambiguous because instance keys contain
// no NUL and transaction ids are longer.
const aggregateKey = "\x00pack"

const (
	// MaxAggregateBytes bounds the keys, values and headers in an aggregated record.
	MaxAggregateBytes = 256 << 10
	// MaxAggregateRecords bounds the number of inner records.
	MaxAggregateRecords = 512
)

// Field numbers of rkcy.v1.AggregatedRecord, InnerRecord and RecordHeader.
const (
	fieldRecords = 15
	fieldKey     = 1
	fieldValue   = 2
	fieldHeaders = 3
	fieldNumber  = 4
	fieldTime    = 5
)

func canAggregate(r *Record) bool { return r.Value != nil && r.Size() <= MaxAggregateBytes/2 }

// Size returns the total length of the key, the value and the headers of r, in bytes.
func (r *Record) Size() int {
	size := len(r.Key) + len(r.Value)
	for _, h := range r.Headers {
		size += len(h.Key) + len(h.Value)
	}
	return size
}

// load counts the records and bytes in an aggregated record.
type load struct{ records, bytes int }

// add reports whether one more record fits, and counts it if so.
func (l *load) add(r *Record) bool {
	size := r.Size()
	if l.records == MaxAggregateRecords || l.records > 0 && l.bytes+size > MaxAggregateBytes {
		return false
	}
	l.records, l.bytes = l.records+1, l.bytes+size
	return true
}

// appendInner appends r to the value of an aggregated record.
func appendInner(aggregate []byte, r *Record) []byte {
	size := sizeInner(r)
	aggregate, c := codec.Reserve(aggregate, 0, sizeBytes(size))
	c = putBytes(putBytes(c.Length(fieldRecords, size), fieldKey, wire.View(r.Key)), fieldValue, wire.View(r.Value))
	for _, h := range r.Headers {
		c = putBytes(putBytes(c.Length(fieldHeaders, sizeHeader(h)), fieldKey, h.Key), fieldValue, wire.View(h.Value))
	}
	if r.Sequence != 0 {
		c = c.Number(fieldNumber, r.Sequence).Number(fieldTime, uint64(r.CreateTimeMs))
	}
	return c.UpTo(aggregate)
}

func sizeInner(r *Record) int {
	size := sizeBytes(len(r.Key)) + sizeBytes(len(r.Value))
	for _, h := range r.Headers {
		size += sizeBytes(sizeHeader(h))
	}
	if r.Sequence != 0 {
		size += sizeNumber(r.Sequence) + sizeNumber(uint64(r.CreateTimeMs))
	}
	return size
}

func sizeHeader(h Header) int {
	return sizeBytes(len(h.Key)) + sizeBytes(len(h.Value))
}

// sizeBytes returns the size of a field with a value of n bytes. All tags take one byte.
func sizeBytes(n int) int { return 1 + protowire.SizeBytes(n) }

func sizeNumber(n uint64) int {
	if n == 0 {
		return 0
	}
	return 1 + protowire.SizeVarint(n)
}

// putBytes writes a field even if it is empty.
func putBytes(c codec.Cursor, field byte, value string) codec.Cursor {
	return c.Length(field, len(value)).Raw(value)
}

// split appends the inner records of an aggregated record, and reports whether that is well-formed. They share its bytes.
func split(to []Record, aggregate Record) (_ []Record, ok bool) {
	before, raw := len(to), aggregate.Value
	aggregate.Key, aggregate.Value, aggregate.Headers = []byte{}, []byte{}, slices.Clip(aggregate.Headers)
	aggregate.more, aggregate.sharesNumber = true, aggregate.Sequence != 0
	for i := 0; i < len(raw); {
		tag, start, end := codec.FieldAt(wire.View(raw), i)
		ok = isAllowed(tag)
		if tag == fieldRecords<<3|codec.Delimited { // any other field was added by a later version
			to = append(to, aggregate)
			ok = to[len(to)-1].decodeInner(raw[start:end])
		}
		if !ok {
			return to[:before], false
		}
		i = end
	}
	if len(to) == before { // an aggregate without records would otherwise be dropped silently
		return to, false
	}
	to[len(to)-1].more = false
	return to, true
}

// isAllowed reports whether an aggregated record may have a field with the given result of codec.FieldAt.
func isAllowed(tag uint64) bool {
	if field := tag >> 3; field == fieldNumber || field == fieldTime {
		return tag&7 == codec.Varint
	}
	return tag&7 == codec.Delimited
}

// Split returns the inner records of an aggregated record. If r is not aggregated, or is malformed,
// Split returns r alone; the caller detects a malformed record when it tries to decode it.
func (r Record) Split() []Record { return r.SplitTo(nil) }

// SplitTo appends the result of Split to a slice.
func (r Record) SplitTo(to []Record) []Record {
	if string(r.Key) == aggregateKey {
		if all, ok := split(to, r); ok {
			return all
		}
	}
	return append(to, r)
}

// decodeInner sets the fields that an inner record has, and reports whether it is well-formed.
func (r *Record) decodeInner(raw []byte) bool {
	for m, i := wire.View(raw), 0; i < len(m); {
		tag, start, end := codec.FieldAt(m, i)
		switch tag {
		case fieldKey<<3 | codec.Delimited:
			r.Key = raw[start:end:end] // without the limit, appending to one inner record would overwrite the next
		case fieldValue<<3 | codec.Delimited:
			r.Value = raw[start:end:end]
		case fieldNumber<<3 | codec.Varint:
			r.Sequence, r.sharesNumber = codec.NumberAt(m, start), false
		case fieldTime<<3 | codec.Varint:
			if ms := codec.NumberAt(m, start); ms != 0 {
				r.Time = time.UnixMilli(int64(ms))
			}
		case fieldHeaders<<3 | codec.Delimited:
			if !r.decodeHeader(raw[start:end]) {
				return false
			}
		default:
			if !isAllowed(tag) {
				return false
			}
		}
		i = end
	}
	return true
}

func (r *Record) decodeHeader(raw []byte) bool {
	var h Header
	f := codec.Reader{Rest: raw}
	for f.Next() {
		switch f.Field {
		case fieldKey:
			h.Key = string(f.Data)
		case fieldValue:
			h.Value = bytes.Clone(f.Data) // a trace may outlive the aggregated record
		}
	}
	r.Headers = append(r.Headers, h)
	return f.Err == nil
}

// Aggregate combines the aggregatable records of each partition, keeping their order. An aggregated
// record takes the place of its first inner record. The result reuses the memory of the input
// slice.
func Aggregate(records []Record) []Record {
	if !slices.ContainsFunc(records, func(r Record) bool { return r.Aggregatable }) {
		return records
	}
	type aggregate struct {
		load
		size  int // size of the encoded value, in bytes
		value []byte
		at    int // index of the aggregated record in the result
	}
	// The first pass assigns records to aggregates and measures those, so that the second allocates each value once.
	open, of := map[TopicPartition]*aggregate{}, make([]*aggregate, len(records))
	for i := range records {
		r := &records[i]
		tp := TopicPartition{r.Topic, r.Partition}
		if !r.Aggregatable || !canAggregate(r) {
			delete(open, tp) // close the aggregate, so that later records cannot overtake r
			continue
		}
		p := open[tp]
		if p == nil || !p.add(r) {
			p = &aggregate{}
			p.add(r)
			open[tp] = p
		}
		of[i] = p
		p.size += sizeBytes(sizeInner(r))
	}
	out := records[:0]
	for i, r := range records {
		p := of[i]
		if p == nil || p.records == 1 {
			out = append(out, r)
			continue
		}
		if p.value == nil {
			p.value, p.at = make([]byte, 0, p.size+1), len(out) // see codec.Reserve
			out = append(out, r)
			out[p.at].Key, out[p.at].Headers = []byte(aggregateKey), nil
		}
		p.value = appendInner(p.value, &r)
		out[p.at].Value = p.value
	}
	return out
}

// AggregateChanges groups records of storage topics by partition and aggregates them. Each inner
// record keeps its sequence number and time.
func AggregateChanges(lists ...[]Record) []Record { return AggregateChangesIn(nil, lists...) }

// AggregateChangesIn is like AggregateChanges, but the aggregated values use the spare capacity of buffer.
func AggregateChangesIn(buffer []byte, lists ...[]Record) (out []Record) {
	for _, rest := range ByPartition(lists) {
		for len(rest) > 0 {
			taken, start := load{}, len(buffer)
			for _, r := range rest {
				if !canAggregate(r) || !taken.add(r) {
					break
				}
			}
			if taken.records < 2 {
				out, rest = append(out, *rest[0]), rest[1:]
				continue
			}
			for _, r := range rest[:taken.records] {
				buffer = appendInner(buffer, r)
			}
			// Give the aggregate the timestamp of its last change, so that a search by time misses no
			// change.
			last := rest[taken.records-1]
			aggregate := Record{
				Topic: last.Topic, Partition: last.Partition, Key: []byte(aggregateKey),
				Value: slices.Clip(buffer[start:]), CreateTimeMs: last.CreateTimeMs,
			}
			out, rest = append(out, aggregate), rest[taken.records:]
		}
	}
	return out
}

// Pack returns the aggregated record that contains the given ones, or the only one. They must have the same partition and
// writer, must not be tombstones, and must stay within the limits of an aggregated record.
func Pack(records []Record) Record {
	out := records[0]
	if len(records) == 1 {
		return out
	}
	size := 0
	for i := range records {
		size += sizeBytes(sizeInner(&records[i]))
	}
	out.Key = []byte(aggregateKey)
	out.Headers = nil
	out.Value = make([]byte, 0, size+1) // see codec.Reserve
	for i := range records {
		out.Value = appendInner(out.Value, &records[i])
	}
	return out
}
