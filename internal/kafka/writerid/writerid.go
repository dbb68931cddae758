// Package writerid makes the ids under which workers and edges number their records.
package writerid

import (
	"math/rand/v2"
	"time"
)

// New makes the number of a writer: the time in seconds, and a random part. It is even for a
// journal, and odd for an edge.
func New(now time.Time, edge uint64) uint64 {
	return uint64(now.Unix())<<32 | uint64(rand.Uint32()&^1) | edge //nolint:gosec // a name, not a secret
}

// IsEdge reports whether a writer is an edge, which numbers what it gives to processors.
func IsEdge(writer uint64) bool { return writer&1 == 1 }

// Time returns when a writer claimed its journal.
func Time(writer uint64) time.Time { return time.Unix(int64(writer>>32), 0) } //nolint:gosec // 32 bits
