package cluster

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// By default, a standby that has seen no change takes over without a cache miss.
func TestStandbyPreloadsFromPostgres(t *testing.T) {
	t.Parallel()
	const characters = 8
	w := rpgtest.NewPlatform(t)
	nodetest.Publish(t, w.Kafka, w.Config)
	edge, _ := w.Start(t, node.Roles{Edge: true, Storage: true})
	_, stop := w.Start(t, node.Roles{Processor: true})
	b := rpgtest.NewLoad(t, rpgtest.Client(t, edge), characters)
	b.Check(t, w.Config.GetStorage().GetTargets()[0].GetDsn())
	standby, _ := w.Start(t, node.Roles{Processor: true})
	testkit.Until(t, "the standby has all characters", func() bool {
		s, _ := standby.ProcessorStatus()
		return s.Standby.Instances >= characters && s.Standby.UnflushedBytes == 0 && s.Preloading == 0
	})
	stop()
	for i := range characters {
		rpgtest.Gold(t, b.Client, b.ID(i))
	}
	if s, _ := standby.ProcessorStatus(); s.Stats.Cache.Misses != 0 || s.Standby.Discarded != 0 {
		t.Errorf("%d cache misses and %d discarded copies, want none", s.Stats.Cache.Misses, s.Standby.Discarded)
	}
}
