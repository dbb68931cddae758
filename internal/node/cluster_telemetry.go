package node

import (
	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
)

// observeCluster tells of cluster and store, also where the edge has none.
func (g *gauges) observeCluster(i *telemetry.Instruments) {
	n := g.node
	i.Observe("rkcy.edge.nodes", func(s telemetry.Sample) {
		nodes := 0
		if n.gossip.cluster != nil {
			nodes = len(n.gossip.cluster.Nodes())
		}
		s(float64(nodes))
	})
	i.Observe("rkcy.edge.remote_reads", func(s telemetry.Sample) { s(float64(n.counts.remoteReads.Load())) })
	i.Observe("rkcy.edge.result_cache_hits", func(s telemetry.Sample) { s(float64(n.counts.resultCacheHits.Load())) })
	kept := func(name string, value func(store.Stats) float64) {
		i.Observe(name, func(s telemetry.Sample) { s(value(n.results.stats())) })
	}
	kept("rkcy.edge.store.bytes", func(s store.Stats) float64 { return float64(s.Bytes) })
	kept("rkcy.edge.store.hits", func(s store.Stats) float64 { return float64(s.Hits) })
	kept("rkcy.edge.store.misses", func(s store.Stats) float64 { return float64(s.Misses) })
	kept("rkcy.edge.store.dropped", func(s store.Stats) float64 { return float64(s.Dropped) })
	kept("rkcy.edge.store.faults", func(s store.Stats) float64 { return float64(s.Faults) })
}
