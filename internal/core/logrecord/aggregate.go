package logrecord

import (
	"bytes"
	"errors"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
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
	fieldRecords = protowire.Number(15)
	fieldKey     = protowire.Number(1)
	fieldValue   = protowire.Number(2)
	fieldHeaders = protowire.Number(3)
	fieldNumber  = protowire.Number(4)
	fieldTime    = protowire.Number(5)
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
	aggregate = protowire.AppendVarint(protowire.AppendTag(aggregate, fieldRecords, protowire.BytesType), uint64(sizeInner(r)))
	aggregate = appendBytes(appendBytes(aggregate, fieldKey, r.Key), fieldValue, r.Value)
	for _, h := range r.Headers {
		aggregate = protowire.AppendVarint(protowire.AppendTag(aggregate, fieldHeaders, protowire.BytesType),
			uint64(sizeHeader(h)))
		aggregate = appendBytes(appendBytes(aggregate, fieldKey, []byte(h.Key)), fieldValue, h.Value)
	}
	if r.Sequence != 0 {
		aggregate = protowire.AppendVarint(protowire.AppendTag(aggregate, fieldNumber, protowire.VarintType), r.Sequence)
		aggregate = protowire.AppendVarint(protowire.AppendTag(aggregate, fieldTime, protowire.VarintType),
			uint64(r.CreateTimeMs))
	}
	return aggregate
}

func sizeInner(r *Record) int {
	size := sizeBytes(fieldKey, len(r.Key)) + sizeBytes(fieldValue, len(r.Value))
	for _, h := range r.Headers {
		size += sizeBytes(fieldHeaders, sizeHeader(h))
	}
	if r.Sequence != 0 {
		size += 2 + protowire.SizeVarint(r.Sequence) + protowire.SizeVarint(uint64(r.CreateTimeMs))
	}
	return size
}

func sizeHeader(h Header) int {
	return sizeBytes(fieldKey, len(h.Key)) + sizeBytes(fieldValue, len(h.Value))
}

func sizeBytes(field protowire.Number, n int) int {
	return protowire.SizeTag(field) + protowire.SizeBytes(n)
}

func appendBytes(to []byte, field protowire.Number, value []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(to, field, protowire.BytesType), value)
}

var errMalformed = errors.New("malformed aggregated record")

// fields calls fn for each field of a serialized message. For the two varint fields, fieldNumber
// and fieldTime, the value passed to fn starts with the undecoded varint.
func fields(raw []byte, fn func(field protowire.Number, value []byte) error) error {
	for len(raw) > 0 {
		field, kind, n := protowire.ConsumeTag(raw)
		var value []byte
		m, numeric := -1, field == fieldNumber || field == fieldTime
		switch {
		case n < 0:
		case kind == protowire.BytesType && !numeric:
			value, m = protowire.ConsumeBytes(raw[n:])
		case kind == protowire.VarintType && numeric:
			_, m = protowire.ConsumeVarint(raw[n:])
			value = raw[n:]
		}
		if m < 0 {
			return errMalformed
		}
		// Limit the capacity, or appending to one inner record would overwrite the next.
		if err := fn(field, value[:len(value):len(value)]); err != nil {
			return err
		}
		raw = raw[n+m:]
	}
	return nil
}

// split appends the inner records of an aggregated record. They share its bytes.
func split(to []Record, aggregate Record) ([]Record, error) {
	before, n := len(to), 0
	_ = fields(aggregate.Value, func(protowire.Number, []byte) error { n++; return nil }) // the second pass reports errors
	// n comes from the input, which may be hostile.
	to = slices.Grow(to, min(n, MaxAggregateRecords))
	err := fields(aggregate.Value, func(field protowire.Number, value []byte) error {
		if field != fieldRecords {
			return nil // skip a field added by a later version
		}
		r := aggregate
		r.Key, r.Value, r.Headers, r.more = []byte{}, []byte{}, slices.Clip(aggregate.Headers), true
		r.sharesNumber = aggregate.Sequence != 0
		to = append(to, r)
		return fields(value, to[len(to)-1].decodeField)
	})
	if err == nil && len(to) == before {
		err = errMalformed // an aggregate without records would otherwise be dropped silently
	}
	if err != nil {
		return to[:before], err
	}
	to[len(to)-1].more = false
	return to, nil
}

// Split returns the inner records of an aggregated record. If r is not aggregated, or is malformed,
// Split returns r alone; the caller detects a malformed record when it tries to decode it.
func (r Record) Split() []Record { return r.SplitTo(nil) }

// SplitTo appends the result of Split to a slice.
func (r Record) SplitTo(to []Record) []Record {
	if string(r.Key) == aggregateKey {
		if all, err := split(to, r); err == nil {
			return all
		}
	}
	return append(to, r)
}

func (r *Record) decodeField(field protowire.Number, value []byte) error {
	switch field {
	case fieldKey:
		r.Key = value
	case fieldValue:
		r.Value = value
	case fieldNumber:
		r.Sequence, _ = protowire.ConsumeVarint(value)
		r.sharesNumber = false
	case fieldTime:
		if ms, _ := protowire.ConsumeVarint(value); ms != 0 {
			r.Time = time.UnixMilli(int64(ms))
		}
	case fieldHeaders:
		var h Header
		err := fields(value, func(field protowire.Number, value []byte) error {
			switch field {
			case fieldKey:
				h.Key = string(value)
			case fieldValue:
				h.Value = bytes.Clone(value) // a trace may outlive the aggregated record
			}
			return nil
		})
		r.Headers = append(r.Headers, h)
		return err
	}
	return nil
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
		p.size += sizeBytes(fieldRecords, sizeInner(r))
	}
	out := records[:0]
	for i, r := range records {
		p := of[i]
		if p == nil || p.records == 1 {
			out = append(out, r)
			continue
		}
		if p.value == nil {
			p.value, p.at = make([]byte, 0, p.size), len(out)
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
	for rest := slices.Concat(ByPartition(lists)...); len(rest) > 0; {
		first, taken, start := rest[0], load{}, len(buffer)
		for _, r := range rest {
			if r.Partition != first.Partition || r.Topic != first.Topic || !canAggregate(r) || !taken.add(r) {
				break
			}
		}
		if taken.records < 2 {
			out, rest = append(out, *first), rest[1:]
			continue
		}
		for _, r := range rest[:taken.records] {
			buffer = appendInner(buffer, r)
		}
		// Give the aggregate the timestamp of its last change, so that a search by time misses no
		// change.
		aggregate := Record{
			Topic: first.Topic, Partition: first.Partition, Key: []byte(aggregateKey),
			Value: slices.Clip(buffer[start:]), CreateTimeMs: rest[taken.records-1].CreateTimeMs,
		}
		out, rest = append(out, aggregate), rest[taken.records:]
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
		size += sizeBytes(fieldRecords, sizeInner(&records[i]))
	}
	out.Key = []byte(aggregateKey)
	out.Headers = nil
	out.Value = make([]byte, 0, size)
	for i := range records {
		out.Value = appendInner(out.Value, &records[i])
	}
	return out
}
