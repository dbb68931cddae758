package logrecord

import (
	"fmt"
	"net/url"
	"strconv"
	"strings"
)

// A Partitioner maps the keys of one Concern to partitions. Its value is the position of the partition key among the
// parts of a key, counted from 1, or one of the constants below.
//
// The mapping is part of the log's format: it depends only on the key and the partition count, and must never change.
type Partitioner int32

const (
	// NoPartitionKey spreads keys by their hash, as PartitionFor does.
	NoPartitionKey Partitioner = 0
	// WholeKey uses a key that has no parts as the partition key.
	WholeKey Partitioner = -1
)

// IdempotencyPrefix turns an idempotency key into the key that selects the partition of its record.
const IdempotencyPrefix = "idempotency:"

// PageInfix separates the key of an instance from the number of one of its pages. Both have the same partition.
const PageInfix = "%page:"

// maxModuloDigits is the length of the longest partition key that is used as a number. Longer numbers are hashed,
// because they are typically generated IDs whose low bits are not evenly distributed.
const maxModuloDigits = 9

// Partition returns the partition of a key, given a positive number of partitions. Keys with the same partition key
// have the same partition, even under different Partitioners. A key that lacks the part is hashed as a whole.
func (p Partitioner) Partition(key string, partitions int32) int32 {
	if partitions == 1 { // the default
		return 0
	}
	if strings.IndexByte(key, PageInfix[0]) >= 0 { // this rules out most keys in a third of the time
		key, _, _ = strings.Cut(key, PageInfix)
	}
	value, ok := p.partitionKey(key)
	if !ok {
		return PartitionFor([]byte(key), partitions)
	}
	if n, ok := smallNumber(value); ok { // spreads even two or three consecutive values evenly
		return n % partitions
	}
	return PartitionFor([]byte(value), partitions)
}

// partitionKey returns the value of the partition key in key, if it has one.
func (p Partitioner) partitionKey(key string) (value string, ok bool) {
	if rest, found := strings.CutPrefix(key, IdempotencyPrefix); found {
		value, _ = SplitIdempotencyKey(rest)
		return value, value != ""
	}
	if p == NoPartitionKey || p == WholeKey {
		return key, p == WholeKey
	}
	for range p - 1 {
		if _, key, ok = strings.Cut(key, "/"); !ok {
			return "", false
		}
	}
	value, _, _ = strings.Cut(key, "/")
	if strings.Contains(value, "%") { // see txn.JoinKey
		if plain, err := url.PathUnescape(value); err == nil {
			value = plain
		}
	}
	return value, true
}

// smallNumber parses a decimal number without a sign that has at most maxModuloDigits digits.
func smallNumber(s string) (n int32, ok bool) {
	if s == "" || len(s) > maxModuloDigits {
		return 0, false
	}
	for _, c := range s {
		if c < '0' || c > '9' {
			return 0, false
		}
		n = 10*n + c - '0'
	}
	return n, true
}

// String describes the partition key.
func (p Partitioner) String() string {
	switch p {
	case NoPartitionKey:
		return "none"
	case WholeKey:
		return "the whole key"
	default:
		return fmt.Sprintf("part %d of the key", int32(p))
	}
}

// SplitIdempotencyKey splits a key of the form "LENGTH:PRINCIPAL:{TAG}REST". The prefix that an edge adds for the
// principal is optional, and is dropped. The tag, which is also optional, is the value of the partition key with
// which the client wants the idempotency record to be stored.
func SplitIdempotencyKey(key string) (tag, rest string) {
	if length, after, found := strings.Cut(key, ":"); found && !strings.HasPrefix(key, "{") {
		if n, err := strconv.Atoi(length); err == nil && n >= 0 && n < len(after) && after[n] == ':' {
			key = after[n+1:]
		}
	}
	if inner, found := strings.CutPrefix(key, "{"); found {
		if tag, rest, found = strings.Cut(inner, "}"); found {
			return tag, rest
		}
	}
	return "", key
}
