package sketch

import (
	"math/bits"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// probes is the number of bits that a filter sets for a key. With 20 bits per
// key, about one new key in 3,000 is a false positive.
const probes = 6

// A Bloom is a Bloom filter of hashes. Its size is fixed, and its memory is allocated when the
// first hash is added.
type Bloom struct {
	size  int // in words
	words []uint64
}

// NewBloom returns an empty filter of the given size.
func NewBloom(bytes int64) *Bloom { return &Bloom{size: int(max(bytes/8, 1))} }

// Add adds a hash.
func (f *Bloom) Add(hash uint64) {
	if f.words == nil {
		f.words = make([]uint64, f.size)
	}
	for i := range uint64(probes) {
		word, mask := f.probe(hash, i)
		*word |= mask
	}
}

// MayContain reports whether a hash may have been added.
func (f *Bloom) MayContain(hash uint64) bool {
	if f.words == nil {
		return false
	}
	for i := range uint64(probes) {
		if word, mask := f.probe(hash, i); *word&mask == 0 {
			return false
		}
	}
	return true
}

// probe returns the position of the ith filter bit for a hash, computed by double hashing.
func (f *Bloom) probe(hash, i uint64) (word *uint64, mask uint64) {
	bit, _ := bits.Mul64(hash+i*bits.RotateLeft64(hash, 32), uint64(len(f.words))*64)
	return &f.words[bit/64], 1 << (bit % 64)
}

// Merge adds the contents of other, which has the same size and is not used afterwards.
func (f *Bloom) Merge(other *Bloom) {
	if f.words == nil {
		f.words = other.words
		return
	}
	for i, word := range other.words {
		f.words[i] |= word
	}
}

const (
	// bytesPerKey is the size of a BloomSet's filters when they are full. Each then has a false positive for about one new
	// key in 8,000.
	bytesPerKey = 3
	// minKeys is the capacity of a BloomSet's first filter.
	minKeys = 1024
)

// A BloomSet is a Bloom filter of keys that grows as needed, to between 3 and 6 bytes per key. The zero value is empty.
type BloomSet struct {
	// filters lists the filters. Keys are added to the last one, which is as large as all others together.
	filters []*Bloom
	// room is the number of keys that the last filter still takes.
	room int64
	// keys is the number of distinct keys, and bytes the size of the filters.
	keys, bytes int64
}

// Add adds a key.
func (s *BloomSet) Add(key string) {
	hash := xxhash.Sum64String(key)
	if s.mayContain(hash) {
		return
	}
	if s.room == 0 {
		s.room = max(s.keys, minKeys)
		s.filters, s.bytes = append(s.filters, NewBloom(s.room*bytesPerKey)), s.bytes+s.room*bytesPerKey
	}
	s.filters[len(s.filters)-1].Add(hash)
	s.room--
	s.keys++
}

// MayContain reports whether a key may have been added.
func (s *BloomSet) MayContain(key string) bool { return s.mayContain(xxhash.Sum64String(key)) }

func (s *BloomSet) mayContain(hash uint64) bool {
	return slices.ContainsFunc(s.filters, func(f *Bloom) bool { return f.MayContain(hash) })
}

// Len returns the approximate number of keys.
func (s *BloomSet) Len() int64 { return s.keys }

// Bytes returns the memory that the set uses.
func (s *BloomSet) Bytes() int64 { return s.bytes }

// Merge adds the keys of other, which is not used afterwards.
func (s *BloomSet) Merge(other *BloomSet) {
	s.filters, s.keys, s.bytes = slices.Concat(other.filters, s.filters), s.keys+other.keys, s.bytes+other.bytes
}
