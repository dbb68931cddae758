package node

import (
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/store"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

// gauges are the metrics of a node that are read when somebody asks.
type gauges struct {
	node   *Node
	router *topology.Router
	lags   lags
	// now is what the processor says, the same for all metrics of one answer.
	now processor.Status
}

// observe makes the node's metrics known to its meter provider until stop is
// called.
func (g *gauges) observe() (stop func() error, err error) {
	n := g.node
	if n.cfg.MeterProvider == nil {
		return func() error { return nil }, nil
	}
	i := telemetry.New(n.cfg.MeterProvider)
	i.Observe("rkcy.platform.version", func(s telemetry.Sample) {
		n.mu.Lock()
		defer n.mu.Unlock()
		s(float64(n.version))
	})
	i.Observe("rkcy.platform.partitions", func(s telemetry.Sample) {
		for _, c := range g.router.Config().GetConcerns() {
			s(float64(c.GetPartitions()), concernLabel(c.GetName()))
		}
	})
	g.observeStalls(i)
	if n.cfg.Roles.Edge {
		g.observeEdge(i)
	}
	if n.cfg.Roles.Processor {
		g.observeProcessor(i)
		g.lags.observe(i)
	}
	if n.cfg.Roles.Storage {
		g.observeStorage(i)
	}
	return i.Start(func() { g.now, _ = n.ProcessorStatus() })
}

func concernLabel(name string) attribute.KeyValue {
	return attribute.String(telemetry.LabelConcern, name)
}

func (g *gauges) observeEdge(i *telemetry.Instruments) {
	n := g.node
	g.observeCluster(i)
	schedules := func(name string, value func(*registry.State, *platformv1.Schedule) float64) {
		i.Observe(name, func(s telemetry.Sample) {
			state := n.presence.state.Load()
			if state == nil {
				return
			}
			for _, c := range state.Current.GetConfig().GetSchedules() {
				s(value(state, c), attribute.String(telemetry.LabelSchedule, c.GetName()))
			}
		})
	}
	schedules("rkcy.schedule.failed", func(s *registry.State, c *platformv1.Schedule) float64 {
		if runs := s.Schedule(c.GetName()).GetRuns(); len(runs) > 0 && runs[len(runs)-1].GetError() != nil {
			return 1
		}
		return 0
	})
	schedules("rkcy.schedule.late", func(s *registry.State, c *platformv1.Schedule) float64 {
		return s.Late(c, n.cfg.Now()).Seconds()
	})
	i.Observe("rkcy.source.lag", func(s telemetry.Sample) {
		g.lags.mu.Lock()
		defer g.lags.mu.Unlock()
		for name, behind := range g.lags.sources {
			s(behind, attribute.String(telemetry.LabelSource, name))
		}
	})
	i.Observe("rkcy.edge.in_flight", func(s telemetry.Sample) { s(float64(n.server.Status().InFlight)) })
	i.Observe("rkcy.edge.shed", func(s telemetry.Sample) { s(float64(n.server.Status().Shed)) })
	i.Observe("rkcy.edge.limited", func(s telemetry.Sample) {
		for entry, count := range n.server.Status().Limited {
			s(float64(count), attribute.String(telemetry.LabelLimit, entry))
		}
	})
	i.Observe("rkcy.edge.websockets", func(s telemetry.Sample) { s(float64(n.server.Status().WebSockets)) })
	i.Observe("rkcy.edge.waiting", func(s telemetry.Sample) {
		waiting := 0
		if c := n.runner.client.Load(); c != nil {
			waiting = c.InFlight()
		}
		s(float64(waiting))
	})
}

func (g *gauges) observeProcessor(i *telemetry.Instruments) {
	stats := func(name string, value func(*processor.Stats) uint64) {
		i.Observe(name, func(s telemetry.Sample) { s(float64(value(&g.now.Stats))) })
	}
	stats("rkcy.visits", func(s *processor.Stats) uint64 { return s.Visits })
	stats("rkcy.visits.local", func(s *processor.Stats) uint64 { return s.LocalVisits })
	stats("rkcy.hops", func(s *processor.Stats) uint64 { return s.Hops })
	stats("rkcy.markers", func(s *processor.Stats) uint64 { return s.Markers })
	stats("rkcy.changes", func(s *processor.Stats) uint64 { return s.Changes })
	stats("rkcy.duplicates", func(s *processor.Stats) uint64 { return s.Duplicates })
	stats("rkcy.idempotency.lookups", func(s *processor.Stats) uint64 { return s.KeyLookups })
	stats("rkcy.repeats", func(s *processor.Stats) uint64 { return s.Repeats })
	stats("rkcy.lock.waits", func(s *processor.Stats) uint64 { return s.Parked })
	stats("rkcy.restarts", func(s *processor.Stats) uint64 { return s.Deaths })
	stats("rkcy.expired", func(s *processor.Stats) uint64 { return s.Expired })
	stats("rkcy.processor.shed", func(s *processor.Stats) uint64 { return s.Shed })
	stats("rkcy.sagas.undone", func(s *processor.Stats) uint64 { return s.Undone })
	stats("rkcy.dead_letters", func(s *processor.Stats) uint64 { return s.Quarantined })
	stats("rkcy.handler.panics", func(s *processor.Stats) uint64 { return s.Panics })
	stats("rkcy.cache.hits", func(s *processor.Stats) uint64 { return s.CacheHits })
	stats("rkcy.cache.misses", func(s *processor.Stats) uint64 { return s.CacheMisses })
	stats("rkcy.cache.loads", func(s *processor.Stats) uint64 { return s.Loaded })
	stats("rkcy.cache.evictions", func(s *processor.Stats) uint64 { return s.Evicted })

	status := func(name string, value func(*processor.Status) float64) {
		i.Observe(name, func(s telemetry.Sample) { s(value(&g.now)) })
	}
	status("rkcy.commit.records", func(s *processor.Status) float64 { return float64(s.Records) })
	status("rkcy.commits.lost", func(s *processor.Status) float64 { return float64(s.Lost) })
	status("rkcy.locks", func(s *processor.Status) float64 { return float64(s.Waiting.Holds) })
	status("rkcy.lock.waiters", func(s *processor.Status) float64 { return float64(s.Waiting.Parked) })
	status("rkcy.lock.waiters.bytes", func(s *processor.Status) float64 { return float64(s.Waiting.ParkedBytes) })
	status("rkcy.sagas.stuck", func(s *processor.Status) float64 { return float64(s.Waiting.Stuck) })
	status("rkcy.calls", func(s *processor.Status) float64 { return float64(s.Waiting.Calling) })
	status("rkcy.transactions.open.age", func(s *processor.Status) float64 {
		return age(time.UnixMilli(s.Waiting.OldestMs), s.Waiting.OldestMs > 0)
	})
	status("rkcy.handler.blocked", func(s *processor.Status) float64 { return float64(s.Blocked) })
	status("rkcy.cache.size", func(s *processor.Status) float64 { return float64(s.CacheBytes) })
	status("rkcy.cache.unflushed", func(s *processor.Status) float64 { return float64(s.PinnedBytes) })
	status("rkcy.cache.instances", func(s *processor.Status) float64 { return float64(s.Instances) })
	status("rkcy.partitions.restoring", func(s *processor.Status) float64 { return float64(s.Restoring) })

	i.Observe("rkcy.config.version", func(s telemetry.Sample) { s(float64(g.node.ConfigVersion())) })
	i.Observe("rkcy.transactions", func(s telemetry.Sample) {
		for code, count := range g.now.Stats.Ended {
			s(float64(count), attribute.String(telemetry.LabelCode, codeLabel(errcode.Code(code)))) //nolint:gosec // few
		}
	})
	i.Observe("rkcy.partitions.owned", func(s telemetry.Sample) {
		owned := map[string][]int32{}
		if p := g.node.processors.get(); p != nil {
			owned = p.Owned()
		}
		for _, c := range g.node.cfg.usedConcerns() {
			s(float64(len(owned[c.Definition.Name])), concernLabel(c.Definition.Name))
		}
	})
}

// codeLabel returns a code as metrics have it.
func codeLabel(c errcode.Code) string {
	if c == 0 {
		return strings.ToUpper(codes.OK.String())
	}
	return errcode.Name(c)
}

func age(since time.Time, any bool) float64 {
	if !any {
		return 0
	}
	return max(time.Since(since), 0).Seconds()
}

func (g *gauges) observeStorage(i *telemetry.Instruments) {
	each := func(name string, value func(WriterStatus) float64) {
		i.Observe(name, func(s telemetry.Sample) {
			for _, w := range g.node.StorageStatus() {
				s(value(w), concernLabel(w.Concern), attribute.String(telemetry.LabelTarget, w.Target))
			}
		})
	}
	each("rkcy.storage.batches", func(w WriterStatus) float64 { return float64(w.Batches) })
	each("rkcy.storage.changes", func(w WriterStatus) float64 { return float64(w.Changes) })
	each("rkcy.storage.lag", func(w WriterStatus) float64 { return age(w.Oldest, !w.Oldest.IsZero()) })
	each("rkcy.storage.lag.offsets", func(w WriterStatus) float64 { return g.lags.storage(w.Concern, w.Target) })
	each("rkcy.storage.failing", func(w WriterStatus) float64 {
		if w.Failing != "" {
			return 1
		}
		return 0
	})
}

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
		i.Observe(name, func(s telemetry.Sample) { s(value(n.results.Stats())) })
	}
	kept("rkcy.edge.store.bytes", func(s store.Stats) float64 { return float64(s.Bytes) })
	kept("rkcy.edge.store.hits", func(s store.Stats) float64 { return float64(s.Hits) })
	kept("rkcy.edge.store.misses", func(s store.Stats) float64 { return float64(s.Misses) })
	kept("rkcy.edge.store.dropped", func(s store.Stats) float64 { return float64(s.Dropped) })
	kept("rkcy.edge.store.errors", func(s store.Stats) float64 { return float64(s.Faults) })
}
