package sketch

import (
	"cmp"
	"slices"
	"unsafe"

	"github.com/cespare/xxhash/v2"
)

const (
	// buckets is the number of summaries, and ways is the number of keys in each.
	buckets, ways = 64, 4
	// window is the total at which a HotKeys decays by itself.
	window = 1 << 14
)

// Key is a key within a namespace, such as the key of an instance within its Concern.
type Key struct{ Space, Name string }

// Hash hashes only the length of the namespace, which is enough to tell most namespaces apart.
func (k Key) Hash() uint64 { return xxhash.Sum64String(k.Name) + uint64(len(k.Space)) }

// Entry is a key with its count.
type Entry struct {
	Key   Key
	Count int
}

// HotKeys counts the recent occurrences of frequent keys. A count is never too high, and is typically
// too low by up to 0.4% of Total, so rare keys have counts near 0. Older occurrences weigh less,
// because all counts are halved whenever Total reaches 16,384.
//
// It divides the keys among small Misra-Gries summaries (Misra, Gries: Finding Repeated Elements, 1982).
//
// The zero value is empty. HotKeys is not safe for concurrent use.
type HotKeys struct {
	// entries holds the summaries. An entry whose count is 0 is free.
	entries [buckets][ways]Entry
	// hashes has the hashes of their keys. Comparing those first saves reading old keys, which have left the CPU's caches.
	hashes [buckets][ways]uint64
	total  int
}

// Add records one occurrence of k, and returns its new count. It does not allocate.
func (s *HotKeys) Add(k Key) int { return s.AddHashed(k, k.Hash()) }

// AddHashed is Add for a caller that has the key's Hash.
func (s *HotKeys) AddHashed(k Key, hash uint64) int {
	// A caller that keeps its hot keys passes the very strings again, whose comparison takes no call.
	for i, other := range &s.hashes[hash%buckets] {
		if other != hash {
			continue
		}
		e := &s.entries[hash%buckets][i]
		if e.Count > 0 && s.total != window && isSameMemory(e.Key.Name, k.Name) && isSameMemory(e.Key.Space, k.Space) {
			s.total++
			e.Count++
			return e.Count
		}
	}
	return s.add(k, hash)
}

func isSameMemory(a, b string) bool {
	return unsafe.StringData(a) == unsafe.StringData(b) && len(a) == len(b) //nolint:gosec // only compares addresses
}

func (s *HotKeys) add(k Key, hash uint64) int {
	if s.total == window {
		s.Decay()
	}
	s.total++
	bucket, hashes := &s.entries[hash%buckets], &s.hashes[hash%buckets]
	for i := range hashes {
		if e := &bucket[i]; hashes[i] == hash && e.Count > 0 && e.Key == k {
			e.Key = k
			e.Count++
			return e.Count
		}
	}
	for i := ways - 1; i >= 0; i-- {
		if bucket[i].Count == 0 {
			bucket[i], hashes[i] = Entry{k, 1}, hash
			return 1
		}
	}
	for i := range bucket {
		bucket[i].Count--
	}
	return 0
}

// Count returns the count of k. Divide it by Total to get the key's share of the stream.
func (s *HotKeys) Count(k Key) int {
	bucket := &s.entries[k.Hash()%buckets]
	for i := range bucket {
		if e := &bucket[i]; e.Count > 0 && e.Key == k {
			return e.Count
		}
	}
	return 0
}

// Total returns the number of occurrences of all keys, with the same decay as the counts.
func (s *HotKeys) Total() int { return s.total }

// Top returns at most n entries with the highest counts, highest first.
func (s *HotKeys) Top(n int) []Entry {
	var all []Entry
	for i := range s.entries {
		for _, e := range &s.entries[i] {
			if e.Count > 0 {
				all = append(all, e)
			}
		}
	}
	slices.SortFunc(all, func(a, b Entry) int {
		return cmp.Or(cmp.Compare(b.Count, a.Count), cmp.Compare(a.Key.Space, b.Key.Space), cmp.Compare(a.Key.Name, b.Key.Name))
	})
	return all[:min(n, len(all))]
}

// Decay halves all counts and the total. Call it periodically if keys must also fade while nothing is added.
func (s *HotKeys) Decay() {
	s.total /= 2
	for i := range s.entries {
		for j := range s.entries[i] {
			s.entries[i][j].Count /= 2
		}
	}
}
