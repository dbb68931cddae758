package rollout

import (
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestEveryWorkerGetsItsOwnJournalInEveryZone(t *testing.T) {
	racks := map[int32]string{1: "a", 2: "a", 3: "b", 4: "b", 5: "c"}
	running := slices.Sorted(maps.Keys(racks))
	for seed := range uint64(200) {
		rnd := rand.New(rand.NewPCG(seed, 0))
		p := replicated(3)
		workers := 1 + rnd.IntN(6)
		p.Concerns = []*rkcyv1.ConcernConfig{{Name: "player", Partitions: int32(workers)}}
		topic := topology.NewNames(p).JournalTopic()
		var journal []kafka.Placement
		for range workers + rnd.IntN(4) { // an earlier version may have needed more
			rnd.Shuffle(len(running), func(i, j int) { running[i], running[j] = running[j], running[i] })
			journal = append(journal, kafka.Placement{Replicas: slices.Clone(running[:3])})
		}
		missing := func() [][]int32 {
			return missingJournals(p, kafka.Layout{Running: running, Topics: map[string][]kafka.Placement{topic: journal}}, racks)
		}
		before := topology.ZoneJournals(p, journal, racks, "a")
		added := missing()
		if len(added) > 3*workers {
			t.Fatalf("seed %d: %d partitions were added for %d workers", seed, len(added), workers)
		}
		for _, replicas := range added {
			zones := []string{racks[replicas[0]], racks[replicas[1]], racks[replicas[2]]}
			slices.Sort(zones)
			if !slices.Equal(zones, []string{"a", "b", "c"}) {
				t.Fatalf("seed %d: a new partition is in the zones %s", seed, zones)
			}
			journal = append(journal, kafka.Placement{Replicas: replicas})
		}
		used := map[int32]bool{}
		for _, zone := range []string{"a", "b", "c"} {
			for n, partition := range topology.ZoneJournals(p, journal, racks, zone) {
				used[partition] = true
				if was, had := before[n]; racks[journal[partition].Replicas[0]] != zone || zone == "a" && had && was != partition {
					t.Fatalf("seed %d: worker %d of zone %s gets partition %d of %v", seed, n, zone, partition, journal)
				}
			}
		}
		if len(used) != 3*workers || len(missing()) > 0 {
			t.Fatalf("seed %d: %d workers in 3 zones use %d partitions, and %v are missing", seed, workers, len(used), missing())
		}
	}
}

func TestBrokersWithoutRacksGetNoMoreJournals(t *testing.T) {
	p := replicated(3)
	if added := missingJournals(p, layoutOf(p, []int32{1, 2, 3}, kafka.Placement{Replicas: []int32{1, 2, 3}}), nil); len(added) > 0 {
		t.Errorf("got %v", added)
	}
}
