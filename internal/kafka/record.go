package kafka

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
)

// TopicPartition names a partition of a topic.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// Header is one header of a record.
type Header struct {
	Key   string
	Value []byte
}

// Again is the key of a header that a record has that may be in the log already.
const Again = "again"

// Record is one record of the log.
type Record struct {
	Topic     string
	Partition int32
	Offset    int64
	Key       []byte
	// Value is nil for a tombstone.
	Value   []byte
	Headers []Header
	Time    time.Time
	// Packs allows a record that is written to share one of the log with others of
	// its partition. Readers see a difference in the offset only.
	Packs bool
	// more: others of the same offset follow.
	more bool
	// Sequence is the sequence number of the record among those that Writer sends to the
	// partition, or 0 if it has none. Receivers use it to drop duplicates. The idempotent
	// producer is not enough: librdkafka resends under a new producer epoch after a timeout,
	// and brokers do not deduplicate across epochs.
	Sequence uint64
	// Writer identifies the sender; see package writerid. It is 0 in storage and state
	// partitions, where successive owners continue a single sequence.
	Writer uint64
	// dated is the time that the log gets, Unix ms; 0: that of sending.
	dated int64
}

// Date gives a record that is sent later the time that it is to have in the log.
func (r *Record) Date(at time.Time) { r.dated = at.UnixMilli() }

// Next returns the offset to go on from once this record has been dealt with: the one
// after it, or its own, if others follow that share it. They are always read together.
func (r *Record) Next() int64 {
	if r.more {
		return r.Offset
	}
	return r.Offset + 1
}

// traceHeaders returns the headers that carry the trace of ctx in a record.
func traceHeaders(ctx context.Context) (out []Header) {
	carried := txnctx.TraceHeaders(ctx)
	for _, name := range []string{txnctx.HeaderTraceparent, txnctx.HeaderTracestate} {
		if v := carried[name]; v != "" {
			out = append(out, Header{name, []byte(v)})
		}
	}
	return out
}

// Header returns the value of a header of a record, "" if it has none.
func (r *Record) Header(name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

// PartitionFor returns the partition of a key: murmur2, made positive, modulo,
// as the Java client and every other Kafka client that asks for murmur2 has
// it. partitions must be positive.
func PartitionFor(key []byte, partitions int32) int32 {
	return int32(murmur2(key)&0x7fffffff) % partitions //nolint:gosec // 31 bits
}

// murmur2 is Austin Appleby's hash with the seed that Kafka uses.
func murmur2(data []byte) uint32 {
	const m, seed = 0x5bd1e995, 0x9747b28c
	n := len(data)
	h := uint32(seed) ^ uint32(n) //nolint:gosec // as in the reference
	i := 0
	for ; n-i >= 4; i += 4 {
		k := uint32(data[i]) | uint32(data[i+1])<<8 | uint32(data[i+2])<<16 | uint32(data[i+3])<<24
		k *= m
		k ^= k >> 24
		k *= m
		h *= m
		h ^= k
	}
	switch n - i {
	case 3:
		h ^= uint32(data[i+2]) << 16
		fallthrough
	case 2:
		h ^= uint32(data[i+1]) << 8
		fallthrough
	case 1:
		h ^= uint32(data[i])
		h *= m
	}
	h ^= h >> 13
	h *= m
	h ^= h >> 15
	return h
}
