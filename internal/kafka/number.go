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

// message returns a record as the library has it, which shares the topic.
func message(r *Record) *kafka.Message {
	m := &kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &r.Topic, Partition: r.Partition}, Key: r.Key, Value: r.Value}
	if r.dated != 0 {
		m.Timestamp = time.UnixMilli(r.dated)
	}
	if r.Sequence != 0 {
		value := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64+8), r.Sequence)
		if r.Writer != 0 {
			value = binary.BigEndian.AppendUint64(value, r.Writer)
		}
		m.Headers = append(m.Headers, kafka.Header{Key: headerNumber, Value: value})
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
		if h.Key == headerNumber {
			number, n := binary.Uvarint(h.Value)
			if n > 0 {
				r.Sequence = number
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

// epochShift is the position of the epoch within a sequence number.
const epochShift = 40

// SequenceNumber returns the sequence number of the nth record of an epoch, counted from 1.
func SequenceNumber(epoch, n uint64) uint64 { return epoch<<epochShift | n }

// SplitSequenceNumber is the inverse of SequenceNumber.
func SplitSequenceNumber(number uint64) (epoch, n uint64) {
	return number >> epochShift, number & (1<<epochShift - 1)
}

// Sequence accepts the records of one ordered stream exactly once and in order. The log can
// contain a record several times, or ahead of one whose send failed; in that case the writer
// sends both again.
//
// The next record has either the next number or the first number of a later epoch. A writer
// starts an epoch only after all records of the previous one have been acknowledged.
//
// The zero value starts with the first record that it sees.
type Sequence struct {
	started bool
	// last is the number of the last accepted record.
	last uint64
	// offset is its offset. Records in a pack can share both number and offset.
	offset int64
}

// Begin positions the sequence after the record with the given number.
func (s *Sequence) Begin(number uint64) { *s = Sequence{started: true, last: number, offset: -1} }

// Last returns the number of the last accepted record.
func (s *Sequence) Last() uint64 { return s.last }

// IsDuplicate reports whether r was accepted before.
func (s *Sequence) IsDuplicate(r *Record) bool {
	return r.Sequence != 0 && (r.Sequence < s.last || r.Sequence == s.last && r.Offset != s.offset)
}

// Take reports whether r is the next record, and advances if so. A record that is neither next
// nor a duplicate follows a gap. Records without a number are always accepted.
func (s *Sequence) Take(r *Record) bool {
	if r.Sequence == 0 {
		return true
	}
	if _, n := SplitSequenceNumber(r.Sequence); s.IsDuplicate(r) || s.started && r.Sequence > s.last+1 && n != 1 {
		return false
	}
	*s = Sequence{started: true, last: r.Sequence, offset: r.Offset}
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

// IsGenuine reports whether a member of the group committed the position. Members of groups whose
// positions others rely on always add a note; the tools that reset offsets do not.
func (at Position) IsGenuine() bool { return at.Offset >= 0 && at.Note != "" }

// Done returns the offset before which the group is known to have handled all records: 0 unless the
// position is genuine.
func (at Position) Done() int64 {
	if !at.IsGenuine() {
		return 0
	}
	return at.Offset
}

// Watermark returns the watermark that a group has committed, or the zero value if the offset
// is missing or was reset.
func (at Position) Watermark() Watermark {
	number, err := strconv.ParseUint(at.Note, 10, 64)
	if err != nil || !at.IsGenuine() {
		return Watermark{}
	}
	return Watermark{at.Offset, number}
}
