package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// filterShare limits the filters of existing keys to 1/filterShare of the cache's size, but not to less than
	// minFilterBytes. They are not counted as part of the cache.
	filterShare    = 4
	minFilterBytes = 1 << 20

	// scanRetryMs is the pause after a scan of a table has failed, and largeScanRetryMs the pause after it has found too
	// many keys.
	scanRetryMs      = 1000
	largeScanRetryMs = 6 * 3_600_000
)

// keyFilters decides when the partitions' filters of existing keys are built and discarded. With such a filter, a key
// that does not exist needs no load. See docs/design/cache.md#the-filter-of-existing-keys.
type keyFilters struct {
	env *environment
	// tableVersions is the last Input.TableVersions.
	tableVersions map[string]string
	// dueMs maps the name of a Concern to the earliest time of its next scan, in Unix ms.
	dueMs map[string]int64
	// scanningTable and scanningRecords are set while a KeyScan of a Concern, or of idempotency records, is running.
	scanningTable, scanningRecords bool
}

func newKeyFilters(env *environment) *keyFilters {
	return &keyFilters{env: env, dueMs: map[string]int64{}}
}

// cacheAbsence caches that the instance of a call does not exist, if the filter proves that, and reports whether it has
// done so.
func (p *partition) cacheAbsence(s *rkcyv1.Step) bool {
	if !p.isAbsent(s) {
		return false
	}
	p.instances.Load(s.GetKey(), p.loads.deleted.Absent(s.GetKey()))
	return true
}

// isAbsent reports whether the filter proves that the instance of a call, which is not cached, does not exist.
func (p *partition) isAbsent(s *rkcyv1.Step) bool {
	// These commands are for rows that the platform has not written, so they must find one that the table version has yet to reveal.
	isRepair := s.GetCommand() == txnstate.CommandRepair || s.GetCommand() == txnstate.CommandReindex
	return !isRepair && p.instances.IsAbsent(s.GetKey())
}

// update discards the filters of the Concerns whose table versions have changed.
func (k *keyFilters) update(tableVersions map[string]string) {
	for name, tableVersion := range k.tableVersions {
		if tableVersions[name] == tableVersion {
			continue
		}
		k.discard(name)
		delete(k.dueMs, name) // the pause after a failed or oversized scan no longer applies to the changed table
	}
	k.tableVersions = tableVersions
}

// DropPreloaded calls cache.Table.DropPreloaded for the partition with the given view, and reports whether the engine has it.
func (e *Engine) DropPreloaded(view *cache.View) (found bool) {
	p := e.env.partitionWith(view)
	if p != nil {
		e.guard(p.instances.DropPreloaded)
	}
	return p != nil
}

// contradict handles a row that the filter of a Concern lacks.
func (k *keyFilters) contradict(concern string) {
	k.env.cfg.Logger.Info("a table has a row that this processor has not written; its keys are read again", "concern", concern)
	k.discard(concern)
}

// discard discards the filters of a Concern, and the result of its running scan.
func (k *keyFilters) discard(concern string) {
	for _, p := range k.env.sorted {
		if p.concern.Name() != concern {
			continue
		}
		p.instances.DiscardFilter()
		for _, f := range p.loads.instances { // their queries may have preceded the insert
			f.filtered = false
		}
	}
}

// nextScan begins the scan of the Concern that has waited longest for one, or returns nil if none is due.
func (k *keyFilters) nextScan() *KeyScan {
	if len(k.tableVersions) == 0 {
		return nil
	}
	var next *Concern
	for _, p := range k.env.sorted {
		c := p.concern
		// Without a table version, another program could insert a row unnoticed, and the filter would hide it.
		if !p.instances.NeedsScan() || c.Retired != nil || k.tableVersions[c.Name()] == "" {
			continue
		}
		due := k.dueMs[c.Name()]
		longestWait := next == nil || due < k.dueMs[next.Name()]
		if due <= k.env.nowMs && longestWait {
			next = c
		}
	}
	if next == nil {
		return nil
	}
	s := &KeyScan{
		Concern: next.Name(), owner: k, router: k.env.cfg.Router, keys: map[int32]*sketch.BloomSet{},
		room: max(k.env.cfg.CacheBytes/filterShare, minFilterBytes),
	}
	for _, p := range k.env.sorted {
		if p.concern != next { // all filters share one limit
			s.room -= p.instances.FilterBytes()
			continue
		}
		// One pass over the table serves all its partitions, so even those that have a filter get a new one.
		p.instances.BeginScan()
		s.parts, s.keys[p.tp.Partition] = append(s.parts, p), &sketch.BloomSet{}
	}
	k.scanningTable = true
	return s
}

// endScan installs the filters that a scan of a Concern has built.
func (k *keyFilters) endScan(s *KeyScan) {
	k.scanningTable, k.dueMs[s.Concern] = false, k.env.nowMs+scanRetryMs
	if s.room < 0 { // another scan would fail in the same way, after reading as much
		k.env.cfg.Logger.Warn("a table has too many keys for the cache, so each new key needs the database; "+
			"raise processor.cache_bytes to avoid that", "concern", s.Concern)
		k.discard(s.Concern)
		k.dueMs[s.Concern] = k.env.nowMs + largeScanRetryMs
	}
	for _, p := range s.parts {
		if s.Failed { // the partition keeps its old filter, if it has one
			p.instances.EndScan(nil)
		} else {
			p.instances.EndScan(s.keys[p.tp.Partition])
			p.loads.deleted = s.Deleted
		}
	}
}
