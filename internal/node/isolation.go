package node

import (
	"context"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/control/generation"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
	"github.com/rocketcycle/rocketcycle/internal/storage/writer"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file has the reactions of a process that is cut off from a server. Each needs evidence that another process is
// better off, so that a fault which all share moves nothing. See docs/design/health.md#a-process-that-is-cut-off.

const (
	// databaseGrace is how long the primary database must be unreadable before a process reports that.
	databaseGrace = 5 * time.Second
	// handoverChecks is the number of consecutive checks, a second apart, that must find a better process. It covers
	// the difference between the times at which two processes notice that a common outage has begun or ended.
	handoverChecks = 8
	// evidenceLife is how long an advance of the database counts as evidence that other processes have the brokers.
	evidenceLife = time.Minute
	// timelineInterval is how often a process asks whether the storage workers have seen a failover.
	timelineInterval = 10 * time.Second
)

// unlessCutOff runs a component that needs the primary database. It stops the component for as long as this process
// cannot read that database, while another one that satisfies canReplace can.
func (p *process) unlessCutOff(ctx context.Context, canReplace func(*rkcyv1.Member) bool, run func(context.Context) error) error {
	admin, err := kafka.SharedAdmin(p.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	worseOff := func(ctx context.Context) bool {
		better := betterOff(p.member.Members(), p.id, canReplace)
		if len(better) == 0 {
			return false
		}
		ctx, cancel := context.WithTimeout(ctx, p.cfg.SessionTimeout)
		defer cancel()
		alive, _ := registry.Alive(ctx, admin, p.cfg.Platform.Names()) // in doubt, keep working
		return slices.ContainsFunc(better, func(id string) bool { return alive[id] })
	}
	for ctx.Err() == nil {
		checks := 0
		err := generation.RunUntil(ctx, run, func(ctx context.Context) {
			for checks < handoverChecks && supervise.Sleep(ctx, time.Second) == nil {
				checks++
				if !worseOff(ctx) {
					checks = 0
				}
			}
		})
		if checks < handoverChecks {
			return err
		}
		p.cfg.Logger.WarnContext(ctx, "handed over to a process that can read the primary database")
		for ctx.Err() == nil && worseOff(ctx) {
			_ = supervise.Sleep(ctx, time.Second)
		}
	}
	return nil
}

// betterOff returns the IDs of the members that can replace the member self, if that has lost the primary database and
// they have not. Even the own loss is taken from the platform topic: of two processes that report one, the second then
// sees both reports, so they never defer to each other.
func betterOff(members []*rkcyv1.Member, self string, canReplace func(*rkcyv1.Member) bool) (ids []string) {
	hasLost := func(m *rkcyv1.Member) bool {
		return slices.ContainsFunc(m.GetProblems(), health.DatabaseUnreachable.Is)
	}
	if !slices.ContainsFunc(members, func(m *rkcyv1.Member) bool { return m.GetId() == self && hasLost(m) }) {
		return nil
	}
	for _, m := range members {
		if !hasLost(m) && canReplace(m) {
			ids = append(ids, m.GetId())
		}
	}
	return ids
}

// cutOffPeers names the processes that have gossiped that they cannot reach the brokers.
func (p *process) cutOffPeers() (names []string) {
	for _, id := range p.peers.CutOff() {
		name := id
		if state := p.member.State(); state.Has(id) { // a snapshot drops a process without a session, unless it is an edge
			name = healthcheck.MemberName(state.Member(id))
		}
		names = append(names, name)
	}
	return names
}

// watchTimeline keeps the process from reading a former primary, until ctx is done.
func (p *process) watchTimeline(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(p.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	for ctx.Err() == nil {
		limited, cancel := context.WithTimeout(ctx, timelineInterval)
		// The monitor reports an outage of the brokers.
		_, _ = writer.FollowWriters(limited, admin, p.cfg.Platform.Names(), p.cfg.Platform.Primary().GetName(), p.guard.Target)
		cancel()
		_ = supervise.Sleep(ctx, timelineInterval)
	}
	return nil
}

// Serving reports whether a node that has become ready should receive requests.
func (n *Node) Serving() bool { return n.edge == nil || n.edge.gateway.Serving() }

// watchReadiness takes the edge out of the load balancer while it alone has lost the brokers, until ctx is done. It
// cannot ask other processes through the brokers, but a database that advances proves that they are at work.
func (e *edgeRole) watchReadiness(ctx context.Context) {
	var cutNumber, failedBefore uint64
	var advanced time.Time
	for supervise.Sleep(ctx, time.Second) == nil {
		if at := e.guard.Position(); at != nil && at.CutNumber != cutNumber {
			cutNumber, advanced = at.CutNumber, time.Now()
		}
		requests := e.gateway.Status()
		failed := requests.Failed + requests.Unclear
		if !e.member.LostBrokers() { // only what happens during the outage counts
			advanced, failedBefore = time.Time{}, failed
			e.server.SetServing(true)
			continue
		}
		// The tunnel is enough only for some workloads: a request that waits for a load or a lock is answered through the log.
		canServe := e.reachesOwners() && failed == failedBefore
		othersWork := time.Since(advanced) < evidenceLife
		// When a common outage ends, the database can advance just before this edge notices, so ask once more. That also
		// gives the other edges time to advertise that they share the fault.
		cutOff := !canServe && othersWork && !e.reachesBrokers(ctx) && e.hasBetterEdge()
		if cutOff && e.gateway.Serving() {
			e.cfg.Logger.WarnContext(ctx, "the edge is not ready, because it has lost the brokers and other processes have not")
		}
		e.server.SetServing(!cutOff)
	}
}

// hasBetterEdge reports whether another edge may still have the brokers. The database cannot show that: it also advances
// if only the edges have lost them, for example because their common credentials have expired.
func (e *edgeRole) hasBetterEdge() bool {
	cutOff := e.peers.CutOff()
	return slices.ContainsFunc(e.member.Members(), func(m *rkcyv1.Member) bool {
		return m.GetEdge() != 0 && m.GetId() != e.id && !slices.Contains(cutOff, m.GetId())
	})
}

// reachesOwners reports whether the edge can send requests to every partition through the tunnel.
func (e *edgeRole) reachesOwners() bool {
	config := e.published()
	names := topology.NewNames(config)
	for _, c := range config.GetConcerns() {
		for i := range c.GetPartitions() {
			if owner, _, ok := e.peers.RemoteOwner(names.ProcessTopic(c.GetName()), i); !ok || owner.Tunnel == "" {
				return false
			}
		}
	}
	return e.peers.Tunnel() != nil && !config.GetLogRouting()
}

func (e *edgeRole) reachesBrokers(ctx context.Context) bool {
	admin, err := kafka.SharedAdmin(e.cfg.log())
	if err != nil {
		return false
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, e.cfg.SessionTimeout)
	defer cancel()
	_, err = admin.Brokers(ctx)
	return err == nil
}
