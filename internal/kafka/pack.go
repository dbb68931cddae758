package kafka

import (
	"bytes"
	"errors"
	"hash/maphash"
	"slices"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
)

// A pack is one record of the log that has several in it (rkcy.v1.Pack). To a
// client library and to the brokers a record costs about as much as a small
// transaction costs a processor, so those that travel together share one. Readers of
// this package give what is in a pack as records of their own, with the same offset.

// packKey is the key of a pack. No instance has a key with a NUL in it, and ids of
// transactions are longer.
const packKey = "\x00pack"

const (
	// packRecords and packBytes bound a pack. What is longer than half of that goes
	// alone.
	packRecords = 512
	packBytes   = 256 << 10
	// packedChanges bounds a pack of changes. More would save little, and readers limit their work by offsets.
	packedChanges = 32
)

// Field numbers of rkcy.v1.Pack, PackedRecord and PackedHeader.
const (
	fieldRecords = protowire.Number(15)
	fieldKey     = protowire.Number(1)
	fieldValue   = protowire.Number(2)
	fieldHeaders = protowire.Number(3)
	fieldNumber  = protowire.Number(4)
	fieldTime    = protowire.Number(5)
)

func packable(key, value []byte) bool { return value != nil && len(key)+len(value) <= packBytes/2 }

// packLoad is what a pack has in it.
type packLoad struct{ records, bytes int }

// add reports whether one more record may share the pack, and counts it.
func (l *packLoad) add(key, value []byte) bool {
	size := len(key) + len(value)
	if l.records == packRecords || l.records > 0 && l.bytes+size > packBytes {
		return false
	}
	l.records, l.bytes = l.records+1, l.bytes+size
	return true
}

// appendPacked adds a record to the value of a pack.
func appendPacked(pack []byte, r *Record) []byte {
	pack = protowire.AppendVarint(protowire.AppendTag(pack, fieldRecords, protowire.BytesType), uint64(sizePacked(r))) //nolint:gosec // positive
	pack = appendBytes(appendBytes(pack, fieldKey, r.Key), fieldValue, r.Value)
	for _, h := range r.Headers {
		pack = protowire.AppendVarint(protowire.AppendTag(pack, fieldHeaders, protowire.BytesType), uint64(sizeHeader(h))) //nolint:gosec // positive
		pack = appendBytes(appendBytes(pack, fieldKey, []byte(h.Key)), fieldValue, h.Value)
	}
	if r.Sequence != 0 {
		pack = protowire.AppendVarint(protowire.AppendTag(pack, fieldNumber, protowire.VarintType), r.Sequence)
		pack = protowire.AppendVarint(protowire.AppendTag(pack, fieldTime, protowire.VarintType), uint64(r.dated)) //nolint:gosec // the same bits
	}
	return pack
}

func sizePacked(r *Record) int {
	size := sizeBytes(fieldKey, len(r.Key)) + sizeBytes(fieldValue, len(r.Value))
	for _, h := range r.Headers {
		size += sizeBytes(fieldHeaders, sizeHeader(h))
	}
	if r.Sequence != 0 {
		size += 2 + protowire.SizeVarint(r.Sequence) + protowire.SizeVarint(uint64(r.dated)) //nolint:gosec // the same bits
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

var errNotAPack = errors.New("not a pack")

// fields gives fn the fields of a message. All are bytes, but for fieldNumber and fieldTime, whose varints it gets.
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
			return errNotAPack
		}
		if err := fn(field, value[:len(value):len(value)]); err != nil {
			return err
		}
		raw = raw[n+m:]
	}
	return nil
}

// unpack adds the records in a pack, which share its bytes.
func unpack(to []Record, pack Record) ([]Record, error) {
	before, n := len(to), 0
	_ = fields(pack.Value, func(protowire.Number, []byte) error { n++; return nil }) // damage shows below
	to = slices.Grow(to, min(n, packRecords))
	err := fields(pack.Value, func(field protowire.Number, value []byte) error {
		if field != fieldRecords {
			return nil // of a later version
		}
		r := pack
		r.Key, r.Value, r.Headers, r.more = []byte{}, []byte{}, slices.Clip(pack.Headers), true
		to = append(to, r)
		return fields(value, to[len(to)-1].unpackField)
	})
	if err == nil && len(to) == before {
		err = errNotAPack // it would be lost without a word
	}
	if err != nil {
		return to[:before], err
	}
	to[len(to)-1].more = false
	return to, nil
}

// Unpack returns the records in a pack, and any other record as it is. A pack that is damaged is left as it is, too,
// for whoever knows what belongs there.
func (r Record) Unpack() []Record { return r.UnpackTo(nil) }

// UnpackTo appends what Unpack returns.
func (r Record) UnpackTo(to []Record) []Record {
	if string(r.Key) == packKey {
		if all, err := unpack(to, r); err == nil {
			return all
		}
	}
	return append(to, r)
}

func (r *Record) unpackField(field protowire.Number, value []byte) error {
	switch field {
	case fieldKey:
		r.Key = value
	case fieldValue:
		r.Value = value
	case fieldNumber:
		r.Sequence, _ = protowire.ConsumeVarint(value)
	case fieldTime:
		if ms, _ := protowire.ConsumeVarint(value); ms != 0 {
			r.Time = time.UnixMilli(int64(ms)) //nolint:gosec // the same bits
		}
	case fieldHeaders:
		var h Header
		err := fields(value, func(field protowire.Number, value []byte) error {
			switch field {
			case fieldKey:
				h.Key = string(value)
			case fieldValue:
				h.Value = bytes.Clone(value) // a trace may outlive the pack
			}
			return nil
		})
		r.Headers = append(r.Headers, h)
		return err
	}
	return nil
}

// Pack puts records that may share one of the log with others into packs, each in
// the place of the first that is in it. It uses the slice that it is given.
func Pack(records []Record) []Record {
	if !slices.ContainsFunc(records, func(r Record) bool { return r.Packs }) {
		return records
	}
	type pack struct {
		packLoad
		size  int // of its value
		value []byte
		at    int // in out
	}
	open, of := map[TopicPartition]*pack{}, make([]*pack, len(records))
	for i := range records {
		r := &records[i]
		tp := TopicPartition{r.Topic, r.Partition}
		if !r.Packs || !packable(r.Key, r.Value) {
			delete(open, tp) // nothing overtakes it
			continue
		}
		p := open[tp]
		if p == nil || !p.add(r.Key, r.Value) {
			p = &pack{}
			p.add(r.Key, r.Value)
			open[tp] = p
		}
		of[i] = p
		p.size += sizeBytes(fieldRecords, sizePacked(r))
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
			out[p.at].Key, out[p.at].Headers = []byte(packKey), nil
		}
		p.value = appendPacked(p.value, &r)
		out[p.at].Value = p.value
	}
	return out
}

// PackChanges returns the records of storage topics, those of a partition together and in packs. Each keeps its
// number and time. No pack has a key twice, so an offset and a key name one change.
func PackChanges(lists ...[]Record) (out []Record) {
	keys, seed := make([]uint64, 0, packedChanges), maphash.MakeSeed()
	for rest := slices.Concat(byPartition(lists)...); len(rest) > 0; {
		first, load, size := rest[0], packLoad{}, 0
		keys = keys[:0]
		for _, r := range rest[:min(len(rest), packedChanges)] {
			key := maphash.Bytes(seed, r.Key)
			if r.Partition != first.Partition || r.Topic != first.Topic || slices.Contains(keys, key) || !packable(r.Key, r.Value) || !load.add(r.Key, r.Value) {
				break
			}
			keys, size = append(keys, key), size+sizeBytes(fieldRecords, sizePacked(r))
		}
		if load.records < 2 {
			out, rest = append(out, *first), rest[1:]
			continue
		}
		// With the time of its last change, a search by time misses none.
		pack := Record{Topic: first.Topic, Partition: first.Partition, Key: []byte(packKey), Value: make([]byte, 0, size), dated: rest[load.records-1].dated}
		for _, r := range rest[:load.records] {
			pack.Value = appendPacked(pack.Value, r)
		}
		out, rest = append(out, pack), rest[load.records:]
	}
	return out
}
