package portal

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

const (
	// kept is the period that the charts show.
	kept = 10 * time.Minute
	// trafficInterval equals the interval at which edges gossip their counters.
	trafficInterval = 5 * time.Second
	// lagInterval is longer, because measuring the lag takes requests to the brokers and the databases.
	lagInterval = 15 * time.Second
)

// Sampler keeps the last ten minutes of the overview's charts in memory, so that a page that is opened during an
// incident shows how it began. It is safe for concurrent use.
type Sampler struct {
	traffic series[[]*adminv1.EdgeTraffic]
	lags    series[map[string]int64]
}

// SampleTraffic reads the counters of the edges periodically, until ctx is done.
func (s *Sampler) SampleTraffic(ctx context.Context, cluster adminv1.ClusterServiceServer) {
	s.traffic.run(ctx, trafficInterval, func(ctx context.Context) []*adminv1.EdgeTraffic {
		callers, _ := cluster.ListCallers(ctx, &adminv1.ListCallersRequest{}) // a failure leaves a gap in the charts
		return callers.GetEdges()
	})
}

// SampleLags measures the lag of each storage target periodically, until ctx is done.
func (s *Sampler) SampleLags(ctx context.Context, measure func(context.Context) (map[string]time.Duration, error)) {
	s.lags.run(ctx, lagInterval, func(ctx context.Context) map[string]int64 {
		lags, _ := measure(ctx) // a failure leaves a gap in the chart
		out := map[string]int64{}
		for target, lag := range lags {
			out[target] = quantity.CeilMs(lag)
		}
		return out
	})
}

// Samples returns the samples. They have ages instead of times, because a browser's clock may be wrong.
func (s *Sampler) Samples() *adminv1.Samples {
	out := &adminv1.Samples{}
	for _, p := range s.traffic.all() {
		out.Traffic = append(out.Traffic, &adminv1.TrafficSample{AgeMs: quantity.CeilMs(time.Since(p.at)), Edges: p.value})
	}
	for _, p := range s.lags.all() {
		out.Lags = append(out.Lags, &adminv1.LagSample{AgeMs: quantity.CeilMs(time.Since(p.at)), LagMs: p.value})
	}
	return out
}

// series holds the recent values of one measurement, oldest first. The values are never modified.
type series[T any] struct {
	mu     sync.Mutex
	points []point[T]
}

type point[T any] struct {
	at    time.Time
	value T
}

// run adds a value after each interval, which also limits the time for measuring it.
func (s *series[T]) run(ctx context.Context, interval time.Duration, measure func(context.Context) T) {
	for {
		limited, cancel := context.WithTimeout(ctx, interval)
		s.add(measure(limited))
		cancel()
		if supervise.Sleep(ctx, interval) != nil {
			return
		}
	}
}

func (s *series[T]) add(value T) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.points = slices.DeleteFunc(s.points, func(p point[T]) bool { return time.Since(p.at) > kept })
	s.points = append(s.points, point[T]{time.Now(), value})
}

func (s *series[T]) all() []point[T] {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.points)
}
