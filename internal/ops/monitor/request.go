package monitor

import (
	"cmp"
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// A series of failures is reported once it has lasted for failureGrace and has failureSamples samples. It ends
	// when nothing has failed for failureGap.
	failureGrace   = 10 * time.Second
	failureSamples = 3
	failureGap     = 15 * time.Second
	// probeInterval is the minimum interval between probes, and the timeout of each.
	probeInterval = 5 * time.Second
	// suspicionLife is how long a failing probe is repeated after the last failed request. Clients that all wait for
	// their deadlines cause no errors in between.
	suspicionLife = time.Minute
)

// Diagnosis says why requests fail. It contains no addresses. The zero value means that nothing is wrong.
type Diagnosis struct{ Cause, Remedy string }

// requestWatch decides whether the requests of an edge are failing because of the platform.
//
// Some errors prove that. Others, above all timeouts, are only a suspicion, because a client can provoke them. They
// count if a probe fails too: a set of requests whose content and deadline no client controls.
type requestWatch struct {
	probe func(context.Context) Diagnosis
	// seen is the previous sample.
	seen dispatch.Status
	// suspected is when a request last failed, probed is when the latest probe began, and found is its result.
	suspected, probed time.Time
	found             Diagnosis
	// The current series of failures has this many samples, from first to last. latest describes the last one.
	samples     int
	first, last time.Time
	latest      Diagnosis
}

// WatchRequests samples the errors of the edge until ctx is done. WatchProblems publishes the problem that it finds.
func (m *Monitor) WatchRequests(ctx context.Context) error {
	w := requestWatch{probe: m.cfg.Probe}
	tick := time.NewTicker(problemInterval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
		problems := w.sample(ctx, m.cfg.Edge(), time.Now())
		m.failingRequests.Store(&problems)
	}
}

// sample takes the current counters of the edge, and returns a problem while its requests are failing.
func (w *requestWatch) sample(ctx context.Context, s dispatch.Status, now time.Time) []*rkcyv1.Problem {
	var failure Diagnosis
	switch {
	case s.Failed > w.seen.Failed:
		failure = Diagnosis{s.LastFailure, "fix the other problems, if there are any, or follow the runbook requests-failing"}
	case s.Shed > w.seen.Shed:
		failure = Diagnosis{"the edge has reached edge.max_in_flight", "follow the runbook edge-shedding"}
	}
	if failure.Cause != "" || s.Unclear > w.seen.Unclear {
		w.suspected = now
	}
	w.seen = s

	stillFailing := w.found.Cause != "" && now.Sub(w.suspected) < suspicionLife
	wanted := w.suspected.After(w.probed) || stillFailing
	if wanted && now.Sub(w.probed) >= probeInterval {
		limited, cancel := context.WithTimeout(ctx, probeInterval)
		w.probed, w.found = now, w.probe(limited)
		cancel()
		failure = cmp.Or(failure, w.found)
	}

	if now.Sub(w.last) >= failureGap {
		w.samples, w.first = 0, now
	}
	if failure.Cause != "" {
		w.samples, w.last, w.latest = w.samples+1, now, cmp.Or(w.found, failure) // the probe is closer to the cause
	}
	if w.samples < failureSamples || w.last.Sub(w.first) < failureGrace {
		return nil
	}
	p := health.RequestsFailing.New("requests are failing: "+w.latest.Cause, w.latest.Remedy)
	p.SinceMs = quantity.FloorUnixMs(w.first)
	return []*rkcyv1.Problem{p}
}
