package idempotency

import "math/bits"

// probes is the number of bits that a filter sets for a key. With 20 bits per
// key, about one new key in 3,000 is a false positive.
const probes = 6

// A Filter is a Bloom filter of key hashes. Its size is fixed, and its memory is allocated when the
// first hash is added.
type Filter struct {
	size  int // in words
	words []uint64
}

// NewFilter returns an empty filter of the given size.
func NewFilter(bytes int64) *Filter { return &Filter{size: int(max(bytes/8, 1))} }

// Add adds a row's index terms to the filter. Only key hashes are added; terms for time intervals
// are ignored.
func (f *Filter) Add(terms []int64) {
	for _, hash := range terms {
		if hash >= 0 {
			continue
		}
		if f.words == nil {
			f.words = make([]uint64, f.size)
		}
		for i := range uint64(probes) {
			word, mask := f.probe(hash, i)
			*word |= mask
		}
	}
}

func (f *Filter) mayContain(hash int64) bool {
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
func (f *Filter) probe(hash int64, i uint64) (word *uint64, mask uint64) {
	h := uint64(hash) << 1                                                      //nolint:gosec // drops the sign, which is constant
	bit, _ := bits.Mul64(h+i*bits.RotateLeft64(h, 32), uint64(len(f.words))*64) //nolint:gosec // the value is never negative
	return &f.words[bit/64], 1 << (bit % 64)
}

// merge adds the contents of other, which has the same size and is not used afterwards.
func (f *Filter) merge(other *Filter) {
	if f.words == nil {
		f.words = other.words
		return
	}
	for i, word := range other.words {
		f.words[i] |= word
	}
}
