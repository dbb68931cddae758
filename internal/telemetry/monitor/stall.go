package monitor

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// stallInterval is how often a node collects the stalls of its components.
	stallInterval = time.Second
	// readerGrace is how long a storage worker or change handler must fail before it is reported.
	readerGrace = 10 * time.Second
	// rejectionLife is how long a stall is reported after the brokers have rejected a record as too large. The
	// cause, a mismatch of size limits, remains after the affected request has expired, so the report must outlast
	// that request.
	rejectionLife = 5 * time.Minute
)

type readerCondition struct{ concern, target, reason string }

// WatchStalls collects and publishes stalls until ctx is done.
func (m *Monitor) WatchStalls(ctx context.Context) error {
	tick := time.NewTicker(stallInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		stalls := m.collect(time.Now())
		m.stalls.Store(&stalls)
		m.cfg.Publish(stalls)
	}
}

func (m *Monitor) collect(now time.Time) []*rkcyv1.Stall {
	stalls := slices.Concat(m.rejectionStalls(now), m.processorStalls(), m.readerStalls(m.cfg.Readers(), now))
	for _, s := range stalls {
		s.Cause = strings.ToValidUTF8(pg.Redact(s.GetCause()), "\uFFFD")
	}
	return slices.Concat(latest(&m.failingRequests), stalls, m.cfg.EdgeStalls(), latest(&m.unmoved))
}

// rejectionStalls returns a stall if the brokers have recently rejected a record because of its size.
func (m *Monitor) rejectionStalls(now time.Time) []*rkcyv1.Stall {
	r := m.cfg.Log.Rejections.Latest()
	if r == nil || now.Sub(r.Time) > rejectionLife {
		return nil
	}
	return []*rkcyv1.Stall{{
		Reason: "message_too_large", SinceMs: r.Time.UnixMilli(),
		Cause: fmt.Sprintf("the brokers rejected a record for %s as too large; kafka.max_message_bytes is %d",
			r.Topic, topology.MessageBytes(m.cfg.Router.Config())),
		Remedy: "raise the limit of the brokers and topics; or stop all processes, set kafka.max_message_bytes to the brokers' limit, " +
			"and run \"platform update\" (see the runbook partition-stalled)",
	}}
}

// processorStalls returns the stalls of the processor. Partitions that are stalled for the same
// cause are combined into one stall.
func (m *Monitor) processorStalls() (out []*rkcyv1.Stall) {
	for _, s := range m.cfg.processorStatus().Stalls {
		i := slices.IndexFunc(out, func(o *rkcyv1.Stall) bool {
			return o.GetConcern() == s.Concern && o.GetReason() == s.Reason && o.GetCause() == s.Cause
		})
		if i < 0 {
			i = len(out)
			out = append(out, &rkcyv1.Stall{
				Concern: s.Concern, Reason: s.Reason, Cause: s.Cause, Remedy: s.Remedy, SinceMs: s.Since.UnixMilli(),
			})
		}
		if s.Partition >= 0 {
			out[i].Partitions = append(out[i].Partitions, s.Partition)
		}
	}
	return out
}

// readerStalls returns a stall for each problem of a storage worker or change handler that has
// lasted for readerGrace.
func (m *Monitor) readerStalls(readers []ReaderStatus, now time.Time) (out []*rkcyv1.Stall) {
	failing := map[readerCondition]time.Time{}
	for _, w := range readers {
		add := func(reason, cause, remedy string) {
			key := readerCondition{w.Concern, w.Target, reason}
			since, known := m.failingSince[key]
			if !known {
				since = now
			}
			failing[key] = since
			if now.Sub(since) >= readerGrace {
				out = append(out, &rkcyv1.Stall{
					Concern: w.Concern, Target: w.Target, Reason: reason, Cause: cause, Remedy: remedy,
					SinceMs: since.UnixMilli(),
				})
			}
		}
		if m.cfg.targetPaused(w.Target) {
			continue
		}
		const unwritable = "the storage worker cannot write to its database"
		if cause, remedy := pg.Diagnose(w.Outage); cause != "" {
			add("database_unavailable", unwritable+": "+cause, remedy)
		} else if w.Outage != nil { // the error may contain the database address, which API callers must not see
			add("database_unavailable", unwritable,
				"if the database is running and no table is locked, fix the error in the log of that process")
		}
		if w.Stopped != "" {
			add("reader_stopped", w.Stopped,
				"fix the error if there is one; for a missing or damaged change, follow the runbook partition-stalled")
		}
	}
	m.failingSince = failing
	return out
}

// observeStalls registers the metric of stalls.
func (m *Monitor) observeStalls(i *telemetry.Instruments) {
	i.Observe("rkcy.stalls", func(sample telemetry.Sample) {
		type labels struct{ concern, reason string }
		counts := map[labels]int{}
		for _, c := range m.cfg.Router.Config().GetConcerns() {
			counts[labels{c.GetName(), registry.StallNoProgress}] = 0 // export the metric even when nothing is stalled
		}
		for _, s := range latest(&m.stalls) {
			counts[labels{s.GetConcern(), s.GetReason()}] += max(len(s.GetPartitions()), 1)
		}
		for l, n := range counts {
			sample(float64(n), concernLabel(l.concern), attribute.String(telemetry.LabelReason, l.reason))
		}
	})
}
