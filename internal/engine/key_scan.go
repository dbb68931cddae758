package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
	"github.com/rocketcycle/rocketcycle/internal/record"
)

// nextKeyScan returns the partition whose Bloom filter of idempotency keys most needs rebuilding,
// or nil. A filter is rebuilt after a takeover, and twice per idempotency window to remove expired
// keys.
func (e *Engine) nextKeyScan() (next *partition) {
	for _, p := range e.env.sorted {
		switch c := &p.keys; {
		case !c.completed.HasFilter():
			return p
		case !c.completed.Filtered():
			c.scanMs = e.env.nowMs
		case e.env.nowMs-c.scanMs > e.env.cfg.IdempotencyWindow().Milliseconds()/2:
			next = p
		}
	}
	return next
}

// KeyScan rebuilds one partition's Bloom filter of idempotency keys from the database. The caller
// calls Add for each row, on any goroutine, and then passes the scan to Step.
type KeyScan struct {
	Partition  record.TopicPartition
	Generation uint32
	// Failed is set by the caller if the scan is incomplete.
	Failed bool

	part   *partition
	filter *idempotency.Filter
}

// Add adds the index terms of a row.
func (s *KeyScan) Add(terms []int64) { s.filter.Add(terms) }

// Obsolete reports whether the partition was dropped, so that the scan can be cancelled.
func (s *KeyScan) Obsolete() bool { return s.part.instances.View().Closed() }

// NextKeyScan begins the scan that is most urgent, or returns nil if none is due. The previous scan
// must have been passed to Step.
func (e *Engine) NextKeyScan() *KeyScan {
	p := e.nextKeyScan()
	if p == nil {
		return nil
	}
	return &KeyScan{Partition: p.tp, Generation: p.concern.Generation, part: p, filter: p.keys.completed.BeginScan()}
}

func (e *Engine) endKeyScan(s *KeyScan) {
	c := &s.part.keys
	if s.Failed {
		c.completed.EndScan(nil)
		return
	}
	c.completed.EndScan(s.filter)
	c.scanMs = e.env.nowMs
}
