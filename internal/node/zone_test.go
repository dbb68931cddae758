package node

import (
	"log/slog"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestJournalOfZoneDoesNotFlap(t *testing.T) {
	config := &rkcyv1.PlatformConfig{Name: "rpg", Environment: "dev", Concerns: []*rkcyv1.ConcernConfig{{Name: "player", Partitions: 1}}}
	z := &zoneJournals{zone: "b", router: topology.NewRouter(config), logger: slog.New(slog.DiscardHandler), racks: map[int32]string{}}
	racks := map[int32]string{1: "a", 2: "b"}
	old := []kafka.Placement{{Leader: 1, Replicas: []int32{1, 2}}}
	grown := []kafka.Placement{old[0], {Leader: 2, Replicas: []int32{2, 1}}}
	twice := []kafka.Placement{old[0], grown[1], {Leader: 3, Replicas: []int32{3, 1}}}
	for _, step := range []struct {
		what    string
		journal []kafka.Placement
		racks   map[int32]string
		want    int32
	}{
		{"the zone leads no partition", old, racks, 0},
		{"it has got one", grown, racks, 1},
		{"a broker has stale metadata", old, racks, 1},
		{"the zone's broker is down", []kafka.Placement{old[0], {Leader: 1, Replicas: []int32{2, 1}}}, map[int32]string{1: "a"}, 1},
		{"it stands in for the other", []kafka.Placement{{Leader: 2, Replicas: []int32{1, 2}}, grown[1]}, map[int32]string{2: "b"}, 1},
		{"it is down, and the zone has a second broker", twice, map[int32]string{1: "a", 3: "b"}, 1},
		{"its partition was reassigned to another zone", []kafka.Placement{old[0], old[0], twice[2]}, racks, 2},
	} {
		z.choose(step.journal, step.racks)
		if got := z.journal("player", 0).Partition; got != step.want {
			t.Errorf("%s: got partition %d, want %d", step.what, got, step.want)
		}
	}
}
