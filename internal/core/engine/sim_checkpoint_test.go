package engine

import (
	"cmp"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

func sortedPartitions[V any](m map[logrecord.TopicPartition]V) []logrecord.TopicPartition {
	return slices.SortedFunc(maps.Keys(m), func(a, b logrecord.TopicPartition) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	})
}

// processPartitions returns all partitions that the group has assigned.
func (cl *simCluster) processPartitions() []logrecord.TopicPartition {
	all := map[logrecord.TopicPartition]bool{}
	for _, tps := range cl.deal {
		for _, tp := range tps {
			all[tp] = true
		}
	}
	return sortedPartitions(all)
}

// checkpoint returns the current checkpoint of a process partition.
func (br *simBrokers) checkpoint(tp logrecord.TopicPartition) (c Checkpoint) {
	for _, r := range br.read(logrecord.TopicPartition{Topic: br.sim.served[tp.Topic].Topics.State, Partition: tp.Partition}, 0) {
		br.sim.must(c.Read(r))
	}
	return c
}

// sendLate models a send that has timed out: the record either arrives later or is lost.
func (cl *simCluster) sendLate(r logrecord.Record) {
	if cl.sim.rng.IntN(2) == 0 {
		cl.zombies = append(cl.zombies, &simOutbox{items: []simItem{{Record: r, bulk: true, last: map[logrecord.TopicPartition]int64{}}}})
	}
}

// writeCheckpoints appends checkpoints. As in production, a worker that was removed from the group
// can still write them.
func (cl *simCluster) writeCheckpoints(w *simWorker, checkpoints map[logrecord.TopicPartition]Checkpoint) {
	for _, tp := range sortedPartitions(checkpoints) {
		c, state := checkpoints[tp], w.engine.env.partitions[tp].stateTP()
		if !cl.sim.table && cl.sim.rng.IntN(20) == 0 {
			cl.sendLate(c.Record(state))
			continue
		}
		w.engine.CheckpointWritten(tp, c, cl.sim.brokers.append([]logrecord.Record{c.Record(state)})[state])
		cl.sim.brokers.commitOffset(w, tp, c)
	}
}

// commitOffset commits a group offset, and reports whether the worker is still a member.
func (br *simBrokers) commitOffset(w *simWorker, tp logrecord.TopicPartition, c Checkpoint) bool {
	if w.generation == br.sim.cluster.generation {
		br.offsets[tp] = c
	}
	return w.generation == br.sim.cluster.generation
}

// placeClaim models the processor's placeClaims, and reports whether the claim has won.
func (cl *simCluster) placeClaim(claim *EpochClaim, calm bool) bool {
	rec := claim.First.Record(claim.State)
	if !calm && cl.sim.rng.IntN(20) == 0 {
		cl.sim.say("the claim for epoch %d of %s[%d] times out", claim.First.Epoch, claim.State.Topic, claim.State.Partition)
		cl.sendLate(rec)
		return false
	}
	claim.Offset = cl.sim.brokers.append([]logrecord.Record{rec})[claim.State]
	if !calm && cl.sim.rng.IntN(2) == 0 {
		cl.sim.brokers.truncate()
	}
	claim.Err = claim.Decide(func(from, end int64, fn func(logrecord.Record) error) error {
		for _, r := range cl.sim.brokers.read(claim.State, from) {
			if r.Offset < end {
				cl.sim.must(fn(r))
			}
		}
		return nil
	})
	cl.sim.say("claim for epoch %d of %s[%d]: %v", claim.First.Epoch, claim.State.Topic, claim.State.Partition, claim.Err)
	return claim.Err == nil || cl.sim.bugs.bidsOff
}

// changeJournal models a worker that moves its partitions to another journal.
func (cl *simCluster) changeJournal(w *simWorker) {
	if w.flight != nil || len(w.restoring) > 0 || w.generation != cl.generation || !cl.flush(w) {
		return
	}
	cl.acquireJournal(w)
	for i, b := range w.engine.JournalClaims(JournalPosition{w.writer, w.journal, w.next}) {
		if !cl.placeClaim(b, false) {
			cl.crash(w)
			return
		}
		p := w.engine.env.sorted[i]
		p.beginEpoch(b)
		cl.sim.brokers.commitOffset(w, p.tp, b.First)
	}
}

// disturbOffsets occasionally resets or expires the group's offsets. The caller then restarts
// workers without warning.
func (br *simBrokers) disturbOffsets() {
	switch br.sim.rng.IntN(8) {
	case 0:
		br.sim.say("the group's offsets are reset to the end")
		for _, tp := range br.sim.cluster.processPartitions() {
			br.offsets[tp] = Checkpoint{Next: br.end(tp)}
		}
	case 1:
		br.sim.say("the group's offsets expire")
		clear(br.offsets)
	}
}
