package txn

import (
	"fmt"
	"strings"
	"time"

	"github.com/google/uuid"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ID identifies a transaction: a UUIDv7, so that ids sort by time.
type ID [16]byte

// NewID makes an id from the clock and random bits. Safe for concurrent use.
func NewID() ID { return ID(uuid.Must(uuid.NewV7())) }

// NewKey makes a UUIDv7 as text, for use as the key of a new instance. Where the
// transaction is built that creates it, use Builder.NewKey.
func NewKey() string { return NewID().String() }

// ParseID reads the text form of an id.
func ParseID(s string) (ID, error) {
	u, err := uuid.Parse(s)
	if err != nil {
		return ID{}, Errorf(errcode.InvalidArgument, "transaction id %q is not a UUID", s)
	}
	return ID(u), nil
}

// Time returns when the id was made, with a resolution of ms.
func (id ID) Time() time.Time {
	var ms int64
	for _, b := range id[:6] {
		ms = ms<<8 | int64(b)
	}
	return time.UnixMilli(ms)
}

// String returns the usual text form of a UUID.
func (id ID) String() string { return uuid.UUID(id).String() }

var (
	escapePart   = strings.NewReplacer("%", "%25", "/", "%2F")
	unescapePart = strings.NewReplacer("%25", "%", "%2F", "/")
)

// JoinKey makes one key of several parts: they stand with "/" between them, and a part has
// %2F for "/" and %25 for "%". One part alone is the key as it is.
func JoinKey(parts ...string) string {
	if len(parts) == 1 {
		return parts[0]
	}
	escaped := make([]string, len(parts))
	for i, p := range parts {
		escaped[i] = escapePart.Replace(p)
	}
	return strings.Join(escaped, "/")
}

// SplitKey is the inverse of JoinKey for n parts. It refuses what JoinKey would write in
// another way, so that no two keys have the same parts.
func SplitKey(key string, n int) ([]string, error) {
	if n == 1 {
		return []string{key}, nil
	}
	parts := strings.Split(key, "/")
	if len(parts) != n {
		return nil, fmt.Errorf("the key has %d parts, and %d are needed, with / between them", len(parts), n)
	}
	for i, p := range parts {
		parts[i] = unescapePart.Replace(p)
	}
	if again := JoinKey(parts...); again != key {
		return nil, fmt.Errorf("the key has to be written as %s", again)
	}
	return parts, nil
}
