package txnctx

import (
	"bytes"
	"crypto/rand"
	"testing"
	"time"

	"github.com/google/uuid"
)

func TestIDsOfOneInstantAreSortedUUIDs(t *testing.T) {
	now := time.Now()
	var last uuid.UUID
	for range 10_000 {
		var random [8]byte
		_, _ = rand.Read(random[:])
		id := uuid.UUID(NewID(now, random))
		made := time.Unix(id.Time().UnixTime())
		if id.Version() != 7 || id.Variant() != uuid.RFC4122 || made.Sub(now).Abs() > time.Second || !bytes.Equal(id[9:], random[1:]) {
			t.Fatalf("%v is not a UUIDv7 of %v with the random bits %x", id, now, random)
		}
		if bytes.Compare(id[:8], last[:8]) <= 0 {
			t.Fatalf("%v follows %v", id, last)
		}
		if text := FormatID((*[16]byte)(&id)); string(text[:]) != id.String() {
			t.Fatalf("%v is formatted as %s", id, text)
		}
		last = id
	}
}
