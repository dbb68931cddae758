package processor

import rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

// entryOverhead is what an entry costs besides its key and value, bytes. It
// was estimated from the sizes of the structs and a map slot.
const entryOverhead = 256

// relatedOverhead is the same of what an instance knows of a child.
const relatedOverhead = 128

// entry is a cached instance; instance.version 0 means that it is known not to
// exist.
type entry struct {
	part     *partition
	key      string
	instance *rkcyv1.Instance
	mirrored

	// pins counts holds and queues on the instance.
	pins int
	// change is the number of the storage record that has it, while the primary target does not
	// have that; else 0. Such an entry is part of the overlay.
	change uint64

	prev, next *entry // LRU list, or that of the absent; nil while pinned
}

func (e *entry) size() int64 {
	n := len(e.key) + len(e.instance.GetValue()) + entryOverhead
	for _, r := range e.instance.GetRelated() {
		n += len(r.GetConcern()) + len(r.GetKey()) + len(r.GetValue()) + relatedOverhead
	}
	return int64(n)
}

func (e *entry) pinned() bool { return e.pins > 0 || e.change > 0 }

// cache keeps committed instances within a bound of bytes. Entries that may
// not be evicted, because the database does not have them yet or because a
// transaction works on them, do not count as evictable; their bytes do count.
// It is used by one goroutine.
type cache struct {
	limit       int64
	used        int64
	pinnedBytes int64
	lru         entry // sentinel: lru.next is the most recently used
	// absent is the sentinel of the instances that do not exist and are not pinned.
	absent  entry
	evicted uint64
}

func newCache(limit int64) *cache {
	c := &cache{limit: limit}
	c.lru.prev, c.lru.next = &c.lru, &c.lru
	c.absent.prev, c.absent.next = &c.absent, &c.absent
	return c
}

// get returns the entry of a key and marks it as used.
func (c *cache) get(p *partition, key string) *entry {
	e := p.instances[key]
	if e != nil && e.next != nil {
		c.unlink(e)
		c.link(e)
	}
	return e
}

// put stores the committed state of an instance.
func (c *cache) put(p *partition, key string, instance *rkcyv1.Instance) *entry {
	e := p.instances[key]
	if e == nil {
		e = &entry{part: p, key: key, instance: instance}
		p.mirror.add(e)
		c.used += e.size()
		c.link(e)
	} else {
		before := e.size()
		if linked := e.next != nil; linked {
			c.unlink(e)
			defer c.link(e)
		}
		e.instance = instance
		c.used += e.size() - before
		if e.pinned() {
			c.pinnedBytes += e.size() - before
		}
	}
	return e
}

// change runs f, which may pin or unpin e, and keeps the books.
func (c *cache) change(e *entry, f func()) {
	was := e.pinned()
	f()
	switch is := e.pinned(); {
	case is && !was:
		c.unlink(e)
		c.pinnedBytes += e.size()
	case was && !is:
		c.link(e)
		c.pinnedBytes -= e.size()
	}
}

func (c *cache) pin(e *entry)   { c.change(e, func() { e.pins++ }) }
func (c *cache) unpin(e *entry) { c.change(e, func() { e.pins-- }) }

// evict drops entries until the bound is met: first what does not exist, then the least
// recently used.
func (c *cache) evict() {
	if c.used > c.limit {
		c.forgetAbsent()
	}
	for c.used > c.limit && c.lru.prev != &c.lru {
		e := c.lru.prev
		c.remove(e)
		c.evicted++
	}
}

// forgetAbsent drops what is only known not to exist. Another program may insert the row
// at any time, so the database is asked again by the next batch that needs to know.
func (c *cache) forgetAbsent() {
	for c.absent.next != &c.absent {
		c.remove(c.absent.next)
	}
}

func (c *cache) remove(e *entry) {
	e.part.mirror.remove(e)
	c.release(e)
}

// release takes an entry off the books.
func (c *cache) release(e *entry) {
	c.used -= e.size()
	if e.pinned() {
		c.pinnedBytes -= e.size()
	} else {
		c.unlink(e)
	}
}

// join takes over what is in another cache, which is not used afterwards, as
// the most recently used.
func (c *cache) join(o *cache) {
	c.used += o.used
	c.pinnedBytes += o.pinnedBytes
	for _, lists := range [][2]*entry{{&c.lru, &o.lru}, {&c.absent, &o.absent}} {
		to, from := lists[0], lists[1]
		if first, last := from.next, from.prev; first != from {
			last.next, to.next.prev = to.next, last
			first.prev, to.next = to, first
		}
	}
}

// drop forgets all instances of a partition whose mirror is closed.
func (c *cache) drop(p *partition) {
	for _, e := range p.instances {
		c.release(e)
	}
	clear(p.instances)
}

func (c *cache) link(e *entry) {
	list := &c.lru
	if e.instance.GetVersion() == 0 {
		list = &c.absent
	}
	e.prev, e.next = list, list.next
	e.prev.next, e.next.prev = e, e
}

func (c *cache) unlink(e *entry) {
	e.prev.next, e.next.prev = e.next, e.prev
	e.prev, e.next = nil, nil
}
