package processor

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

func TestLoadReportCoversOnlyItsWindow(t *testing.T) {
	var meter loadMeter
	var visited sketch.HotKeys
	var load *adminv1.WorkerLoad
	now := loadSample{at: time.Unix(1, 0)}
	run := func(seconds int, commits uint64) {
		for range seconds {
			now.at = now.at.Add(time.Second)
			now.busy += time.Duration(commits) * time.Millisecond
			now.stats.Visits += commits
			now.stats.Traffic.Commits += commits
			now.stats.Traffic.Crossed += commits / 4
			for i := range commits { // keys that would exceed the limit for offset metadata
				visited.Add(sketch.Key{Space: "account", Name: strings.Repeat("é", 500+int(i%8))})
			}
			load = registry.DecodeLoad(registry.EncodeLoad(meter.measure(now, &visited)))
		}
	}
	run(30, 800)
	if load.GetBusy() != 0.8 || load.GetTransactionsPerSecond() != 800 || load.GetCrossing() != 0.25 ||
		len(load.GetHottest()) != maxHotInstances {
		t.Fatalf("under load: %v", load)
	}
	if got := load.GetHottest()[0].GetVisitsPerSecond(); got < 95 || got > 105 {
		t.Errorf("the hottest instance has %v visits per second, want 100", got)
	}
	if n := len(registry.EncodeLoad(load)); n > 4096 {
		t.Errorf("the report has %d bytes", n)
	}
	run(10, 0)
	if load == nil || load.GetBusy() != 0 || load.GetTransactionsPerSecond() != 0 || len(load.GetHottest()) > 0 {
		t.Errorf("after an idle window: %v", load)
	}
}
