package cache

import (
	"math/bits"
	"slices"
)

const (
	// entryBytes is the most memory that an entry takes on average: 56 bytes, an eighth as much again for free
	// entries, and two buckets.
	entryBytes = 72
	// chunkEntries is the number of entries that are allocated together.
	chunkEntries = 1024
)

// entryID is the index of an entry. It is stable until the next call of entries.shrink.
type entryID uint32

// Each entry is in one circular list, ordered by the time at which it was added. The first entries are the lists' heads.
const (
	// lruList has the unpinned instances that exist, and the negative entries that are kept.
	lruList entryID = iota
	// absentList has the other unpinned negative entries, which record that an instance does not exist.
	absentList
	// unflushedList has the instances with a change that the database lacks, in the order of the batches that
	// have last changed them.
	unflushedList
	// lockedList has the other pinned instances.
	lockedList
	// freeList has the entries that are not in use.
	freeList
	lists

	// none ends a bucket's chain. It is the head of a list, which is in no bucket.
	none = lruList
)

// entry is an instance in memory. It must not contain a pointer.
type entry struct {
	// change is the sequence number of the instance's last change since it was cached, or 0.
	change uint64
	// used is the time of the last use, by the Cache's clock and relative to Table.clockBase. It is 0 if
	// the instance was preloaded and has not been used.
	used         uint64
	older, newer entryID
	list         uint8
	// exists is false if the instance's version is 0.
	exists bool
	// kept is set if the entry is negative and outlives its batch; see Table.KeepAbsent.
	kept bool
	// locked is set while a transaction locks or waits for the instance.
	locked bool

	// Changing the remaining fields requires the lock of the table's View.

	// visible is false if direct reads must query the database. It applies only if pending is 0.
	visible bool
	// read is set if a direct read has used the instance since it was last considered for eviction.
	read bool
	// pending is 1 plus the index in Table.writes of the instance's oldest uncommitted change, or 0 if it has none.
	pending uint32
	// at is the place of the current state, including changes that are not yet in the journal.
	at    location
	hash  uint32
	chain entryID
}

func (e *entry) in(list entryID) bool { return entryID(e.list) == list }

func (e *entry) pinned() bool { return e.in(unflushedList) || e.in(lockedList) }

// entries is a hash table with chaining. A pointer to an entry is valid until the next add or shrink.
type entries struct {
	chunks [][]entry
	// buckets holds the first entry of each chain. Its length is a power of two.
	buckets []entryID
	// used and free count the entries other than the heads of the lists.
	used, free int
}

func newEntries() entries {
	heads := make([]entry, lists)
	for id := range lists {
		heads[id].older, heads[id].newer = id, id
	}
	return entries{chunks: [][]entry{heads}, buckets: make([]entryID, 8)}
}

func (s *entries) at(id entryID) *entry { return &s.chunks[id/chunkEntries][id%chunkEntries] }

// end returns the id that follows the last entry.
func (s *entries) end() entryID { return lists + entryID(s.used+s.free) }

func (s *entries) bucket(hash uint32) *entryID { return &s.buckets[int(hash)&(len(s.buckets)-1)] }

// oldest returns the first entry of a list, or the list itself if it is empty.
func (s *entries) oldest(list entryID) entryID { return s.at(list).newer }

// move makes an entry the newest of a list.
func (s *entries) move(id, list entryID) { s.link(id, list, list) }

// link moves an entry to a list, just before newer, which is an entry of that list or its head.
func (s *entries) link(id, list, newer entryID) {
	if id == newer { // it is in that place already, and linking it to itself would break the list
		return
	}
	e, next := s.at(id), s.at(newer)
	e.list = uint8(list)
	if next.older == id {
		return
	}
	s.at(e.older).newer, s.at(e.newer).older = e.newer, e.older
	e.older, e.newer = next.older, newer
	s.at(e.older).newer, next.older = id, id
}

// add returns a new entry in absentList.
func (s *entries) add(hash uint32) entryID {
	if s.used == len(s.buckets) { // at most one entry per bucket on average, so that chains stay short
		s.rehash(2 * s.used)
	}
	id := s.oldest(freeList)
	if id == freeList {
		id = s.end()
		if id%chunkEntries == 0 { // a new chunk, so that growing never copies all entries
			s.chunks = append(s.chunks, make([]entry, 0, chunkEntries))
		}
		last := &s.chunks[id/chunkEntries]
		*last = append(*last, entry{older: id, newer: id})
	} else {
		s.free--
	}
	s.used++
	e, first := s.at(id), s.bucket(hash)
	*e = entry{older: e.older, newer: e.newer, hash: hash, chain: *first}
	*first = id
	s.move(id, absentList)
	return id
}

func (s *entries) remove(id entryID) {
	e := s.at(id)
	link := s.bucket(e.hash)
	for *link != id {
		link = &s.at(*link).chain
	}
	*link = e.chain
	s.move(id, freeList)
	s.used--
	s.free++
}

// rehash replaces the buckets with at least n new ones.
func (s *entries) rehash(n int) {
	s.buckets = make([]entryID, 1<<bits.Len(uint(max(n, 8)-1)))
	for id := lists; id < s.end(); id++ {
		if e := s.at(id); !e.in(freeList) {
			first := s.bucket(e.hash)
			e.chain, *first = *first, id
		}
	}
}

// isWasteful reports whether there are more free entries than entryBytes allows for.
func (s *entries) isWasteful() bool { return s.free > s.used/8+chunkEntries }

// shrink releases the memory of the free entries, by moving the last entries to their places. It calls moved with the
// old and the new id of each.
func (s *entries) shrink(moved func(from, to entryID)) {
	end := s.end() - entryID(s.free)
	hole := s.oldest(freeList)
	for id := end; id < s.end(); id++ {
		e := s.at(id)
		if e.in(freeList) {
			continue
		}
		for hole >= end { // a hole beyond the new end is released itself
			hole = s.at(hole).newer
		}
		to := hole
		hole = s.at(hole).newer
		*s.at(to) = *e
		s.at(e.older).newer, s.at(e.newer).older = to, to
		moved(id, to)
	}
	s.at(freeList).older, s.at(freeList).newer, s.free = freeList, freeList, 0 // every hole is now filled or cut off
	last := int((end - 1) / chunkEntries)
	s.chunks = slices.Delete(s.chunks, last+1, len(s.chunks))
	s.chunks[last] = s.chunks[last][:int(end)-last*chunkEntries]
	s.rehash(s.used) // the chains still have the old ids
}
