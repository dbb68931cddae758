package engine

import (
	"fmt"
	"slices"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/writerid"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simMoving is the simulation's state for repartitioning.
type simMoving struct {
	on          bool
	generations map[string]int
	counts      map[string]int32
	retired     map[string]string // process topic -> Concern
	// former lists the retired generations of each Concern, oldest first.
	former map[string][]simFormer
	moves  int
	// forget names a kind of state to omit from a move, to show that the checks notice.
	forget string
}

type simFormer struct {
	process, storage string
	count            int32
	state            string
	processEnds      []int64
}

func (s *sim) move() {
	s.moving.on = true
	s.moving.generations, s.moving.counts, s.moving.retired = map[string]int{}, map[string]int32{}, map[string]string{}
	s.moving.former = map[string][]simFormer{}
}

func (s *sim) suffix(concern string) string {
	if g := s.moving.generations[concern]; g > 0 {
		return fmt.Sprint(".", g)
	}
	return ""
}

// topic returns the current process topic of a Concern.
func (s *sim) topic(concern string) string { return processTopic(concern) + s.suffix(concern) }

func (s *sim) count(concern string) int32 {
	if n := s.moving.counts[concern]; n > 0 {
		return n
	}
	return s.partitions
}

// dealRetired assigns the partitions of retired process topics to workers.
func (cl *simCluster) dealRetired() {
	for _, c := range cl.sim.concerns {
		for _, f := range cl.sim.moving.former[c] {
			for p := range f.count {
				w := cl.workers[cl.sim.rng.IntN(len(cl.workers))]
				cl.deal[w] = append(cl.deal[w], logrecord.TopicPartition{Topic: f.process, Partition: p})
			}
		}
	}
}

// repartition changes the partition count of a Concern. The mover takes over all partitions, which
// fences every commit in flight, and may crash before its own commit.
func (s *sim) repartition() {
	if s.rng.IntN(3) > 0 {
		return // keep moves rare
	}
	c := s.concerns[s.rng.IntN(len(s.concerns))]
	if s.moving.generations[c] >= 3 {
		return
	}
	s.cluster.generation++ // remove all workers from the group
	if s.rng.IntN(4) == 0 {
		s.say("the repartitioning of %s crashes before its commit", c)
		s.cluster.rebalance(true)
		return
	}
	from := s.served[s.topic(c)]
	old := simFormer{process: s.topic(c), state: from.Topics.State, storage: from.Topics.Storage, count: s.count(c)}
	s.moving.generations[c]++
	to := Topics{
		Process: s.topic(c), State: "state." + c + s.suffix(c), Storage: "storage." + c + s.suffix(c), DeadLetter: from.Topics.DeadLetter,
	}
	partitions := int32(1 + s.rng.IntN(4))
	applied := make([]logrecord.AppliedOffset, old.count)
	at := func(topic string, i int32) logrecord.TopicPartition {
		return logrecord.TopicPartition{Topic: topic, Partition: i}
	}
	for i := range old.count {
		applied[i] = s.database.applied[at(old.storage, i)]
	}
	recovered := s.recoverAll()
	move := Move{Concern: c, Generation: from.Generation, From: from.Topics, To: to, Partitions: partitions, FromPartitions: old.count}
	if s.moving.forget != "partition key" {
		move.Partitioner = s.partitioner
	}
	m := NewMover(move, applied)
	for i := range old.count {
		process := at(old.process, i)
		for _, r := range s.brokers.read(at(from.Topics.State, i), 0) {
			if s.moving.forget == "state" {
				break
			}
			from := receivedOf(r).GetWriter()
			if writerid.SendsRequests(from) && s.moving.forget == map[bool]string{true: "edges", false: "redriven"}[writerid.IsEdge(from)] {
				continue
			}
			if s.moving.forget == "key bounds" && string(r.Key) == statelog.KeyIdempotencyBounds {
				continue
			}
			s.must(m.State(r))
		}
		for _, r := range s.brokers.read(at(old.storage, i), applied[i].Next) {
			if s.moving.forget != "changes" && (s.moving.forget != "keys" || r.Key[0] != 0) {
				s.must(m.Change(r))
			}
		}
		for _, r := range s.brokers.read(process, recovered[process].Next) {
			if s.moving.forget != "process" {
				s.must(m.Process(r))
			}
		}
		old.processEnds = append(old.processEnds, s.brokers.end(process))
	}
	records, _, err := m.Records()
	s.must(err)
	s.say("%s moves from %d to %d partitions: %d records", c, old.count, partitions, len(records))
	s.brokers.append(m.Checkpoints(s.brokers.append(records)))
	var settled []Settled
	for i := range old.count {
		final := recovered[at(old.process, i)]
		settled = append(settled, Settled{Epoch: final.Epoch, Changes: final.Changes})
	}
	report := m.Report(settled)
	for _, p := range report.GetPartitions() {
		p.Locked = p.GetLocked() && s.moving.forget != "locks in the report"
	}
	s.cluster.report(report)
	s.moving.counts[c] = partitions
	s.moving.former[c] = append(s.moving.former[c], old)
	s.moving.moves++
	s.served[to.Process] = &Concern{
		Model: from.Model, Topics: to, Partitions: partitions, Partitioner: s.partitioner,
		Generation: uint32(s.moving.generations[c]),
	}
	for _, f := range s.moving.former[c] {
		s.served[f.process] = &Concern{
			Model: from.Model, Topics: Topics{Process: f.process, State: f.state},
			Retired:     &Retirement{c, to.Process, partitions, f.processEnds},
			Partitioner: s.partitioner,
		}
		if s.moving.forget != "names" {
			s.moving.retired[f.process] = c
		}
	}
	s.brokers.truncations = nil // drop truncations that were requested before the move
	s.cluster.rebalance(true)
}

// receivedOf decodes a state record and returns its rkcyv1.Received message, or nil if it is of
// another kind.
func receivedOf(r logrecord.Record) *rkcyv1.Received {
	state := &rkcyv1.StateRecord{}
	if proto.Unmarshal(r.Value, state) != nil {
		return nil
	}
	return state.GetReceived()
}

// recoverAll models the processor's recovery of all journals, and returns the checkpoints that
// begin the new epochs.
func (s *sim) recoverAll() map[logrecord.TopicPartition]Checkpoint {
	recovered := map[logrecord.TopicPartition]Checkpoint{}
	for _, tp := range s.cluster.processPartitions() {
		topics := s.served[tp.Topic].Topics
		state := logrecord.TopicPartition{Topic: topics.State, Partition: tp.Partition}
		c, read := s.brokers.checkpoint(tp), s.brokers.end(state)
		if c.Writer != 0 {
			t := s.brokers.tail(c)
			c = c.Follow(tp, logrecord.TopicPartition{Topic: topics.Storage, Partition: tp.Partition}, t,
				s.brokers.append(slices.Concat(t.Stages()...)))
		}
		b := &EpochClaim{State: state, First: c.Successor(JournalPosition{}), ReadOffset: read}
		if !s.cluster.placeClaim(b, true) {
			s.fail("%v", b.Err)
		}
		recovered[tp] = b.First
	}
	return recovered
}

func (s *sim) must(err error) {
	if err != nil {
		s.fail("%v", err)
	}
}

func runMoving(t *testing.T, seed uint64, forget string) (moves int, err error) {
	t.Helper()
	s := newSim(t, seed)
	s.verbose = *simSeed != 0
	s.move()
	s.moving.forget = forget
	defer s.cluster.stopFunctions()
	defer func() {
		if r := recover(); r != nil {
			fault, ok := r.(simFailure)
			if !ok {
				panic(fmt.Sprintf("seed %d: %v", seed, r))
			}
			err = fault
		}
		moves = s.moving.moves
	}()
	s.run(400)
	return s.moving.moves, s.checker.check()
}

// All guarantees hold when partition counts change while transactions, sagas and timers are in
// flight.
func TestSimulationRepartition(t *testing.T) {
	t.Parallel()
	seeds := uint64(*simSeeds)
	moves := 0
	for seed := uint64(1); seed <= seeds; seed++ {
		if *simSeed != 0 {
			seed, seeds = *simSeed, 0
		}
		n, err := runMoving(t, seed, "")
		moves += n
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
	}
	t.Logf("%d moves", moves)
	if *simSeed == 0 && moves < *simSeeds/2 {
		t.Errorf("only %d moves", moves)
	}
}

// The simulation must fail if a move omits any kind of state.
func TestSimulationRepartitionFinds(t *testing.T) {
	if testing.Short() {
		t.Skip("a negative control that needs many seeds")
	}
	t.Parallel()
	for _, forget := range []string{
		"state", "changes", "process", "names", "keys", "key bounds", "redriven", "edges", "locks in the report",
	} {
		found := false
		for seed := uint64(1); seed <= 300 && !found; seed++ { // the rarest fault shows in 3% of the seeds
			_, err := runMoving(t, seed, forget)
			found = err != nil
		}
		if !found {
			t.Errorf("omitting %s from a move was not detected", forget)
		}
	}
}
