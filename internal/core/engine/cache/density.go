package cache

const (
	// priorUses is added to the uses of every table. Tables without traffic thus get equal shares of the cache, and the
	// first few requests do not rearrange it.
	priorUses = 32
	// maxMeanUses is the mean number of uses per table at which all counts are halved, so that old traffic is forgotten.
	maxMeanUses = 1024
	// refillFactor is how many times as dense as another a table must be to be preloaded again at its expense. Preloading
	// continues until the two are equal, so a small change of the traffic does not move the same rows back.
	refillFactor = 2
)

// BeginRun starts a run of a transaction. A run counts as one use of each table in which it gets an instance that
// exists, however many it gets, because one load would read them all.
func (c *Cache) BeginRun() { c.run++ }

func (t *Table) countUse() {
	if t.lastRun != t.cache.run {
		t.lastRun = t.cache.run
		t.view.CountUse()
	}
}

// density returns the table's recent uses per byte, which estimates what its memory is worth.
func (t *Table) density() float64 {
	return float64(t.view.uses.Load()+priorUses) / float64(t.bytes+1)
}

// decayUses halves the uses of all tables if there are enough of them.
func (c *Cache) decayUses() {
	var total int64
	for _, t := range c.tables {
		total += t.view.uses.Load()
	}
	if total <= maxMeanUses*int64(len(c.tables)) {
		return
	}
	for _, t := range c.tables {
		t.view.uses.Add(-t.view.uses.Load() / 2)
	}
}

// donor returns the least dense table that has unused instances, provided that t is more than factor times as dense.
// Otherwise it returns nil. The partitions of one Concern do not preload at each other's expense: they are about equally
// dense, so that would only trade rows.
func (t *Table) donor(factor float64) (donor *Table) {
	least := t.density() / factor
	for _, other := range t.cache.tables {
		density := other.density()
		otherConcern := other.partition.Topic != t.partition.Topic
		if density < least && otherConcern && other.hasUnused() {
			donor, least = other, density
		}
	}
	return donor
}

// hasUnused reports whether the table has a preloaded instance that nothing has used.
func (t *Table) hasUnused() bool {
	id := t.entries.oldest(lruList) // unused instances are the oldest of the list
	return id != lruList && t.entries.at(id).used == 0
}

// MakeRoom reports whether the cache has room for the given number of bytes of preloaded instances of t. To make room,
// it evicts the unused instances of less dense tables, but none that has been used.
func (t *Table) MakeRoom(bytes int64) bool {
	for c := t.cache; c.bytes+bytes > c.limit; {
		donor := t.donor(1)
		if donor == nil {
			return false
		}
		freed := donor.DropUnused(c.bytes + bytes - c.limit)
		if freed == 0 && donor.hasUnused() { // its unused instances are all retained
			return false
		}
	}
	return true
}

// requestRefills asks for another preload of each table that has had a miss while a much less dense one holds unused
// instances. The first preload comes before the traffic, so it cannot know which tables matter.
func (c *Cache) requestRefills() {
	for _, t := range c.tables {
		if t.missed && t.donor(refillFactor) != nil {
			t.view.SetPreloaded(false)
		}
		t.missed = false
	}
}
