package auth

import (
	"crypto/sha256"
	"sync"
	"time"
)

const (
	// maxCachedTokens bounds the token cache, to about 30 MiB with names of a typical length.
	maxCachedTokens = 100_000
	// evictionSample is the number of entries among which a full cache chooses one to evict.
	evictionSample = 8
)

// digest is the hash of a token. As a cache key, it has a fixed size, and is of no use to someone who reads memory.
type digest [sha256.Size]byte

// verified is the result of verifying a token. It holds until the principal expires, and while source has the key.
type verified struct {
	principal Principal
	source    *keySource
	key       fingerprint
}

// tokenCache holds the results for valid tokens only, so a caller without one cannot fill it. The zero value is empty.
// It is safe for concurrent use.
type tokenCache struct {
	mu      sync.RWMutex
	entries map[digest]*verified
}

// get returns the result for a token, or nil. The caller must check that the result still holds.
func (c *tokenCache) get(d digest) *verified {
	c.mu.RLock()
	defer c.mu.RUnlock()
	return c.entries[d]
}

func (c *tokenCache) put(d digest, v *verified) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.entries == nil {
		c.entries = map[digest]*verified{}
	}
	if len(c.entries) >= maxCachedTokens {
		c.evict()
	}
	c.entries[d] = v
}

// evict removes the entry that expires first among a few. Iteration over a map starts at a random entry.
func (c *tokenCache) evict() {
	var victim digest
	var first time.Time
	seen := 0
	for d, v := range c.entries {
		if seen == 0 || v.principal.Expires.Before(first) {
			victim, first = d, v.principal.Expires
		}
		seen++
		if seen == evictionSample {
			break
		}
	}
	delete(c.entries, victim)
}
