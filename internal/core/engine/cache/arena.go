package cache

const (
	// An arena's blocks double in size from minBlockBytes to maxBlockBytes, so that a small table stays small.
	minBlockBytes, maxBlockBytes = 512, 64 << 10
	// largeBytes is the size above which an item gets a block of its own. It bounds the unused end of other blocks.
	largeBytes = maxBlockBytes / 8
	// wasteShare bounds an arena's unused space to this fraction of its live items, plus three blocks.
	wasteShare = 4
)

// An arena stores items in blocks. Once a batch has ended, its items never change: a block whose items have all been
// freed or moved is left to the garbage collector. A direct read can therefore keep an item without a copy or a lock.
type arena struct {
	// blocks is indexed by location.block. vacant lists the indexes that have no block.
	blocks []block
	vacant []uint32
	// fresh receives new items, and survivors those that a compaction moves. Most new items are soon replaced, so in a
	// shared block the survivors would have to move again and again.
	fresh, survivors openBlock
	// capacity is the size of all blocks, and live that of the items that have not been freed.
	capacity, live int
	// hand is the index at which sparse continues its search.
	hand uint32
}

type block struct {
	items []byte
	live  int
}

// openBlock is a block that still receives items.
type openBlock struct {
	index uint32
	// bytes is its capacity, or 0 if there is none yet.
	bytes int
}

func (o openBlock) is(index uint32) bool { return index == o.index && o.bytes > 0 }

// location is the place of an item in an arena.
type location struct{ block, offset, size uint32 }

func (a *arena) item(at location) item {
	return a.blocks[at.block].items[at.offset : at.offset+at.size]
}

// allocate reserves room for an item, which the caller must append to the empty slice. in is one of the arena's open blocks.
func (a *arena) allocate(in *openBlock, size int) (location, []byte) {
	index := in.index
	switch {
	case size > largeBytes:
		index = a.addBlock(size)
	case in.bytes == 0 || len(a.blocks[index].items)+size > in.bytes:
		in.bytes = min(max(2*in.bytes, minBlockBytes, size), maxBlockBytes)
		index = a.addBlock(in.bytes)
		in.index = index
	}
	b := &a.blocks[index]
	offset := len(b.items)
	b.items = b.items[:offset+size]
	b.live += size
	a.live += size
	return location{index, uint32(offset), uint32(size)}, b.items[offset:offset]
}

func (a *arena) addBlock(size int) (index uint32) {
	if n := len(a.vacant); n > 0 {
		index, a.vacant = a.vacant[n-1], a.vacant[:n-1]
	} else {
		index, a.blocks = uint32(len(a.blocks)), append(a.blocks, block{})
	}
	a.blocks[index].items = make([]byte, 0, size)
	a.capacity += size
	return index
}

// free marks an item as unused.
func (a *arena) free(at location) {
	b := &a.blocks[at.block]
	b.live -= int(at.size)
	a.live -= int(at.size)
	if b.live == 0 && !a.isOpen(at.block) { // an open block still receives items, even if it is empty
		a.drop(at.block)
	}
}

func (a *arena) isOpen(index uint32) bool { return a.fresh.is(index) || a.survivors.is(index) }

func (a *arena) drop(index uint32) {
	a.capacity -= cap(a.blocks[index].items)
	a.blocks[index], a.vacant = block{}, append(a.vacant, index)
}

// isWasteful reports whether the arena exceeds its bound on unused space.
func (a *arena) isWasteful() bool {
	return a.capacity-a.live > a.live/wasteShare+2*a.fresh.bytes+a.survivors.bytes
}

// sparse returns a closed block with more than its share of unused space. A wasteful arena has one. The search goes
// round, which gives each block the longest time to empty by itself.
func (a *arena) sparse() uint32 {
	for {
		a.hand = (a.hand + 1) % uint32(len(a.blocks))
		if b := &a.blocks[a.hand]; cap(b.items)-b.live > b.live/wasteShare && !a.isOpen(a.hand) {
			return a.hand
		}
	}
}
