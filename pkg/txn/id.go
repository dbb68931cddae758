package txn

import (
	"crypto/rand"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ID identifies a transaction. It is a UUIDv7, so ids sort by creation time. The id of a scheduled call has the same
// layout, with version 8.
type ID [16]byte

// NewID returns a new id, whose String also makes a good key for a new instance. A function must use Tx.NewKey instead.
// NewID is safe for concurrent use.
func NewID() ID {
	var random [8]byte
	_, _ = rand.Read(random[:]) // never fails
	return txnctx.NewID(time.Now(), random)
}

// ParseID parses an id in the format returned by ID.String.
func ParseID(s string) (ID, error) {
	u, err := uuid.Parse(s)
	if err != nil {
		return ID{}, Errorf(errcode.InvalidArgument, "transaction id %q is not a UUID", s)
	}
	return ID(u), nil
}

// Time returns the creation time of the id, with millisecond resolution.
func (id ID) Time() time.Time {
	var ms int64
	for _, b := range id[:6] {
		ms = ms<<8 | int64(b)
	}
	return time.UnixMilli(ms)
}

// String returns the id in the standard UUID format.
func (id ID) String() string {
	text := txnctx.FormatID((*[16]byte)(&id))
	return string(text[:])
}

// JoinKey builds one key from several values, such as JoinKey(user, article) for an instance that exists once per pair.
// Unlike concatenation, it never gives two different pairs the same key: it joins the parts with "/", after escaping
// "/" as %2F and "%" as %25 in each part. A single part is returned unchanged.
//
// If the .proto file declares several columns for a Concern's key, use the key type that is generated for it instead,
// as in SeatKey{Show: show, Row: row}.
func JoinKey(parts ...string) string { return keypart.Join(parts) }

// SplitKey is the inverse of JoinKey for a key with n parts. It rejects a key that is not escaped
// exactly as JoinKey would escape it, so different keys never have the same parts.
func SplitKey(key string, n int) ([]string, error) {
	return keypart.Split(make([]string, max(n, 0)), key, n)
}
