package node

import (
	"context"
	"log/slog"
	"maps"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

const (
	// zoneInterval is the time after which a processor notices new partitions of the journal topic.
	zoneInterval = 30 * time.Second
	// zoneTimeout limits one lookup, and so the delay of a processor's start.
	zoneTimeout = 2 * time.Second
)

// zoneJournals finds the partitions of the journal topic that are led in the zone of this process. Only the speed of
// commits depends on its answers, which may therefore be missing or outdated.
type zoneJournals struct {
	zone   string
	router *topology.Router
	admin  *kafka.Admin
	logger *slog.Logger

	// chosen is the last result of topology.ZoneJournals. Any goroutine may load it.
	chosen atomic.Pointer[map[int32]int32]
	// racks has every broker that was ever seen, because Kafka omits one while it is down. A worker would otherwise
	// move to the partition of another broker in its zone, and back.
	racks map[int32]string
}

// followZone returns processor.Config.Journal. Its results follow the brokers until stop is called.
func (c Config) followZone(
	ctx context.Context, router *topology.Router,
) (journal func(string, int32) logrecord.TopicPartition, stop func(), err error) {
	if c.Zone == "" {
		return router.Journal, func() {}, nil
	}
	admin, err := kafka.SharedAdmin(c.log())
	if err != nil {
		return nil, nil, err
	}
	z := &zoneJournals{zone: c.Zone, router: router, admin: admin, logger: c.Logger, racks: map[int32]string{}}
	z.refresh(ctx) // so that the workers start with the right journal
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		for supervise.Sleep(ctx, zoneInterval) == nil {
			z.refresh(ctx)
		}
	}()
	return z.journal, func() {
		cancel()
		<-done
		admin.Close()
	}, nil
}

func (z *zoneJournals) journal(concern string, partition int32) logrecord.TopicPartition {
	tp := z.router.Journal(concern, partition)
	if chosen := z.chosen.Load(); chosen != nil {
		if local, found := (*chosen)[tp.Partition]; found {
			tp.Partition = local
		}
	}
	return tp
}

// refresh asks the brokers. If they do not answer, the last choice stays; other components report the outage.
func (z *zoneJournals) refresh(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, zoneTimeout)
	defer cancel()
	racks, err := z.admin.Racks(ctx)
	if err != nil {
		return
	}
	layout, err := z.admin.Layout(ctx)
	if err == nil {
		z.choose(layout.Topics[z.router.Names().JournalTopic()], racks)
	}
}

func (z *zoneJournals) choose(journal []kafka.Placement, racks map[int32]string) {
	maps.Copy(z.racks, racks)
	config := z.router.Config()
	chosen := topology.ZoneJournals(config, journal, z.racks, z.zone)
	last := z.chosen.Load()
	if last != nil {
		// A broker with stale metadata may omit new partitions. A worker moves only towards its zone, never back.
		for n, partition := range *last {
			if _, found := chosen[n]; !found {
				chosen[n] = partition
			}
		}
	}
	z.chosen.Store(&chosen)
	if last == nil && len(chosen) < int(topology.JournalCount(config)) {
		z.logger.Warn("no partition of the journal is led in this zone, so commits take longer; "+
			`--zone must equal the broker.rack of a broker, and "platform update" then adds the partitions`,
			"zone", z.zone, "racks", z.racks)
	}
}
