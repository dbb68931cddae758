package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/edge/peers"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// longSession outlasts the replacement of a broker, which takes Kafka up to 14 s with its default settings.
	longSession = 30 * time.Second
	// removalHoldoff is the time for which a process does not remove the same one again on suspicion. If that is back in
	// the group, it was alive, and a faulty network must not keep moving partitions.
	removalHoldoff = 10 * time.Minute
	// retaliationWindow is the time for which a processor that was removed distrusts its own gossip. If only the link
	// between two processes has failed, each declares the other failed, at most this far apart.
	retaliationWindow = 20 * time.Second
)

// workLog is like log, for processors and storage workers. They commit offsets, and a commit that waits for a dead broker
// holds up their heartbeats. Their sessions must outlast that, so a failureDetector removes them instead.
func (c Config) workLog() kafka.Config {
	log := c.log()
	if !c.Cluster.Off && log.CanRemoveMembers() {
		log.MinSession = min(5*c.SessionTimeout, longSession) // whoever shortens the timeout wants short waits throughout
	}
	return log
}

// failureDetector removes other processes from the consumer groups of this one, so that their work is reassigned before
// their sessions there expire. A wrong removal costs a takeover, but is safe. See
// docs/design/takeover.md#detecting-a-crash.
type failureDetector struct {
	*process
	admin *kafka.Admin
	names topology.Names
	// rejoined is processor.Processor.Rejoined.
	rejoined func() time.Time
	recent   holdoff
}

// detectFailures runs a failureDetector until ctx is done.
func (n *Node) detectFailures(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(n.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	d := &failureDetector{process: n.process, admin: admin, names: n.cfg.Platform.Names(), rejoined: n.processors.rejoined}
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { n.peers.WatchCrashes(ctx, []string{registry.RoleProcess, "storage"}, d.removeSuspect) })
	d.watchSessions(ctx)
	return nil
}

// removeSuspect removes a process that has shown a symptom of a crash.
func (d *failureDetector) removeSuspect(ctx context.Context, id string, symptom peers.Symptom) {
	// Gossip decides within about the default timeout. An operator who has raised that expects longer pauses.
	tolerated := d.cfg.SessionTimeout > defaults.SessionTimeout
	if symptom == peers.Silent && (tolerated || time.Since(d.rejoined()) < retaliationWindow) {
		return
	}
	allowed := sync.OnceValue(func() bool { return d.recent.begin(id, time.Now()) })
	d.remove(ctx, string(symptom), func(group kafka.GroupInfo, m kafka.GroupMember) bool {
		return m.Process == id && mayRemove(group, d.id, symptom) && allowed()
	})
}

// mayRemove reports whether the process self may act on a suspicion in a group. If only the link between two processes
// has failed, each suspects the other, and the one that has been removed must not retaliate.
func mayRemove(group kafka.GroupInfo, self string, symptom peers.Symptom) bool {
	isMember := slices.ContainsFunc(group.Members, func(m kafka.GroupMember) bool { return m.Process == self })
	mayBeRejoining := symptom == peers.Silent && !group.Stable()
	return isMember && !mayBeRejoining
}

// watchSessions removes the processes whose sessions in the group of all members have expired, until ctx is done. That
// covers what gossip cannot see: a predecessor that crashed before this process started, a process that gossip does not
// connect to this one, and one that has lost only the brokers.
func (d *failureDetector) watchSessions(ctx context.Context) {
	tick := time.NewTicker(max(min(d.cfg.SessionTimeout, defaults.SessionTimeout)/12, 100*time.Millisecond))
	defer tick.Stop()
	announced := d.member.Announced()
	var settled map[string]bool // the live processes at the last check that left nothing to do
	var expired map[string]time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		case <-announced: // the session of a predecessor has just expired, because the announcement waits for that
			announced = nil
		}
		alive, err := registry.Alive(ctx, d.admin, d.names)
		if err != nil || !alive[d.id] { // the fault is with the brokers or with this process
			expired = nil
			continue
		}
		if maps.Equal(alive, settled) {
			continue
		}
		var done bool
		expired, done = d.removeExpired(ctx, alive, expired)
		settled = nil
		if done {
			settled = alive
		}
	}
}

// removeExpired removes the processes that are not alive. It spares one that responds to gossip for another session
// timeout, because a coordinator that was paused expires the sessions of healthy processes, which then return one by one.
// before and spared hold the time at which each such process was first spared. done is false if work remains.
func (d *failureDetector) removeExpired(
	ctx context.Context, alive map[string]bool, before map[string]time.Time,
) (spared map[string]time.Time, done bool) {
	spared = map[string]time.Time{}
	responds := map[string]bool{} // a ping without a response takes a while, so one must do for all groups
	ok := d.remove(ctx, "its session has expired", func(_ kafka.GroupInfo, m kafka.GroupMember) bool {
		id := m.Process
		if id == "" || alive[id] { // an operator's command joins without an ID
			return false
		}
		if _, asked := responds[id]; !asked {
			responds[id] = d.peers.Responds(id)
		}
		since, known := before[id]
		if !known {
			since = time.Now()
		}
		mayReturn := responds[id] && time.Since(since) < d.cfg.SessionTimeout
		if mayReturn || !d.confirmExpired(ctx, id) {
			spared[id] = since
			return false
		}
		return true
	})
	return spared, ok && len(spared) == 0
}

// confirmExpired reports whether a process has no session now, while this one has. The description of a group can wait
// many seconds for its coordinator, and then includes the processes that have started or returned in the meantime.
func (d *failureDetector) confirmExpired(ctx context.Context, id string) bool {
	alive, err := registry.Alive(ctx, d.admin, d.names)
	return err == nil && alive[d.id] && !alive[id]
}

// remove removes the chosen members from each of the process's groups. It returns false if that is worth repeating.
//
// Even a standby is worth removing. The next rebalance would wait for its session to expire, and no owner can renew its
// lease meanwhile.
func (d *failureDetector) remove(ctx context.Context, reason string, chosen func(kafka.GroupInfo, kafka.GroupMember) bool) (ok bool) {
	ok = true
	for _, group := range workGroups(d.names, d.published(), d.cfg.Roles) {
		err := d.removeFrom(ctx, group, reason, chosen)
		if err != nil && ctx.Err() == nil { // it must not keep the process in the other groups
			d.cfg.Logger.WarnContext(ctx, "cannot remove failed processes from a group; their sessions must expire instead",
				"group", group, "error", err)
			ok = ok && kafka.IsDenied(err)
		}
	}
	return ok
}

func (d *failureDetector) removeFrom(
	ctx context.Context, group, reason string, chosen func(kafka.GroupInfo, kafka.GroupMember) bool,
) error {
	// The coordinator may have been on the same host as the process, so this must outlast its replacement.
	ctx, cancel := context.WithTimeout(ctx, longSession)
	defer cancel()
	groups, err := d.admin.DescribeGroups(ctx, []string{group})
	for _, m := range groups[group].Members {
		if !chosen(groups[group], m) {
			continue
		}
		if failure := kafka.RemoveMember(ctx, d.cfg.log(), group, m.ID); failure != nil {
			err = errors.Join(err, fmt.Errorf("%s: %w", m.ClientID, failure))
			continue
		}
		d.cfg.Logger.WarnContext(ctx, "removed a process from a group, because "+reason,
			"group", group, "node", m.Process, "client", m.ClientID)
	}
	return err
}

// workGroups returns the groups that a process with the given roles may join; one with a principal of its own may not
// even describe the others. That of the processors comes first, because writes wait for it, and then those of the storage
// workers, because lists do.
func workGroups(names topology.Names, config *rkcyv1.PlatformConfig, roles Roles) (groups []string) {
	if roles.Processor {
		groups = append(groups, names.ProcessGroup())
	}
	if roles.Storage {
		for _, target := range config.GetStorageTargets() {
			groups = append(groups, names.TargetGroup(target))
		}
		for _, c := range config.GetConcerns() {
			for _, h := range c.GetChangeHandlers() {
				groups = append(groups, names.HandlerGroup(c.GetName(), h.GetName()))
			}
		}
	}
	if roles.Edge {
		for _, s := range config.GetSources() {
			groups = append(groups, names.SourceGroup(s.GetName()))
		}
	}
	return groups
}

// holdoff remembers the processes that were removed within removalHoldoff. A pause in WatchCrashes could not replace it,
// because a process gets a new watcher whenever it rejoins the gossip. It is safe for concurrent use.
type holdoff struct {
	mu    sync.Mutex
	since map[string]time.Time
}

// begin starts the holdoff for a process. It returns false if one is running.
func (h *holdoff) begin(id string, now time.Time) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.since, func(_ string, since time.Time) bool { return now.Sub(since) >= removalHoldoff })
	if _, running := h.since[id]; running {
		return false
	}
	if h.since == nil {
		h.since = map[string]time.Time{}
	}
	h.since[id] = now
	return true
}
