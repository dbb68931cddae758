package node

import (
	"context"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// stallInterval is how often a node collects the stalls of its parts.
	stallInterval = time.Second
	// readerGrace is how long a storage worker or change handler must fail before it is reported.
	readerGrace = 10 * time.Second
)

// stallMonitor collects the stalls of a node's parts, and publishes them in the node's member
// record and in a metric. It runs on its own goroutine, so it works while those parts are blocked.
type stallMonitor struct {
	node *Node
	// failingSince holds when each current condition of a storage worker or change handler was
	// first seen. It belongs to the goroutine of run.
	failingSince map[readerCondition]time.Time
	// unmoved is the latest result of the progress watch.
	unmoved atomic.Pointer[[]*rkcyv1.Stall]
	// current is the latest result of collect.
	current atomic.Pointer[[]*rkcyv1.Stall]
}

type readerCondition struct{ concern, target, reason string }

// run publishes stalls until ctx ends.
func (m *stallMonitor) run(ctx context.Context) error {
	tick := time.NewTicker(stallInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		stalls := m.collect(time.Now())
		m.current.Store(&stalls)
		m.node.presence.member.SetStalls(stalls)
	}
}

func (m *stallMonitor) collect(now time.Time) []*rkcyv1.Stall {
	stalls := append(m.processorStalls(), m.readerStalls(m.node.StorageStatus(), now)...)
	for _, s := range stalls {
		s.Cause = strings.ToValidUTF8(pg.Redact(s.GetCause()), "\uFFFD")
	}
	if unmoved := m.unmoved.Load(); unmoved != nil {
		stalls = append(stalls, *unmoved...)
	}
	return stalls
}

// processorStalls returns the stalls of the processor. Partitions with the same cause share one.
func (m *stallMonitor) processorStalls() (out []*rkcyv1.Stall) {
	status, _ := m.node.ProcessorStatus()
	for _, s := range status.Stalls {
		i := slices.IndexFunc(out, func(o *rkcyv1.Stall) bool {
			return o.GetConcern() == s.Concern && o.GetReason() == s.Reason && o.GetCause() == s.Cause
		})
		if i < 0 {
			i = len(out)
			out = append(out, &rkcyv1.Stall{Concern: s.Concern, Reason: s.Reason, Cause: s.Cause, Remedy: s.Remedy, SinceMs: s.Since.UnixMilli()})
		}
		out[i].Partitions = append(out[i].Partitions, s.Partition)
	}
	return out
}

// readerStalls returns the conditions of storage workers and change handlers that have lasted for readerGrace.
func (m *stallMonitor) readerStalls(readers []WriterStatus, now time.Time) (out []*rkcyv1.Stall) {
	failing := map[readerCondition]time.Time{}
	for _, w := range readers {
		add := func(reason, cause, remedy string) {
			key := readerCondition{w.Concern, w.Target, reason}
			since, known := m.failingSince[key]
			if !known {
				since = now
			}
			if failing[key] = since; now.Sub(since) >= readerGrace {
				out = append(out, &rkcyv1.Stall{Concern: w.Concern, Target: w.Target, Reason: reason, Cause: cause, Remedy: remedy, SinceMs: since.UnixMilli()})
			}
		}
		if m.node.presence.targetPaused(w.Target) {
			continue
		}
		if w.Unavailable { // the error may contain the address, which callers of the API must not see
			add("database_unavailable", "the storage worker cannot write to its database", "start the database, or fix the error in the log of that process")
		}
		if w.Stopped != "" {
			add("reader_stopped", w.Stopped, "fix the error if there is one; for a missing or damaged change, follow the runbook partition-stalled")
		}
	}
	m.failingSince = failing
	return out
}

// observeStalls registers the metric of stalls.
func (g *gauges) observeStalls(i *telemetry.Instruments) {
	i.Observe("rkcy.stalls", func(sample telemetry.Sample) {
		type labels struct{ concern, reason string }
		counts := map[labels]int{}
		for _, c := range g.router.Config().GetConcerns() {
			counts[labels{c.GetName(), registry.StallNoProgress}] = 0 // a healthy process has the metric, too
		}
		if stalls := g.node.stalls.current.Load(); stalls != nil {
			for _, s := range *stalls {
				counts[labels{s.GetConcern(), s.GetReason()}] += max(len(s.GetPartitions()), 1)
			}
		}
		for l, n := range counts {
			sample(float64(n), concernLabel(l.concern), attribute.String(telemetry.LabelReason, l.reason))
		}
	})
}
