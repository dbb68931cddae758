package rollout

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// planZoneJournals adds an action if some zone leads too few partitions of an existing journal topic. The platform works
// without them, so it adds none if the brokers would refuse, as some hosted services do.
func (u *Update) planZoneJournals(ctx context.Context, admin *kafka.Admin, layout kafka.Layout) {
	if len(u.Repartitions()) > 0 { // the repartitioning adds them when it is done
		return
	}
	growth, err := zoneGrowth(ctx, admin, u.Wanted, layout)
	if err == nil && len(growth.Replicas) > 0 && admin.ValidateGrowth(ctx, growth) == nil {
		topic := kafka.TopicSpec{Name: growth.Topic, Partitions: growth.Count, Replication: int(u.Wanted.GetReplicationFactor())}
		u.Actions = append(u.Actions, Action{Kind: ActionAddZoneJournals, Topic: topic})
	}
}

// AddZoneJournals adds partitions to the journal topic, until every worker can find one that is led in its own zone. A
// zone is a value of the brokers' broker.rack.
func AddZoneJournals(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig) error {
	layout, err := admin.Layout(ctx)
	if err != nil {
		return err
	}
	growth, err := zoneGrowth(ctx, admin, p, layout)
	if err == nil && len(growth.Replicas) > 0 {
		err = admin.Grow(ctx, growth)
	}
	if err != nil {
		return fmt.Errorf("the journal has no partition in some zones, so commits from there take longer: %w", err)
	}
	return nil
}

// zoneGrowth returns the partitions that AddZoneJournals would add now.
func zoneGrowth(ctx context.Context, admin *kafka.Admin, p *rkcyv1.PlatformConfig, layout kafka.Layout) (kafka.Growth, error) {
	topic := topology.NewNames(p).JournalTopic()
	replicas, _ := layout.Replicas(topic)
	// Kafka gives new partitions as many replicas as the old ones have. It does not tell the zone of a broker that is down.
	if replicas < 2 || replicas < int(p.GetReplicationFactor()) || len(layout.Down()) > 0 {
		return kafka.Growth{}, nil
	}
	racks, err := admin.Racks(ctx)
	if err != nil {
		return kafka.Growth{}, err
	}
	added := missingJournals(p, layout, racks)
	return kafka.Growth{Topic: topic, Count: len(layout.Topics[topic]) + len(added), Replicas: added}, nil
}

// missingJournals returns the replicas of the partitions to append to the journal topic.
func missingJournals(p *rkcyv1.PlatformConfig, layout kafka.Layout, racks map[int32]string) (added [][]int32) {
	journal := layout.Topics[topology.NewNames(p).JournalTopic()]
	count := topology.JournalCount(p)
	zones := slices.Compact(slices.Sorted(maps.Values(racks)))
	lacking := map[int32][]string{} // the zones that each result of Router.Journal has no partition in
	for _, zone := range zones {
		chosen := topology.ZoneJournals(p, journal, racks, zone)
		for n := range count {
			if _, found := chosen[n]; !found {
				lacking[n] = append(lacking[n], zone)
			}
		}
	}
	placer := replicaPlacer{running: layout.Running, racks: racks, added: map[int32]int{}}
	for number := int32(len(journal)); len(lacking) > 0; number++ {
		var replicas []int32 // stays empty for a partition that only fills a gap in the numbers
		if n := number % count; len(lacking[n]) > 0 {
			replicas = []int32{placer.inZone(lacking[n][0])}
			lacking[n] = lacking[n][1:]
			maps.DeleteFunc(lacking, func(_ int32, zones []string) bool { return len(zones) == 0 })
		}
		added = append(added, placer.fill(replicas, len(journal[0].Replicas)))
	}
	return added
}
