package idempotency

import (
	"encoding/binary"
	"testing"

	"github.com/google/uuid"
)

// Stored records are indexed by the timestamps that package uuid has found, so no key may get another.
func TestTimestampAgreesWithPackageUUID(t *testing.T) {
	for _, valid := range []string{"019a3f5c-8e21-7abc-9def-0123456789ab", "000000A0-000F-7FFF-BFFF-FFFFFFFFFFFF"} {
		for i := range valid {
			for c := range 256 {
				key := valid[:i] + string([]byte{byte(c)}) + valid[i+1:]
				id, err := uuid.Parse(key)
				want := int64(binary.BigEndian.Uint64(id[:]) >> 16)
				dated := err == nil && id.Version() == 7 && id.Variant() == uuid.RFC4122 && want > 0
				if got, ok := Timestamp(key); ok != dated || ok && got != want {
					t.Fatalf("Timestamp(%q) = %d, %t; want %d, %t", key, got, ok, want, dated)
				}
			}
		}
	}
}
