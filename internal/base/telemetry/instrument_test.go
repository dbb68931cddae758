package telemetry_test

import (
	"runtime"
	"sync"
	"sync/atomic"
	"testing"

	"go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
)

// Concurrent collections must not see each other's snapshots.
func TestConcurrentCollectionsAreSerialized(t *testing.T) {
	readers := []*metric.ManualReader{metric.NewManualReader(), metric.NewManualReader()}
	i := telemetry.New(metric.NewMeterProvider(metric.WithReader(readers[0]), metric.WithReader(readers[1])))
	var asked atomic.Int64
	now := int64(0) // the snapshot of one collection
	i.Observe("rkcy.edge.in_flight", func(s telemetry.Sample) {
		before := now
		runtime.Gosched()
		if now != before {
			t.Error("the snapshot changed during a collection")
		}
		s(float64(now))
	})
	stop, err := i.Start(func() { now = asked.Add(1) })
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stop() }()
	var reading sync.WaitGroup
	for _, r := range readers {
		reading.Go(func() {
			for range 1000 {
				if err := r.Collect(t.Context(), &metricdata.ResourceMetrics{}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	reading.Wait()
}
