package engine

import (
	"errors"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
)

// KeyScan builds Bloom filters of the keys that the database has: those of a Concern's instances, or the idempotency keys
// of one partition. The caller gets it from Engine.NextKeyScan, adds the keys on any goroutine, and then passes it to Step.
type KeyScan struct {
	// Concern is the name of the Concern whose keys must be passed to AddKeys. It is "" in a scan of idempotency records.
	Concern string
	// Partition, Generation and Window select the rows of idempotency records that must be passed to AddTerms.
	Partition  logrecord.TopicPartition
	Generation uint32
	Window     time.Duration
	// Deleted is set by the caller in a scan of a Concern. It must be read after the keys.
	Deleted logrecord.DeletedVersions
	// Failed is set by the caller if the scan is incomplete.
	Failed bool

	// owner belongs to the engine that has begun the scan.
	owner *keyFilters
	// parts lists the partitions that get a filter.
	parts []*partition
	// terms is the filter of idempotency keys.
	terms *sketch.Bloom
	// keys maps the number of each partition to its filter of instance keys.
	keys   map[int32]*sketch.BloomSet
	router txnstate.Router
	// room is the number of bytes by which the filters in keys may still grow.
	room int64
}

// AddTerms adds the index terms of a row of idempotency records.
func (s *KeyScan) AddTerms(terms []int64) { idempotency.AddTerms(s.terms, terms) }

// AddKeys adds keys of instances. It ignores those of other workers. After an error, the scan has failed.
func (s *KeyScan) AddKeys(keys []string) error {
	for _, key := range keys {
		// A key without a route belongs to no partition, so no transaction can create it.
		if _, partition, err := s.router.Route(s.Concern, key); err == nil && s.keys[partition] != nil {
			set := s.keys[partition]
			before := set.Bytes()
			set.Add(key)
			s.room -= set.Bytes() - before
		}
	}
	if s.room < 0 {
		return errors.New("the filter of the table's keys would exceed its share of the cache")
	}
	return nil
}

// Obsolete reports whether the scan's partitions were dropped, so that it can be cancelled.
func (s *KeyScan) Obsolete() bool {
	return !slices.ContainsFunc(s.parts, func(p *partition) bool { return !p.instances.View().Closed() })
}

// NextKeyScan begins the scan that is most urgent, or returns nil if none is due. At most two scans run at a time: one
// of a Concern, and one of idempotency records.
func (e *Engine) NextKeyScan() *KeyScan {
	k := e.loader.filters
	if !k.scanningRecords {
		if p := e.nextRecordScan(); p != nil {
			k.scanningRecords = true
			return &KeyScan{
				Partition: p.tp, Generation: p.concern.Generation, Window: e.env.cfg.IdempotencyWindow(),
				owner: k, parts: []*partition{p}, terms: p.keys.completed.BeginScan(),
			}
		}
	}
	if k.scanningTable {
		return nil
	}
	return k.nextScan()
}

// nextRecordScan returns the partition whose Bloom filter of idempotency keys most needs rebuilding,
// or nil. A filter is rebuilt after a takeover, and twice per idempotency window to remove expired
// keys.
func (e *Engine) nextRecordScan() (next *partition) {
	for _, p := range e.env.sorted {
		switch c := &p.keys; {
		case !c.completed.HasFilter(): // until it has one, each key without a timestamp needs a lookup
			return p
		case !c.completed.Filtered(): // no evicted key is in the filter, so it has nothing to forget
			c.scanMs = e.env.nowMs
		case e.env.nowMs-c.scanMs > quantity.CeilMs(e.env.cfg.IdempotencyWindow())/2:
			// Less urgent, so keep looking for a partition without a filter.
			next = p
		}
	}
	return next
}

// endKeyScan installs the filters of a scan. It ignores the scan of another engine.
func (e *Engine) endKeyScan(s *KeyScan) {
	k := e.loader.filters
	switch c := &s.parts[0].keys; {
	case s.owner != k: // the worker has replaced its engine during the scan
	case s.Concern != "":
		k.endScan(s)
	case s.Failed:
		k.scanningRecords = false
		c.completed.EndScan(nil)
	default:
		k.scanningRecords, c.scanMs = false, e.env.nowMs
		c.completed.EndScan(s.terms)
	}
}
