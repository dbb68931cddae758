package cache

import "github.com/rocketcycle/rocketcycle/internal/base/sketch"

// minRescanKeys is the number of keys by which a filter must grow before it is rebuilt.
const minRescanKeys = 100_000

// keyFilter summarizes the keys of a partition's rows.
//
// Invariant: if keys is not nil, it contains every instance that exists and is not in memory. An instance that was
// evicted before the scan began is in the database that the scan reads, and any other is added when it is evicted.
// The same holds for a deleted instance whose last version the scan may have missed.
type keyFilter struct {
	// keys is nil until a scan has succeeded.
	keys *sketch.BloomSet
	// scanned is the number of keys that the filter had after that scan.
	scanned int64
	// evicted collects the keys that are evicted during a scan. It is nil if no scan is running, or if the result of the
	// scan must be ignored.
	evicted *sketch.BloomSet
}

func (f *keyFilter) add(key string) {
	for _, set := range [...]*sketch.BloomSet{f.keys, f.evicted} {
		if set != nil {
			set.Add(key)
		}
	}
}

// IsAbsent reports whether the filter proves that an instance does not exist. The instance must not be in memory.
func (t *Table) IsAbsent(key string) bool {
	return t.filter.keys != nil && !t.filter.keys.MayContain(key)
}

// HasFilter reports whether the table has a filter, and so learns of the rows that other programs insert.
func (t *Table) HasFilter() bool { return t.filter.keys != nil }

// KeepAbsent makes a negative entry stay in memory like an instance, until the filter is discarded. A filter cannot
// forget a key, so each batch would otherwise have to load a deleted instance again.
func (t *Table) KeepAbsent(key string) {
	id := t.find(key)
	e := t.entries.at(id)
	t.keep(e)
	if !e.pinned() { // a pinned entry moves to its list when it is unpinned
		t.place(id)
	}
}

func (t *Table) keep(e *entry) {
	if t.HasFilter() { // without a filter, nothing would reveal that another program has inserted the row
		e.kept, t.keepsAbsent = true, true
	}
}

// NeedsScan reports whether the table has no filter, or a filter that has doubled and may consist largely of deleted keys.
func (t *Table) NeedsScan() bool {
	f := &t.filter
	return f.keys == nil || f.keys.Len() > 2*f.scanned+minRescanKeys
}

// FilterBytes returns the size of the filter.
func (t *Table) FilterBytes() int64 {
	if t.filter.keys == nil {
		return 0
	}
	return t.filter.keys.Bytes()
}

// BeginScan starts to build the filter. The caller then reads the keys from the database, and calls EndScan. Scans must
// not overlap.
func (t *Table) BeginScan() { t.filter.evicted = &sketch.BloomSet{} }

// EndScan installs the keys of a complete scan. If the scan failed, keys is nil.
func (t *Table) EndScan(keys *sketch.BloomSet) {
	t.view.mu.Lock()
	defer t.view.mu.Unlock()
	f := &t.filter
	// If the filter was discarded during the scan, the scan may have missed the row that caused that.
	if keys != nil && f.evicted != nil {
		keys.Merge(f.evicted) // their rows may be newer than the scan's snapshot
		f.keys, f.scanned = keys, keys.Len()
	}
	f.evicted = nil
}

// DiscardFilter discards the filter, the result of a running scan, and the negative entries that were kept, because
// another program may have inserted rows.
func (t *Table) DiscardFilter() {
	t.view.mu.Lock()
	t.filter = keyFilter{}
	t.view.mu.Unlock()
	if !t.keepsAbsent { // saves a pass over all entries
		return
	}
	t.keepsAbsent = false
	for id := lists; id < t.entries.end(); id++ {
		e := t.entries.at(id)
		if e.kept && e.in(lruList) { // a pinned one gets there when it is unpinned
			t.move(id, absentList)
		}
		e.kept = false
	}
}
