package monitor

import (
	"strconv"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Observe registers the metrics of the platform and of the node's processor, storage workers, change handlers,
// and sources. Pass the returned function to i.Start: it takes the snapshot of the processor's status
// that one collection of metrics reads.
func (m *Monitor) Observe(i *telemetry.Instruments) (refresh func()) {
	i.Observe("rkcy.platform.partitions", func(s telemetry.Sample) {
		for _, c := range m.cfg.Router.Config().GetConcerns() {
			s(float64(c.GetPartitions()), concernLabel(c.GetName()))
		}
	})
	i.Observe("rkcy.problems", m.sampleProblems)
	m.observeReaders(i)
	if m.cfg.Flows {
		m.observeSources(i)
	}
	// All metrics of one collection use the same status.
	var status processor.Status
	if len(m.cfg.Concerns) > 0 {
		m.observeProcessor(i, &status)
	}
	return func() { status = m.cfg.processorStatus() }
}

func concernLabel(name string) attribute.KeyValue {
	return attribute.String(telemetry.LabelConcern, name)
}

func (m *Monitor) observeSources(i *telemetry.Instruments) {
	i.Observe("rkcy.source.lag", func(s telemetry.Sample) {
		for name, lag := range latest(&m.lags.sources) {
			s(float64(lag), attribute.String(telemetry.LabelSource, name))
		}
	})
}

func (m *Monitor) observeProcessor(i *telemetry.Instruments, current *processor.Status) {
	stats := func(name string, value func(*engine.Stats) uint64) {
		i.Observe(name, func(s telemetry.Sample) { s(float64(value(&current.Stats))) })
	}
	stats("rkcy.visits", func(s *engine.Stats) uint64 { return s.Visits })
	stats("rkcy.visits.local", func(s *engine.Stats) uint64 { return s.LocalVisits })
	stats("rkcy.function.replays", func(s *engine.Stats) uint64 { return s.Replays })
	stats("rkcy.function.mismatches", func(s *engine.Stats) uint64 { return s.Mismatches })
	stats("rkcy.transactions.crossed", func(s *engine.Stats) uint64 { return s.Traffic.Crossed })
	stats("rkcy.hops", func(s *engine.Stats) uint64 { return s.Hops })
	stats("rkcy.messages.relayed", func(s *engine.Stats) uint64 { return s.Relayed })
	stats("rkcy.markers", func(s *engine.Stats) uint64 { return s.Markers })
	stats("rkcy.changes", func(s *engine.Stats) uint64 { return s.Changes })
	stats("rkcy.duplicates", func(s *engine.Stats) uint64 { return s.Duplicates })
	stats("rkcy.idempotency.lookups", func(s *engine.Stats) uint64 { return s.KeyLookups })
	stats("rkcy.repeats", func(s *engine.Stats) uint64 { return s.Repeats })
	stats("rkcy.lock.waits", func(s *engine.Stats) uint64 { return s.LockWaits })
	stats("rkcy.restarts", func(s *engine.Stats) uint64 { return s.Restarts })
	stats("rkcy.reruns", func(s *engine.Stats) uint64 { return s.Reruns })
	stats("rkcy.expired", func(s *engine.Stats) uint64 { return s.Expired })
	stats("rkcy.processor.shed", func(s *engine.Stats) uint64 { return s.Shed })
	stats("rkcy.sagas.undone", func(s *engine.Stats) uint64 { return s.Undone })
	stats("rkcy.dead_letters", func(s *engine.Stats) uint64 { return s.DeadLetters })
	stats("rkcy.handler.panics", func(s *engine.Stats) uint64 { return s.Panics })
	stats("rkcy.cache.hits", func(s *engine.Stats) uint64 { return s.Cache.Hits })
	stats("rkcy.cache.misses", func(s *engine.Stats) uint64 { return s.Cache.Misses })
	stats("rkcy.cache.loads", func(s *engine.Stats) uint64 { return s.Cache.Loads })
	stats("rkcy.cache.evictions", func(s *engine.Stats) uint64 { return s.Cache.Evictions })

	status := func(name string, value func(*processor.Status) float64) {
		i.Observe(name, func(s telemetry.Sample) { s(value(current)) })
	}
	status("rkcy.commit.records", func(s *processor.Status) float64 { return float64(s.Records) })
	status("rkcy.worker.busy", func(s *processor.Status) float64 { return s.Busy.Seconds() })
	status("rkcy.commits.lost", func(s *processor.Status) float64 { return float64(s.Lost) })
	status("rkcy.locks", func(s *processor.Status) float64 { return float64(s.Waiting.Locks) })
	status("rkcy.lock.waiters", func(s *processor.Status) float64 { return float64(s.Waiting.Waiters) })
	status("rkcy.lock.waiters.bytes", func(s *processor.Status) float64 { return float64(s.Waiting.WaiterBytes) })
	status("rkcy.sagas.stuck", func(s *processor.Status) float64 { return float64(s.Waiting.Stuck) })
	status("rkcy.calls", func(s *processor.Status) float64 { return float64(s.Waiting.Calls) })
	status("rkcy.transactions.open.age", func(s *processor.Status) float64 {
		return age(time.UnixMilli(s.Waiting.OldestMs), s.Waiting.OldestMs > 0)
	})
	status("rkcy.scheduled_calls", func(s *processor.Status) float64 { return float64(s.ScheduledCalls) })
	status("rkcy.scheduled_calls.loaded", func(s *processor.Status) float64 { return float64(s.Timers.Calls) })
	status("rkcy.scheduled_calls.size", func(s *processor.Status) float64 { return float64(s.Timers.CallBytes) })
	status("rkcy.scheduled_calls.delay", func(s *processor.Status) float64 {
		return age(time.UnixMilli(s.Timers.NextCallMs), s.Timers.NextCallMs > 0)
	})
	status("rkcy.timers.size", func(s *processor.Status) float64 { return float64(s.Timers.Bytes) })
	status("rkcy.handler.blocked", func(s *processor.Status) float64 { return float64(s.Blocked) })
	status("rkcy.cache.size", func(s *processor.Status) float64 { return float64(s.CacheBytes) })
	status("rkcy.cache.unflushed", func(s *processor.Status) float64 { return float64(s.PinnedBytes) })
	status("rkcy.cache.instances", func(s *processor.Status) float64 { return float64(s.Instances) })
	status("rkcy.standby.partitions", func(s *processor.Status) float64 { return float64(s.Standby.Partitions) })
	status("rkcy.standby.instances", func(s *processor.Status) float64 { return float64(s.Standby.Instances) })
	status("rkcy.standby.size", func(s *processor.Status) float64 { return float64(s.Standby.Bytes) })
	status("rkcy.standby.lag", func(s *processor.Status) float64 { return float64(s.Standby.Lag) })
	status("rkcy.standby.discarded", func(s *processor.Status) float64 { return float64(s.Standby.Discarded) })
	status("rkcy.partitions.preloading", func(s *processor.Status) float64 { return float64(s.Preloading) })
	status("rkcy.partitions.restoring", func(s *processor.Status) float64 { return float64(s.Restoring) })

	i.Observe("rkcy.transactions", func(s telemetry.Sample) {
		for code, count := range current.Stats.Ended {
			s(float64(count), attribute.String(telemetry.LabelCode, codeLabel(errcode.Code(code))))
		}
	})
	i.Observe("rkcy.transactions.started", func(s telemetry.Sample) {
		for path, count := range current.Stats.Paths {
			s(float64(count), attribute.String(telemetry.LabelPath, engine.Path(path).String()))
		}
	})
	i.Observe("rkcy.partitions.owned", func(s telemetry.Sample) {
		owned := m.cfg.ownedPartitions()
		for _, c := range m.cfg.Router.Config().GetConcerns() { // after a rollback, it also owns Concerns that it lacks
			s(float64(len(owned[c.GetName()])), concernLabel(c.GetName()))
		}
	})
	i.Observe("rkcy.partition.lag", func(s telemetry.Sample) {
		for k, lag := range latest(&m.lags.partitions) {
			s(float64(lag), concernLabel(k.concern), attribute.String(telemetry.LabelPartition, strconv.Itoa(int(k.partition))))
		}
	})
}

// codeLabel returns the label value of an error code.
func codeLabel(c errcode.Code) string {
	if c == 0 {
		return "OK"
	}
	return errcode.Name(c)
}

// age returns the seconds since a time, or 0 if the time is not set.
func age(since time.Time, set bool) float64 {
	if !set {
		return 0
	}
	return max(time.Since(since), 0).Seconds()
}

func (m *Monitor) observeReaders(i *telemetry.Instruments) {
	each := func(name string, value func(ReaderStatus) float64) {
		i.Observe(name, func(s telemetry.Sample) {
			for _, w := range m.cfg.Readers() {
				s(value(w), concernLabel(w.Concern), attribute.String(telemetry.LabelTarget, w.Target))
			}
		})
	}
	each("rkcy.storage.batches", func(w ReaderStatus) float64 { return float64(w.Batches) })
	each("rkcy.storage.changes", func(w ReaderStatus) float64 { return float64(w.Changes) })
	each("rkcy.storage.lag", func(w ReaderStatus) float64 { return age(w.Oldest, !w.Oldest.IsZero()) })
	each("rkcy.storage.lag.offsets", func(w ReaderStatus) float64 {
		return float64(latest(&m.lags.readers)[readerID{w.Concern, w.Target}])
	})
	each("rkcy.storage.write_spacing", func(w ReaderStatus) float64 { return w.WriteSpacing.Seconds() })
	each("rkcy.storage.failing", func(w ReaderStatus) float64 {
		if w.Failing != "" {
			return 1
		}
		return 0
	})
}
