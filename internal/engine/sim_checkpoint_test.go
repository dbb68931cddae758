package engine

import (
	"cmp"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/record"
)

func sortedPartitions[V any](m map[record.TopicPartition]V) []record.TopicPartition {
	return slices.SortedFunc(maps.Keys(m), func(a, b record.TopicPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

// processPartitions returns all partitions that the group has assigned.
func (s *sim) processPartitions() []record.TopicPartition {
	all := map[record.TopicPartition]bool{}
	for _, tps := range s.deal {
		for _, tp := range tps {
			all[tp] = true
		}
	}
	return sortedPartitions(all)
}

// checkpoint returns the current checkpoint of a process partition.
func (s *sim) checkpoint(tp record.TopicPartition) (c Checkpoint) {
	for _, r := range s.read(record.TopicPartition{Topic: s.served[tp.Topic].Topics.State, Partition: tp.Partition}, 0) {
		s.must(c.Read(r))
	}
	return c
}

// sendLate lets a record whose send has timed out arrive later, or never.
func (s *sim) sendLate(r record.Record) {
	if s.rng.IntN(2) == 0 {
		s.zombies = append(s.zombies, &simOutbox{items: []simItem{{Record: r, bulk: true, last: map[record.TopicPartition]int64{}}}})
	}
}

// writeCheckpoints appends checkpoints. Nothing stops a worker that was removed from the group.
func (s *sim) writeCheckpoints(w *simWorker, checkpoints map[record.TopicPartition]Checkpoint) {
	for _, tp := range sortedPartitions(checkpoints) {
		c, state := checkpoints[tp], w.engine.env.partitions[tp].stateTP()
		if !s.table && s.rng.IntN(20) == 0 {
			s.sendLate(c.Record(state))
			continue
		}
		w.engine.CheckpointWritten(tp, c, s.append([]record.Record{c.Record(state)})[state])
		s.commitOffset(w, tp, c)
	}
}

// commitOffset commits a group offset, and reports whether the worker is still a member.
func (s *sim) commitOffset(w *simWorker, tp record.TopicPartition, c Checkpoint) bool {
	if w.generation == s.generation {
		s.offsets[tp] = c
	}
	return w.generation == s.generation
}

// placeBid does what placeBids does, and reports whether the bid has won.
func (s *sim) placeBid(b *Bid, calm bool) bool {
	rec := b.First.Record(b.State)
	if !calm && s.rng.IntN(20) == 0 {
		s.say("the bid for epoch %d of %s[%d] times out", b.First.Epoch, b.State.Topic, b.State.Partition)
		s.sendLate(rec)
		return false
	}
	b.Offset = s.append([]record.Record{rec})[b.State]
	if !calm && s.rng.IntN(2) == 0 {
		s.truncate()
	}
	b.Err = b.Decide(func(from, end int64, fn func(record.Record) error) error {
		for _, r := range s.read(b.State, from) {
			if r.Offset < end {
				s.must(fn(r))
			}
		}
		return nil
	})
	s.say("bid for epoch %d of %s[%d]: %v", b.First.Epoch, b.State.Topic, b.State.Partition, b.Err)
	return b.Err == nil || s.bidsOff
}

// changeJournal does what worker.changeJournal does.
func (s *sim) changeJournal(w *simWorker) {
	if w.flight != nil || len(w.restoring) > 0 || w.generation != s.generation || !s.flush(w) {
		return
	}
	s.acquireJournal(w)
	for i, b := range w.engine.JournalBids(JournalPosition{w.writer, w.journal, w.next}) {
		if !s.placeBid(b, false) {
			s.crash(w)
			return
		}
		p := w.engine.env.sorted[i]
		p.beginEpoch(b)
		s.commitOffset(w, p.tp, b.First)
	}
}

// disturbOffsets now and then resets or expires the group's offsets. The caller then restarts workers without warning.
func (s *sim) disturbOffsets() {
	switch s.rng.IntN(8) {
	case 0:
		s.say("the group's offsets are reset to the end")
		for _, tp := range s.processPartitions() {
			s.offsets[tp] = Checkpoint{Next: s.end(tp)}
		}
	case 1:
		s.say("the group's offsets expire")
		clear(s.offsets)
	}
}
