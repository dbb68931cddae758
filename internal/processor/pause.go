package processor

import (
	"maps"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// PauseSet lists the paused partitions, and the fenced edges whose requests must be rejected. It is
// immutable. A nil *PauseSet is empty.
type PauseSet struct {
	concerns   map[string]bool
	partitions map[pausedPartition]bool
	fenced     map[uint64]bool
}

type pausedPartition struct {
	concern   string
	partition int32
}

// With returns a copy of s in which a partition of a Concern is paused. Partition -1 pauses the
// whole Concern.
func (s *PauseSet) With(concern string, partition int32) *PauseSet {
	out := s.clone()
	if partition < 0 {
		out.concerns[concern] = true
	} else {
		out.partitions[pausedPartition{concern, partition}] = true
	}
	return out
}

// WithFenced returns a copy of s with the given edges added to the fenced set.
func (s *PauseSet) WithFenced(edges []uint64) *PauseSet {
	out := s.clone()
	for _, e := range edges {
		out.fenced[e] = true
	}
	return out
}

func (s *PauseSet) clone() *PauseSet {
	out := &PauseSet{concerns: map[string]bool{}, partitions: map[pausedPartition]bool{}, fenced: map[uint64]bool{}}
	if s != nil {
		maps.Copy(out.concerns, s.concerns)
		maps.Copy(out.partitions, s.partitions)
		maps.Copy(out.fenced, s.fenced)
	}
	return out
}

func (s *PauseSet) fencedEdges() map[uint64]bool {
	if s == nil {
		return nil
	}
	return s.fenced
}

// Has reports whether a partition is paused.
func (s *PauseSet) Has(concern string, partition int32) bool {
	return s != nil && (s.concerns[concern] || s.partitions[pausedPartition{concern, partition}])
}

func (w *worker) isPaused(tp logrecord.TopicPartition) bool {
	return w.paused.Has(w.p.served[tp.Topic].Name(), tp.Partition)
}

// applyPauses releases newly paused partitions as if they had been revoked, and restores resumed
// ones. A paused partition does no work at all: visits from other partitions accumulate in its
// process topic, and its locks and timers remain in the log.
func (w *worker) applyPauses() {
	next := w.cfg.Pauses()
	if next == w.paused { // a set is immutable, so any change makes a new one
		return
	}
	before := w.paused
	w.paused = next
	for _, tp := range w.member.ownedPartitions() {
		name := w.p.served[tp.Topic].Name()
		switch was, is := before.Has(name, tp.Partition), next.Has(name, tp.Partition); {
		case is && !was:
			w.p.views.close(tp) // first, because the release tells the next owner that it need not outwait the lease
			w.stopFetching(tp)
			w.restorer.cancel(tp)
			reported := w.release([]logrecord.TopicPartition{tp})
			if !reported { // the databases wait for some report on the partition, and a takeover writes one
				w.restore(tp)
			}
			w.cfg.Logger.Info("partition paused", "topic", tp.Topic, "partition", tp.Partition)
		case was && !is:
			w.restore(tp)
			w.cfg.Logger.Info("partition resumed", "topic", tp.Topic, "partition", tp.Partition)
		}
	}
}
