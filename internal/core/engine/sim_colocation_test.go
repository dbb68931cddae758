package engine

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// simRealms is the number of partition keys in a run with co-location.
const simRealms = 3

// colocate gives the Concerns keys that end with a realm. Most idempotency keys have the tag of a
// random realm, and a worker owns the same partition numbers of all Concerns.
func (s *sim) colocate() {
	s.partitioner = 2
	for _, c := range s.served {
		c.Partitioner = s.partitioner
	}
	s.populate()
}

// key returns the key of the kth initial instance of a Concern.
func (s *sim) key(k int) string {
	if s.partitioner == logrecord.NoPartitionKey {
		return simKey(k)
	}
	return fmt.Sprint(simKey(k), "/", k%simRealms)
}

// tag returns the prefix of the nth idempotency key.
func (s *sim) tag(n int) string {
	if realm := n % (simRealms + 1); s.partitioner != logrecord.NoPartitionKey && realm < simRealms {
		return fmt.Sprint("{", realm, "}")
	}
	return ""
}

// All guarantees hold with partition keys, across retries, upgrades, repartitionings and recoveries.
func TestSimulationColocation(t *testing.T) {
	t.Parallel()
	first, last := uint64(1), uint64(max(*simSeeds/4, 3*len(programScenarios)))
	if *simSeed != 0 {
		first, last = *simSeed, *simSeed
	}
	var stats Stats
	moves := 0
	for seed := first; seed <= last; seed++ {
		s, err := runSeed(t, seed, func(s *sim) {
			s.verbose = *simSeed != 0
			s.colocate()
			switch seed % 3 { // only the workload of lists retries requests
			case 0:
				s.runPrograms()
				programScenarios[seed/3%uint64(len(programScenarios))](s)
			case 1:
				s.move()
			}
		})
		if err != nil {
			t.Fatalf("run it again with -sim.seed=%d: %v", seed, err)
		}
		stats, moves = stats.Add(s.cluster.stats), moves+s.moving.moves
	}
	if *simSeed == 0 && (moves == 0 || stats.Repeats == 0 || stats.Hops == 0) {
		t.Errorf("the runs had %d moves, %d retries and %d hops; want some of each", moves, stats.Repeats, stats.Hops)
	}
}

// The simulation must fail if a repartitioning ignores the partition key.
func TestSimulationColocationFinds(t *testing.T) {
	t.Parallel()
	for seed := uint64(1); seed <= 100; seed++ {
		if _, err := runSeed(t, seed, func(s *sim) { s.colocate(); s.move(); s.moving.forget = "partition key" }); err != nil {
			t.Logf("seed %d: %.300v", seed, err)
			return
		}
	}
	t.Error("the bug was not detected in 100 seeds")
}

// A new log has a pending transaction and its idempotency record in the partitions where a retry looks for them.
func TestRecoveryPlacesByPartitionKey(t *testing.T) {
	const partitions = 7
	now := time.UnixMilli(1_000_000)
	r := Recovery{
		Concerns: map[string]*Concern{
			"alpha": {Topics: Topics{Process: "process", State: "state"}, Partitions: partitions, Partitioner: 1},
		},
		Coordinator: "alpha", Bounds: &rkcyv1.IdempotencyBounds{},
	}
	for realm := range partitions {
		tx, err := txnstate.NewTransaction(txn.ID{15: byte(realm + 1)},
			txn.Step{Concern: "alpha", Key: fmt.Sprint(realm, "/k"), Command: "Append"}, now, now.Add(time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		tx.ReplyTo, tx.Idempotency = &rkcyv1.ReplyTo{}, &rkcyv1.Idempotency{
			Key: fmt.Sprint("{", realm, "}key"), Coordinator: &rkcyv1.Participant{Topic: "old"},
		}
		r.Pending = append(r.Pending, &rkcyv1.SuspendedVisit{Visit: &rkcyv1.Visit{Txn: tx, Attempt: 1}})
	}
	records, err := r.Records()
	if err != nil {
		t.Fatal(err)
	}
	s, found := newSim(t, 1), 0
	for _, rec := range records {
		state := &rkcyv1.StateRecord{}
		s.unmarshal(rec.Value, state)
		if key := state.GetSuspendedVisit().GetKey() + state.GetIdempotencyRecord().GetKey(); key != "" {
			found++
			if !strings.HasPrefix(strings.TrimPrefix(key, "{"), fmt.Sprint(rec.Partition)) {
				t.Errorf("%s is in partition %d", key, rec.Partition)
			}
		}
	}
	if found != 2*partitions {
		t.Errorf("found %d timers and idempotency records, want %d", found, 2*partitions)
	}
}
