package node

import (
	"context"
	"fmt"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/ops/monitor"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// monitorConfig returns the configuration of the monitor that observes the node's components.
func (n *Node) monitorConfig(router *topology.Router) monitor.Config {
	cfg := monitor.Config{
		Log: n.cfg.log(), Router: router, State: n.member.State, Processor: n.processors.current.Load, Readers: n.StorageStatus,
		Flows: n.cfg.Roles.Edge, OtherProblems: n.otherProblems, Publish: n.member.SetProblems, Logger: n.cfg.Logger,
		Check: n.newAdmin(router).Problems, Tasks: &n.failedTasks,
		LostBrokers: n.member.LostBrokers, CutOffPeers: n.cutOffPeers, LostDatabase: func() bool { return n.guard.Outage(databaseGrace) },
	}
	if n.cfg.Roles.Processor {
		cfg.Concerns = n.cfg.concernNames()
	}
	if n.cfg.Roles.Edge {
		cfg.Edge = n.edge.gateway.Status
		cfg.Callers = n.edge.gateway.Admission().Busiest
		cfg.QueryDelay = n.edge.push.QueryDelay
		cfg.Triggers = func() (uint64, uint64) { return n.edge.triggers.Load().Failures() }
		cfg.Probe = func(ctx context.Context) monitor.Diagnosis { return n.edge.diagnose(ctx, router) }
	}
	return cfg
}

// otherProblems returns the problems of certificates, of authentication, of mail, and of the edge's sources.
func (n *Node) otherProblems() (problems []*rkcyv1.Problem) {
	for _, c := range n.certificates {
		problems = append(problems, c.problems(time.Now())...)
	}
	if n.cfg.WarnUnauthenticated && n.cfg.Unauthenticated() && !n.security.onlyTokens {
		p := health.Unauthenticated.New("callers are not authenticated, so anyone who connects may read and change all data",
			"set edge.auth in the platform file, and restart that process without --allow-unauthenticated")
		p.SinceMs = quantity.FloorUnixMs(n.created)
		problems = append(problems, p)
	}
	for _, f := range n.security.Failures() {
		p := health.IssuerKeys.New(fmt.Sprintf("cannot fetch the keys of the issuer %s: %v", f.Issuer, f.Err),
			"start the identity provider, or correct its entry in edge.auth.issuers and restart that process")
		p.SinceMs = quantity.FloorUnixMs(f.Since)
		problems = append(problems, p)
	}
	problems = append(problems, n.cfg.mailProblems()...)
	if n.edge == nil {
		return problems
	}
	if triggers := n.edge.triggers.Load(); triggers != nil {
		problems = append(problems, triggers.Stalls()...)
	}
	return problems
}

// observe registers the node's metrics with its meter provider until stop is called.
func (n *Node) observe(m *monitor.Monitor) (stop func() error, err error) {
	i := telemetry.New(n.cfg.MeterProvider)
	i.Observe("rkcy.platform.version", func(s telemetry.Sample) { s(float64(n.versions.Version().GetVersion())) })
	if n.cfg.Roles.Processor {
		i.Observe("rkcy.config.version", func(s telemetry.Sample) { s(float64(n.ConfigVersion())) })
	}
	if n.cfg.Roles.Edge {
		n.edge.observe(i)
	}
	n.storage.observeJobs(i)
	if n.buildTarget() != nil {
		n.storage.observeIndexes(i)
	}
	return i.Start(m.Observe(i))
}

func (e *edgeRole) observe(i *telemetry.Instruments) {
	i.Observe("rkcy.edge.in_flight", func(s telemetry.Sample) { s(float64(e.gateway.Status().InFlight)) })
	i.Observe("rkcy.edge.shed", func(s telemetry.Sample) { s(float64(e.gateway.Status().Shed)) })
	i.Observe("rkcy.edge.limited", func(s telemetry.Sample) {
		for entry, count := range e.gateway.Status().Limited {
			s(float64(count), attribute.String(telemetry.LabelLimit, entry))
		}
	})
	i.Observe("rkcy.edge.flow_control.refused", func(s telemetry.Sample) {
		var r txnsubmit.FlowRefusals
		if client, err := e.runner.Client(); err == nil {
			r = client.FlowRefusals()
		}
		for cause, count := range map[string]uint64{"timeout": r.Timeout, "backlog": r.Backlog, "full": r.Full} {
			s(float64(count), attribute.String(telemetry.LabelCause, cause))
		}
	})
	i.Observe("rkcy.edge.websockets", func(s telemetry.Sample) { s(float64(e.gateway.Status().WebSockets)) })
	i.Observe("rkcy.edge.waiting", func(s telemetry.Sample) { s(float64(e.runner.InFlight())) })
	i.Observe("rkcy.edge.nodes", func(s telemetry.Sample) { s(float64(len(e.peers.Nodes()))) })
	i.Observe("rkcy.edge.remote_reads", func(s telemetry.Sample) { s(float64(e.reader.RemoteReads())) })
	i.Observe("rkcy.live_queries", func(s telemetry.Sample) { s(float64(e.push.QueryStats().Queries)) })
	i.Observe("rkcy.live_query.runs", func(s telemetry.Sample) { s(float64(e.push.QueryStats().Runs)) })
	i.Observe("rkcy.live_query.runs.unchanged", func(s telemetry.Sample) { s(float64(e.push.QueryStats().Unchanged)) })
}
