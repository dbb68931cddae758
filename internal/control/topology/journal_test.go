package topology_test

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestPartitionsThatCanBeOnDifferentWorkersHaveDifferentJournals(t *testing.T) {
	t.Parallel()
	for active, want := range map[int32]int32{1: 4, 2: 4, topology.AllProcessors: 7} {
		p := &rkcyv1.PlatformConfig{ActiveProcessors: active, Concerns: []*rkcyv1.ConcernConfig{
			{Name: "b", Partitions: 2}, {Name: "a", Partitions: 4}, {Name: "c", Partitions: 1},
		}}
		router, used := topology.NewRouter(p), map[int32]int32{}
		for _, c := range p.GetConcerns() {
			for i := range c.GetPartitions() {
				journal := router.Journal(c.GetName(), i).Partition
				if number, taken := used[journal]; journal >= want || taken && (number != i || active == topology.AllProcessors) {
					t.Errorf("active_processors %d: %s[%d] has journal %d; used: %v", active, c.GetName(), i, journal, used)
				}
				used[journal] = i
			}
		}
		if retired := router.Journal("c", 9).Partition; topology.JournalCount(p) != want || retired >= want {
			t.Errorf("active_processors %d: %d journals, and a retired partition has number %d; want %d",
				active, topology.JournalCount(p), retired, want)
		}
	}
}
