package logrecord

import (
	"encoding/binary"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// TopicPartition names a partition of a topic.
type TopicPartition struct {
	Topic     string
	Partition int32
}

// Partitions returns the first n partitions of a topic.
func Partitions(topic string, n int32) (tps []TopicPartition) {
	for i := range n {
		tps = append(tps, TopicPartition{Topic: topic, Partition: i})
	}
	return tps
}

// Header is one header of a record.
type Header struct {
	Key   string
	Value []byte
}

// Again is the key of a header that marks a record that a repartitioning has copied from the previous generation.
const Again = "again"

// IsCopy reports whether r has the header Again.
func (r *Record) IsCopy() bool {
	return slices.ContainsFunc(r.Headers, func(h Header) bool { return h.Key == Again })
}

// Record is one record of the log.
type Record struct {
	Topic     string
	Partition int32
	Offset    int64
	Key       []byte
	// Value is nil for a tombstone.
	Value   []byte
	Headers []Header
	// Time is the timestamp of a record that was read.
	Time time.Time
	// Aggregatable allows Aggregate to combine the record with others of its partition.
	Aggregatable bool
	// more is set if further records with the same offset follow.
	more bool
	// sharesNumber is set for an inner record that has the Sequence of its aggregated record, instead of its own.
	sharesNumber bool
	// Sequence is the sequence number of the record among those that Writer sends to the
	// partition, or 0 if it has none. Receivers use it to drop duplicates. The idempotent
	// producer is not enough: librdkafka resends under a new producer epoch after a timeout,
	// and brokers do not deduplicate across epochs.
	Sequence uint64
	// Writer identifies the sender; see package writerid. It is 0 in storage and state
	// partitions, where successive owners continue a single sequence.
	Writer uint64
	// CreateTimeMs is the timestamp to write, in Unix ms. If it is 0, the time of sending is used.
	CreateTimeMs int64
}

// Date sets the timestamp with which the record will be written. By default, a record gets the time
// at which it is sent.
func (r *Record) Date(at time.Time) { r.CreateTimeMs = quantity.FloorUnixMs(at) }

// Next returns the offset at which to resume reading after this record. That is normally Offset+1. The inner
// records of an aggregated record share one offset, so for all but the last of them, Next returns Offset: the
// aggregated record must be fetched again to get the remaining ones.
func (r *Record) Next() int64 {
	if r.more {
		return r.Offset
	}
	return r.Offset + 1
}

// SharesNumberAt reports whether r is one of the records that share the number of the aggregated record at an offset.
// Any other record with the same number as the one at that offset is a copy, even within one aggregated record.
func (r *Record) SharesNumberAt(offset int64) bool { return r.sharesNumber && r.Offset == offset }

// Header returns the value of a header, or "" if the record has none with that name.
func (r *Record) Header(name string) string {
	for _, h := range r.Headers {
		if h.Key == name {
			return string(h.Value)
		}
	}
	return ""
}

// PartitionFor returns the partition of a key, as the default partitioner of the Java client does.
// partitions must be positive. The keys of a Concern are mapped by its Partitioner instead.
func PartitionFor(key []byte, partitions int32) int32 {
	return int32(murmur2(key)&0x7fffffff) % partitions // the value fits in 31 bits
}

// murmur2 is Austin Appleby's hash with the seed that Kafka uses.
func murmur2(data []byte) uint32 {
	const m, seed = 0x5bd1e995, 0x9747b28c
	n := len(data)
	h := uint32(seed) ^ uint32(n) // the reference implementation of murmur2 truncates too
	i := 0
	for ; n-i >= 4; i += 4 {
		k := binary.LittleEndian.Uint32(data[i:])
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

// ByPartition groups records by partition, in the order in which the partitions first appear.
func ByPartition(lists [][]Record) [][]*Record {
	var groups [][]*Record
	index := map[TopicPartition]int{}
	var last *Record
	at := 0 // the group of last
	total := 0
	for _, list := range lists {
		total += len(list)
	}
	spare := make([]*Record, 0, total) // for the first group, which often gets them all
	for _, list := range lists {
		for i := range list {
			r := &list[i]
			if last == nil || r.Partition != last.Partition || r.Topic != last.Topic {
				tp := TopicPartition{r.Topic, r.Partition}
				var known bool
				if at, known = index[tp]; !known {
					at = len(groups)
					index[tp], groups, spare = at, append(groups, spare), nil
				}
			}
			groups[at], last = append(groups[at], r), r
		}
	}
	return groups
}
