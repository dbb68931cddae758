// Package cache keeps the instances of a worker's partitions in memory.
//
// Each partition has a Table. The tables of a worker share one Cache, which bounds their total
// size. A table evicts its least recently used instance, and the tables with the most uses per byte keep theirs
// longest. An instance cannot be evicted while it is pinned by the lock table, retained for a load, or has a change
// that the database lacks. Therefore the database is up to date for every instance that is not in memory.
//
// A table includes the changes of batches that are not yet in the journal. Its View hides them, and
// serves direct reads from other goroutines. Everything else belongs to the engine's goroutine.
//
// A table's memory contains no pointer per instance, so the garbage collector does not scan it: keys and values are in
// the blocks of an arena, and the entries that index them refer to each other by number. See docs/design/cache.md.
package cache

import "slices"

// Cache bounds the memory of a set of tables. Pinned instances count towards the limit, but are not
// evicted.
type Cache struct {
	limit  int64
	tables []*Table
	// usage is the sum over the tables.
	usage
	// clock counts the uses of instances, and so orders them across tables.
	clock uint64
	// run counts the calls of BeginRun.
	run       uint64
	evictions uint64
	// candidates is a reusable buffer for Evict.
	candidates []candidate
}

// usage is the size of a set of instances, and the part of it that is pinned.
type usage struct{ bytes, pinnedBytes int64 }

func (u *usage) add(bytes, pinnedBytes int64) {
	u.bytes += bytes
	u.pinnedBytes += pinnedBytes
}

// candidate is the next entry that a table would evict.
type candidate struct {
	table *Table
	id    entryID
	// cost is the time since the entry's last use, divided by the table's density. The highest is evicted first.
	cost float64
}

// New returns a cache with a limit in bytes.
func New(limit int64) *Cache { return &Cache{limit: limit} }

// Bytes returns the size of all instances.
func (c *Cache) Bytes() int64 { return c.bytes }

// PinnedBytes returns the size of the instances that cannot be evicted.
func (c *Cache) PinnedBytes() int64 { return c.pinnedBytes }

// Evictions returns the number of instances evicted so far, not counting the entries that DropAbsent drops.
func (c *Cache) Evictions() uint64 { return c.evictions }

// Attach adds a new table in constant time. Its instances become the most recently used.
func (c *Cache) Attach(t *Table) {
	t.clockBase = c.clock
	c.clock += t.cache.clock
	t.cache, c.tables = c, append(c.tables, t)
	c.add(t.bytes, t.pinnedBytes)
}

// Detach closes the views of attached tables and drops their instances. Its cost does not depend on their number.
func (c *Cache) Detach(tables ...*Table) {
	for _, t := range tables {
		c.tables = slices.DeleteFunc(c.tables, func(other *Table) bool { return other == t })
		c.add(-t.bytes, -t.pinnedBytes)
		t.view.Close()
		t.empty()
	}
}

// Evict drops instances until the cache is within its limit or only pinned and retained instances are left.
// Negative entries, which record that an instance does not exist, are dropped first, unless they are kept.
func (c *Cache) Evict() {
	c.decayUses()
	c.requestRefills()
	if c.bytes > c.limit { // they are the cheapest to lose, and may free enough
		c.DropAbsent()
	}
	if c.bytes <= c.limit {
		return
	}
	// Each table offers its least recently used entry. The costliest offer is evicted, and replaced by that table's next.
	next := c.candidates[:0]
	for _, t := range c.tables {
		next = t.appendCandidate(next, lruList)
	}
	for c.bytes > c.limit && len(next) > 0 {
		first := 0
		for i := range next {
			if next[i].cost > next[first].cost {
				first = i
			}
		}
		t, id := next[first].table, next[first].id
		next[first] = next[len(next)-1]
		next = t.appendCandidate(next[:len(next)-1], id) // before evict, which unlinks id
		evicted := t.evict(id)
		if evicted { // otherwise it is retained or has an uncommitted change, and is passed over
			c.evictions++
		}
	}
	clear(next[:cap(next)]) // the buffer must not keep a detached table in memory
	c.candidates = next
	for _, t := range c.tables {
		t.compact()
	}
}

// appendCandidate appends the entry that follows another in the order of eviction, if there is one.
func (t *Table) appendCandidate(to []candidate, after entryID) []candidate {
	id := t.entries.at(after).newer
	for range maxPromotions {
		if id == lruList || !t.promoteIfRead(id) {
			break
		}
		id = t.entries.at(after).newer
	}
	if id == lruList {
		return to
	}
	used := t.entries.at(id).used
	if used > 0 { // an unused instance is as old as the cache, however late its table was attached
		used += t.clockBase
	}
	age := t.cache.clock - used + 1
	return append(to, candidate{t, id, float64(age) / t.density()})
}

// maxPromotions limits the search for one candidate, which blocks the worker, and which readers could prolong forever.
const maxPromotions = 1024

// promoteIfRead makes an entry the most recently used if a direct read has used it, and reports whether it did. Otherwise
// writes would push out an instance however often it is read.
func (t *Table) promoteIfRead(id entryID) bool {
	t.view.mu.Lock()
	defer t.view.mu.Unlock()
	e := t.entries.at(id)
	if !e.read {
		return false
	}
	e.read = false
	t.place(id)
	return true
}

// DropAbsent drops the negative entries that are neither pinned nor kept. Either the filter can prove again that their
// instances do not exist, or there is no filter, and another program can insert their rows unnoticed.
func (c *Cache) DropAbsent() {
	for _, t := range c.tables {
		for id := t.entries.oldest(absentList); id != absentList; {
			next := t.entries.at(id).newer
			t.evict(id) // a retained one stays
			id = next
		}
		t.compact()
	}
}
