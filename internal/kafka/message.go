package kafka

import (
	"encoding/binary"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// headerSequence is the header that holds Record.Sequence as a varint, followed by Record.Writer as
// eight bytes unless that is 0.
const headerSequence = "n"

// message converts r to the library's type. The result points to r.Topic.
func message(r *logrecord.Record) *kafka.Message {
	m := &kafka.Message{TopicPartition: kafka.TopicPartition{Topic: &r.Topic, Partition: r.Partition}, Key: r.Key, Value: r.Value}
	if r.CreateTimeMs != 0 {
		m.Timestamp = time.UnixMilli(r.CreateTimeMs)
	}
	if r.Sequence != 0 {
		value := binary.AppendUvarint(make([]byte, 0, binary.MaxVarintLen64+8), r.Sequence)
		if r.Writer != 0 {
			value = binary.BigEndian.AppendUint64(value, r.Writer)
		}
		m.Headers = append(m.Headers, kafka.Header{Key: headerSequence, Value: value})
	}
	for _, h := range r.Headers {
		m.Headers = append(m.Headers, kafka.Header{Key: h.Key, Value: h.Value})
	}
	return m
}

func recordOf(m *kafka.Message) logrecord.Record {
	r := logrecord.Record{
		Topic: *m.TopicPartition.Topic, Partition: m.TopicPartition.Partition, Offset: int64(m.TopicPartition.Offset),
		Key: m.Key, Value: m.Value, Time: m.Timestamp,
	}
	for _, h := range m.Headers {
		if h.Key == headerSequence {
			number, n := binary.Uvarint(h.Value)
			if n > 0 {
				r.Sequence = number
				if rest := h.Value[n:]; len(rest) == 8 {
					r.Writer = binary.BigEndian.Uint64(rest)
				}
			}
			continue
		}
		r.Headers = append(r.Headers, logrecord.Header{Key: h.Key, Value: h.Value})
	}
	return r
}
