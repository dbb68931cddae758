package kafka

import (
	"encoding/binary"
	"strconv"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
)

// headerNumber is the header that has Record.Number, a varint, and Record.Writer, eight
// bytes, if there is one.
const headerNumber = "n"

// headerSerial is the header that has Record.Lane and Record.Serial, eight bytes each.
const headerSerial = "serial"

// headerOnce is the header that has the id of a record that counts once, eight bytes.
const headerOnce = "once"

// Once returns the header of a record that may be sent several times, by several processes and to
// several generations of a topic, and is to count once. The upper half of id is the time in
// seconds at which it was given.
func Once(id uint64) Header {
	return Header{headerOnce, binary.BigEndian.AppendUint64(nil, id)}
}

// OnceID returns the id that the record has from Once, or 0.
func (r *Record) OnceID() uint64 {
	for _, h := range r.Headers {
		if h.Key == headerOnce && len(h.Value) == 8 {
			return binary.BigEndian.Uint64(h.Value)
		}
	}
	return 0
}

// headerLate is the header that has what Late was given, eight bytes each.
const headerLate = "late"

// Late returns the header of a record that came too late to a topic of the past, where an edge had
// given it this number: it counts unless the number was taken there.
func Late(writer, number uint64) Header {
	return Header{headerLate, binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, writer), number)}
}

// LateNumber returns what the record has from Late, or 0.
func (r *Record) LateNumber() (writer, number uint64) {
	for _, h := range r.Headers {
		if h.Key == headerLate && len(h.Value) == 16 {
			return binary.BigEndian.Uint64(h.Value), binary.BigEndian.Uint64(h.Value[8:])
		}
	}
	return 0, 0
}

// message returns a record as the library has it, which shares the topic.
func message(r *Record) *kafka.Message {
	m := &kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &r.Topic, Partition: r.Partition}, Key: r.Key, Value: r.Value}
	if r.dated != 0 {
		m.Timestamp = time.UnixMilli(r.dated)
	}
	if r.Number != 0 {
		value := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64+8), r.Number)
		if r.Writer != 0 {
			value = binary.BigEndian.AppendUint64(value, r.Writer)
		}
		m.Headers = append(m.Headers, kafka.Header{Key: headerNumber, Value: value})
	}
	if r.Serial != 0 {
		value := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, r.Lane), r.Serial)
		m.Headers = append(m.Headers, kafka.Header{Key: headerSerial, Value: value})
	}
	for _, h := range r.Headers {
		m.Headers = append(m.Headers, kafka.Header{Key: h.Key, Value: h.Value})
	}
	return m
}

func record(m *kafka.Message) Record {
	r := Record{
		Topic: *m.TopicPartition.Topic, Partition: m.TopicPartition.Partition, Offset: int64(m.TopicPartition.Offset),
		Key: m.Key, Value: m.Value, Time: m.Timestamp,
	}
	for _, h := range m.Headers {
		if h.Key == headerSerial && len(h.Value) == 16 {
			r.Lane, r.Serial = binary.BigEndian.Uint64(h.Value), binary.BigEndian.Uint64(h.Value[8:])
			continue
		}
		if h.Key == headerNumber {
			number, n := binary.Uvarint(h.Value)
			if n > 0 {
				r.Number = number
				if rest := h.Value[n:]; len(rest) == 8 {
					r.Writer = binary.BigEndian.Uint64(rest)
				}
			}
			continue
		}
		r.Headers = append(r.Headers, Header{h.Key, h.Value})
	}
	return r
}

// Sequence tells which records of one partition count, where a record may arrive more than
// once, or after one that was sent later. The zero value begins anywhere: the first record
// of a writer counts, whatever its number.
type Sequence struct {
	last map[uint64]place // by writer
}

// place is the last record of a writer that counts. Those of a pack share number and offset.
type place struct {
	number uint64
	offset int64
}

// Begin makes the record after number the next one that counts of a partition with a
// single sequence.
func (s *Sequence) Begin(number uint64) { s.last = map[uint64]place{0: {number, -1}} }

// Take reports whether a record counts. Records without a number always do.
func (s *Sequence) Take(r *Record) bool {
	if r.Number == 0 {
		return true
	}
	at, known := s.last[r.Writer]
	switch {
	case known && r.Number == at.number && r.Offset == at.offset:
		return true
	case known && r.Number != at.number+1:
		return false
	}
	if s.last == nil {
		s.last = map[uint64]place{}
	}
	s.last[r.Writer] = place{r.Number, r.Offset}
	return true
}

// Watermark is how far a reader of numbered records has applied a partition.
type Watermark struct {
	// Next is the offset to go on from.
	Next int64
	// Number is that of the last record that was applied (Record.Number); 0 before the
	// first, and where records are not numbered. The next one that counts has the next
	// number, and lies at Next or behind it.
	Number uint64
}

// Position returns what a group commits to tell others of the watermark.
func (w Watermark) Position() Position {
	return Position{Offset: w.Next, Note: strconv.FormatUint(w.Number, 10)}
}

// Watermark returns the watermark that a group has committed; the zero value if none.
func (at Position) Watermark() Watermark {
	number, _ := strconv.ParseUint(at.Note, 10, 64) // 0 if nothing was applied yet
	return Watermark{max(at.Offset, 0), number}
}
