package auth

import (
	"encoding/binary"
	"testing"
	"time"
)

func TestFullCacheEvictsTokensThatExpireSoon(t *testing.T) {
	var c tokenCache
	lasting, brief := &verified{principal: Principal{Expires: time.Unix(2, 0)}}, &verified{principal: Principal{Expires: time.Unix(1, 0)}}
	key := func(i uint32) (d digest) {
		binary.BigEndian.PutUint32(d[:], i)
		return d
	}
	const kept = 100
	for i := range uint32(kept) {
		c.put(key(i), lasting)
	}
	for i := range uint32(maxCachedTokens + 20_000) {
		c.put(key(kept+i), brief)
	}
	if len(c.entries) != maxCachedTokens {
		t.Errorf("%d entries, want %d", len(c.entries), maxCachedTokens)
	}
	for i := range uint32(kept) {
		if c.get(key(i)) != lasting {
			t.Fatalf("token %d was evicted before tokens that expire earlier", i)
		}
	}
}
