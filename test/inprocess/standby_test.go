package inprocess

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// By default, a standby that has seen no change takes over without a cache miss.
func TestStandbyPreloadsFromPostgres(t *testing.T) {
	t.Parallel()
	const characters = 8
	w := newWorld(t)
	publish(t, w.stream, w.cfg)
	edge, _ := w.start(t, node.Roles{Edge: true, Storage: true})
	_, stop := w.start(t, node.Roles{Processor: true})
	b := newBank(t, client(t, edge), characters)
	b.check(t, w.cfg.GetStorage().GetTargets()[0].GetDsn())
	standby, _ := w.start(t, node.Roles{Processor: true})
	testkit.Until(t, "the standby has all characters", func() bool {
		s, _ := standby.ProcessorStatus()
		return s.Standby.Instances >= characters && s.Standby.UnflushedBytes == 0 && s.Preloading == 0
	})
	stop()
	for i := range characters {
		gold(t, b.client, b.id(i))
	}
	if s, _ := standby.ProcessorStatus(); s.Stats.Cache.Misses != 0 || s.Standby.Discarded != 0 {
		t.Errorf("%d cache misses and %d discarded copies, want none", s.Stats.Cache.Misses, s.Standby.Discarded)
	}
}
