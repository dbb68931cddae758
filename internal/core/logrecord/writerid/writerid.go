// Package writerid creates the ids under which records are numbered (logrecord.Record.Writer).
//
// The two lowest bits of an id tell the receiver how to deduplicate the writer's records:
//
//	x0  a partition: messages are accepted in order
//	01  an edge: each request is accepted once, in any order
//	11  a redrive: each request is accepted once, in any order, and the deduplication state is never evicted
package writerid

import (
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

const (
	kindMask    = 3
	kindEdge    = 1
	kindRedrive = 3
)

// Journal returns a random, nonzero id for the writer of a journal.
func Journal() uint64 { return rand.Uint64() | 2 } //nolint:gosec // a name, not a secret

// Partition returns the id under which the owner of a process partition sends messages.
func Partition(topic string, partition int32) uint64 { return hash(topic, partition)&^kindMask | 2 }

// Edge returns a new id for the requests that an edge sends to one partition. Ids sort by creation
// time. This affects only the order in which a partition evicts their deduplication state.
func Edge(now time.Time) uint64 {
	return uint64(now.Unix())<<32 | uint64(rand.Uint32()&^kindMask) | kindEdge //nolint:gosec // a name, not a secret
}

// Redrive returns the writer id and the sequence number under which a dead letter is redriven. They
// depend only on the dead letter, so a repeated redrive is recognized as a duplicate.
//
// Neighboring dead letters share an id, which keeps the receivers' state small. The id also depends
// on the dead letter's time, because offsets repeat if the topic is deleted and recreated.
func Redrive(topic string, offset, timeMs int64) (id, number uint64) {
	const block = 4096
	return hash(topic, offset/block, timeMs/quantity.CeilMs(time.Hour)) | kindRedrive, uint64(offset%block) + 1
}

// SendsRequests reports whether id belongs to an edge or a redrive.
func SendsRequests(id uint64) bool { return id&1 == 1 }

// IsEdge reports whether id belongs to an edge.
func IsEdge(id uint64) bool { return id&kindMask == kindEdge }

func hash(parts ...any) uint64 {
	sum := sha256.Sum256(fmt.Appendln(nil, parts...))
	return binary.BigEndian.Uint64(sum[:])
}
