// Package indexlist implements the format of IndexList.entries, the sorted list of keys that a secondary index keeps
// for one value. The engine edits such lists, and a backfill builds them.
package indexlist

import (
	"bytes"
	"cmp"
	"iter"
	"slices"
	"strconv"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// MaxBytes returns the maximum size of a list, given the maximum size of an instance. It leaves room for the other
// fields of an IndexList.
func MaxBytes(instanceBytes int) int { return instanceBytes - 2*txnlimit.MaxKeyBytes }

// TooLong returns the error for a list that exceeds the limit.
func TooLong(index, value string, keys, size, limit int) *txn.Error {
	return txn.Errorf(errcode.ResourceExhausted,
		"index %s would list %d keys for the value %q, which takes %d bytes; at most %d are allowed; "+
			"shard the value by adding a field to \"by\", or index fewer instances with \"where\"", index, keys, value, size, limit).
		With(errdetail.Constraint, index).With(errdetail.LimitBytes, strconv.Itoa(limit))
}

// Entry is an entry of a list. Its fields alias the list.
type Entry struct {
	// Order is the sort key.
	Order []byte
	// Key is the key of the indexed instance.
	Key []byte
	// start and end delimit the entry's bytes in the list.
	start, end int
}

// All returns the entries of a list. It stops at malformed bytes.
func All(list []byte) iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for start := 0; start < len(list); {
			order, n := protowire.ConsumeBytes(list[start:])
			key, m := protowire.ConsumeBytes(list[start+max(n, 0):])
			if n < 0 || m < 0 || !yield(Entry{order, key, start, start + n + m}) {
				return
			}
			start += n + m
		}
	}
}

// Len returns the number of entries in a list.
func Len(list []byte) (n int) {
	for range All(list) {
		n++
	}
	return n
}

// Append appends an entry to a list, regardless of its order.
func Append(list, order []byte, key string) []byte {
	return protowire.AppendString(protowire.AppendBytes(list, order), key)
}

// Cut returns the entries of a list that precede and follow an entry, which need not be in the list.
func Cut(list, order []byte, key string) (before, after []byte) {
	start, end := find(list, order, []byte(key))
	return list[:start], list[end:]
}

// find returns the bytes that an entry occupies. If the entry is missing, the range is empty and lies where the
// entry belongs.
func find(list, order, key []byte) (start, end int) {
	for e := range All(list) {
		c := bytes.Compare(e.Order, order)
		if c < 0 {
			continue
		}
		switch c = cmp.Or(c, bytes.Compare(e.Key, key)); {
		case c == 0:
			return e.start, e.end
		case c > 0:
			return e.start, e.start
		}
	}
	return len(list), len(list)
}

// Keys returns the first keys of a list or, if descending is true, the last keys in reverse order. A limit of 0
// selects all keys.
func Keys(list []byte, limit int, descending bool) (keys []string) {
	skip := 0
	if descending && limit > 0 {
		skip = Len(list) - limit
	}
	for e := range All(list) {
		if skip--; skip >= 0 {
			continue
		}
		if keys = append(keys, string(e.Key)); len(keys) == limit {
			break
		}
	}
	if descending {
		slices.Reverse(keys)
	}
	return keys
}
