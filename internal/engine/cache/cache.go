// Package cache keeps the instances of a worker's partitions in memory.
//
// Each partition has a Table. The tables of a worker share one Cache, which bounds their total
// size and evicts the least recently used instance. An instance cannot be evicted while it is
// pinned by the lock table, retained for a load, or has a change that the database lacks. Therefore the
// database is up to date for every instance that is not in memory.
//
// A table includes the changes of batches that are not yet in the journal. Its View hides them, and
// serves direct reads from other goroutines. Everything else belongs to the engine's goroutine.
//
// Instances are never modified in place. Version 0 means that the instance is known not to exist.
package cache

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/invariant"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// EntryOverhead is the estimated memory for an instance besides its key and value, in bytes.
const EntryOverhead = 256

// entry is an instance in memory.
type entry struct {
	table *Table
	key   string
	// instance is the current state, including changes that are not yet in the journal.
	instance *rkcyv1.Instance
	// locked is set while a transaction locks or waits for the instance.
	locked bool
	// change is the sequence number of the instance's last change, or 0 once the database has
	// applied that change.
	change uint64
	// prev and next link the entry into a list of the Cache. They are nil while it is pinned.
	prev, next *entry

	// The lock of the table's View guards the remaining fields.

	// committed is the value for direct reads. If it is nil, they query the database.
	committed *rkcyv1.Instance
	// pendingBatch is 1 plus the number of the last uncommitted batch that changed the instance. It
	// is 0 if all its changes are committed.
	pendingBatch uint64
}

func (e *entry) size() int64 { return SizeOf(e.key, e.instance) }

// SizeOf returns the estimated memory for a cached instance, in bytes.
func SizeOf(key string, instance *rkcyv1.Instance) int64 {
	return int64(len(key) + len(instance.GetValue()) + EntryOverhead)
}

func (e *entry) pinned() bool { return e.locked || e.change > 0 }

// Cache bounds the memory of a set of tables. Pinned instances count towards the limit, but are not
// evicted.
type Cache struct {
	limit       int64
	bytes       int64
	pinnedBytes int64
	// lru is the sentinel of the list of unpinned instances. lru.next is the most recently used.
	lru entry
	// absent is the sentinel of the list of unpinned negative entries, which record that an
	// instance does not exist.
	absent    entry
	evictions uint64
	// tables is the number of attached tables.
	tables int
}

// New returns a cache with a limit in bytes.
func New(limit int64) *Cache {
	c := &Cache{limit: limit}
	c.empty()
	return c
}

func (c *Cache) empty() {
	c.bytes, c.pinnedBytes = 0, 0
	c.lru.prev, c.lru.next = &c.lru, &c.lru
	c.absent.prev, c.absent.next = &c.absent, &c.absent
}

// Bytes returns the size of all instances.
func (c *Cache) Bytes() int64 { return c.bytes }

// PinnedBytes returns the size of the instances that cannot be evicted.
func (c *Cache) PinnedBytes() int64 { return c.pinnedBytes }

// Evictions returns the number of instances evicted so far, not counting negative entries.
func (c *Cache) Evictions() uint64 { return c.evictions }

// Attach adds a new table in constant time. Its instances become the most recently used.
func (c *Cache) Attach(t *Table) {
	old := t.cache
	t.cache = c
	c.tables++
	c.bytes += old.bytes
	c.pinnedBytes += old.pinnedBytes
	for _, lists := range [][2]*entry{{&c.lru, &old.lru}, {&c.absent, &old.absent}} {
		to, from := lists[0], lists[1]
		if first, last := from.next, from.prev; first != from {
			last.next, to.next.prev = to.next, last
			first.prev, to.next = to, first
		}
	}
}

// Detach closes the views of attached tables and drops their instances. If no table remains, as when a worker
// stops, its cost does not depend on the number of instances.
func (c *Cache) Detach(tables ...*Table) {
	if c.tables -= len(tables); c.tables == 0 {
		c.empty()
	}
	for _, t := range tables {
		t.view.Close()
		if c.tables > 0 {
			for _, e := range t.entries {
				c.release(e)
			}
		}
		t.entries = map[string]*entry{}
	}
}

// Evict drops instances until the cache is within its limit or only pinned and retained instances are left.
// Negative entries, which record that an instance does not exist, are dropped first.
func (c *Cache) Evict() {
	if c.bytes > c.limit {
		c.DropAbsent()
	}
	for e := c.lru.prev; c.bytes > c.limit && e != &c.lru; {
		oldest := e
		if e = e.prev; !oldest.table.IsRetained(oldest.key) {
			c.remove(oldest)
			c.evictions++
		}
	}
}

// DropAbsent drops the unpinned negative entries, which record that an instance does not exist.
// Another program can insert the row at any time, so each batch must query the database again.
func (c *Cache) DropAbsent() {
	for e := c.absent.next; e != &c.absent; {
		first := e
		if e = e.next; !first.table.IsRetained(first.key) {
			c.remove(first)
		}
	}
}

func (c *Cache) remove(e *entry) {
	if e.pinned() {
		invariant.Fail(e.table.partition, "instance %q is evicted although it is pinned", e.key)
	}
	if e.instance.GetVersion() > 0 || e.instance.GetDeletedVersion() > 0 {
		e.table.filter.add(e.key)
	}
	e.table.view.remove(e)
	delete(e.table.stale, e.key)
	c.release(e)
}

// release subtracts an entry from the cache's sizes and unlinks it from its list.
func (c *Cache) release(e *entry) {
	c.bytes -= e.size()
	if e.pinned() {
		c.pinnedBytes -= e.size()
	} else {
		unlink(e)
	}
}

// setPins sets the two fields that pin an entry, and updates the lists and sizes.
func (c *Cache) setPins(e *entry, locked bool, change uint64) {
	was := e.pinned()
	e.locked, e.change = locked, change
	switch is := e.pinned(); {
	case is && !was:
		unlink(e)
		c.pinnedBytes += e.size()
	case was && !is:
		c.link(e)
		c.pinnedBytes -= e.size()
	}
}

// replace sets the instance of an entry and marks it as used.
func (c *Cache) replace(e *entry, instance *rkcyv1.Instance) {
	before := e.size()
	e.instance = instance
	growth := e.size() - before
	if c.bytes += growth; e.pinned() {
		c.pinnedBytes += growth
	}
	c.touch(e)
}

func (c *Cache) touch(e *entry) {
	if e.next != nil {
		unlink(e)
		c.link(e)
	}
}

func (c *Cache) link(e *entry) {
	list := &c.lru
	if e.instance.GetVersion() == 0 {
		list = &c.absent
	}
	e.prev, e.next = list, list.next
	e.prev.next, e.next.prev = e, e
}

func unlink(e *entry) {
	e.prev.next, e.next.prev = e.next, e.prev
	e.prev, e.next = nil, nil
}
