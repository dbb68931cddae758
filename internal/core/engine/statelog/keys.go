package statelog

import (
	"encoding/binary"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// The first byte of a key identifies the part of the engine that owns the record. Checkpoints are
// stored in the same partition under the key "checkpoint". That key also starts with 'c', but
// cannot collide with a KindCancel key, which is longer.
const (
	KindCancel      = 'c'
	KindPlaceholder = 'g'
	KindLock        = 'h'
	KindIdempotency = 'i'
	KindLoadWaiter  = 'l'
	KindReceived    = 'n'
	KindWaiter      = 'p'
	KindDeferred    = 'q'
	KindTimer       = 't'
)

// Keys of the records that exist once per partition.
const (
	KeyIdempotencyBounds = "b"
	KeyCallCursor        = "d"
	// KeySnapshot marks the beginning of a snapshot.
	KeySnapshot = "s"
)

// VisitKey returns the key of a record about one visit of one attempt of a transaction.
func VisitKey(kind byte, id txn.ID, attempt, visit uint32) string {
	b := make([]byte, 0, 1+len(id)+8)
	b = append(b, kind)
	b = append(b, id[:]...)
	b = binary.BigEndian.AppendUint32(b, attempt)
	b = binary.BigEndian.AppendUint32(b, visit)
	return string(b)
}

// NumberKey returns the key of a numbered record. Such keys sort by number.
func NumberKey(kind byte, n uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte{kind}, n))
}
