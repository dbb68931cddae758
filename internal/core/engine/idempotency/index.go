package idempotency

import (
	"encoding/binary"
	"hash/maphash"
	"math/bits"
)

// minIndexItems is the smallest capacity of an index.
const minIndexItems = 16

// An index maps the digests of the keys in memory to their blocks. Keys leave in the order of their arrival, so it is
// a queue with hash chains that lead from newer to older items. A chain ends where the queue does, which makes removal
// free. With a Go map, each transaction would pay five times as much.
type index struct {
	// items is a ring, and heads has the number of the newest item of each chain. Both have the same power of two as their length.
	items []indexItem
	heads []uint64
	// The items have the numbers from first to next, exclusive. No item has the number 0.
	first, next uint64
	// multiplier is odd and random, so that clients cannot choose colliding keys. No result depends on it.
	multiplier uint64
	shift      uint8
}

type indexItem struct {
	digest Digest
	block  uint32
	// older is the distance to the next item of the chain, or 0.
	older uint32
}

func newIndex() index {
	x := index{first: 1, next: 1, multiplier: maphash.String(maphash.MakeSeed(), "multiplier") | 1}
	x.resize(minIndexItems)
	return x
}

func (x *index) len() int { return int(x.next - x.first) }

func (x *index) item(n uint64) *indexItem { return &x.items[n&uint64(len(x.items)-1)] }

func (x *index) head(d *Digest) *uint64 {
	return &x.heads[binary.LittleEndian.Uint64(d[:])*x.multiplier>>(x.shift&63)]
}

// add appends a key. It hides any earlier item with the same digest, as the record of a redrive has to.
func (x *index) add(d *Digest, block uint32) {
	if x.len() == len(x.items) {
		x.resize(2 * len(x.items))
	}
	head, item := x.head(d), x.item(x.next)
	item.digest, item.block, item.older = *d, block, 0
	if *head >= x.first {
		item.older = uint32(x.next - *head)
	}
	*head = x.next
	x.next++
}

// find returns the block of the newest item with a digest.
func (x *index) find(d *Digest) (block uint32, found bool) {
	for n := *x.head(d); n >= x.first; {
		item := x.item(n)
		if item.digest == *d {
			return item.block, true
		}
		if item.older == 0 {
			break
		}
		n -= uint64(item.older)
	}
	return 0, false
}

// drop removes the n oldest items.
func (x *index) drop(n int) {
	x.first += uint64(n)
	if len(x.items) > max(8*x.len(), 64*minIndexItems) { // a burst must not keep its memory
		x.resize(len(x.items) / 2)
	}
}

func (x *index) resize(capacity int) {
	old := *x
	x.items, x.heads = make([]indexItem, capacity), make([]uint64, capacity)
	x.shift, x.next = uint8(64-bits.TrailingZeros(uint(capacity))), x.first
	for n := old.first; n < old.next; n++ {
		item := old.item(n)
		x.add(&item.digest, item.block)
	}
}
