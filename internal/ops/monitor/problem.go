package monitor

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// problemInterval is how often a node collects the problems of its components.
	problemInterval = time.Second
	// checkInterval is the pause between two checks of the whole platform, and checkTimeout limits each.
	checkInterval = 10 * time.Second
	checkTimeout  = 30 * time.Second
	// rejectionLife is how long a stall is reported after the brokers have rejected a record as too large. The
	// cause, a mismatch of size limits, remains after the affected request has expired, so the report must outlast
	// that request.
	rejectionLife = 5 * time.Minute
)

// WatchProblems collects and publishes the problems of this process until ctx is done.
func (m *Monitor) WatchProblems(ctx context.Context) error {
	for ctx.Err() == nil {
		problems := m.collect(time.Now())
		m.problems.Store(&problems)
		m.cfg.Publish(problems)
		_ = supervise.Sleep(ctx, problemInterval)
	}
	return nil
}

// WatchPlatform repeats the check of the status command until ctx is done, so that the alerts see what it would show.
func (m *Monitor) WatchPlatform(ctx context.Context) error {
	for supervise.Sleep(ctx, checkInterval) == nil {
		limited, cancel := context.WithTimeout(ctx, checkTimeout)
		problems, err := m.cfg.Check(limited, m.cfg.State())
		cancel()
		if err != nil && ctx.Err() == nil { // an empty list would end all alerts
			m.cfg.Logger.Warn("cannot check the platform", "error", err)
			problems = append(problems, health.CheckFailed.New(err.Error(), "check the brokers, and the ACLs of this process"))
		}
		m.checked.Store(&problems)
	}
	return nil
}

func (m *Monitor) collect(now time.Time) (out []*rkcyv1.Problem) {
	status := m.cfg.processorStatus()
	s := &m.symptoms
	s.begin(now)
	if !m.cfg.LostBrokers() { // otherwise these would be published only after the outage, when they no longer hold
		s.checkPeers(m.cfg.CutOffPeers())
		s.checkOwnView(latest(&m.checked))
	}
	if m.cfg.LostDatabase() {
		s.note(0, health.DatabaseUnreachable.New(
			"a process cannot read the primary database, and leaves its work to any other that can",
			"check the database, and the network and the credentials of that process"))
	}
	s.checkTasks(m.cfg.Tasks)
	for _, r := range m.cfg.Readers() {
		if !m.cfg.targetPaused(r.Target) {
			s.checkReader(r)
		}
	}
	s.checkFlowControl()
	if m.cfg.Edge != nil {
		s.checkEdge(m.cfg.Edge(), m.cfg.Callers)
		s.checkLiveQueries(m.cfg.QueryDelay())
		retries, deadLetters := m.cfg.Triggers()
		s.checkTriggers(retries)
		status.Stats.DeadLetters += deadLetters
	}
	s.checkProcessor(&status)
	for _, p := range slices.Concat(
		latest(&m.failingRequests), m.rejectionStalls(now), processorStalls(&status), m.cfg.OtherProblems(), s.found, latest(&m.unmoved),
	) {
		p = proto.CloneOf(p) // other goroutines read the previous result
		p.Cause = pgclient.Redact(p.GetCause())
		out = append(out, p)
	}
	health.Sort(out) // a member record holds only the first ones
	return out
}

// rejectionStalls returns a stall if the brokers have recently rejected a record because of its size.
func (m *Monitor) rejectionStalls(now time.Time) []*rkcyv1.Problem {
	r := m.cfg.Log.Rejections.Latest()
	if r == nil || now.Sub(r.Time) > rejectionLife {
		return nil
	}
	p := health.MessageTooLarge.New(
		fmt.Sprintf("the brokers rejected a record for %s as too large; kafka.max_message_bytes is %d",
			r.Topic, topology.MessageBytes(m.cfg.Router.Config())),
		"raise the limit of the brokers and topics; or stop all processes, set kafka.max_message_bytes to the brokers' limit, "+
			"and run \"platform update\" (see the runbook partition-stalled)")
	p.SinceMs = quantity.FloorUnixMs(r.Time)
	return []*rkcyv1.Problem{p}
}

// processorStalls returns the stalls of the processor. Partitions that are stalled for the same
// cause are combined into one stall.
func processorStalls(status *processor.Status) (out []*rkcyv1.Problem) {
	for _, s := range status.Stalls {
		p := s.Kind.New(s.Cause, s.Remedy)
		p.Concern, p.SinceMs = s.Concern, quantity.FloorUnixMs(s.Since)
		i := slices.IndexFunc(out, func(o *rkcyv1.Problem) bool {
			return o.GetConcern() == s.Concern && s.Kind.Is(o) && o.GetCause() == p.GetCause()
		})
		if i < 0 {
			i = len(out)
			out = append(out, p)
		}
		if s.Partition >= 0 {
			out[i].Partitions = append(out[i].Partitions, s.Partition)
		}
	}
	return out
}

// sampleProblems exports the problems. Those of this process are included directly, because it may be unable to
// publish them.
func (m *Monitor) sampleProblems(sample telemetry.Sample) {
	type labels struct{ concern, reason, severity string }
	values := map[labels]float64{{"", health.NoProgress.Name, health.NoProgress.Severity}: 0} // a healthy process has the metric too
	if m.cfg.LostBrokers() {
		values[labels{"", health.BrokersUnreachable.Name, health.BrokersUnreachable.Severity}] = 1
	}
	for _, p := range slices.Concat(latest(&m.problems), latest(&m.checked)) {
		values[labels{p.GetConcern(), p.GetReason(), p.GetSeverity()}] = 1
	}
	for l, value := range values {
		sample(value, concernLabel(l.concern),
			attribute.String(telemetry.LabelReason, l.reason), attribute.String(telemetry.LabelSeverity, l.severity))
	}
}
