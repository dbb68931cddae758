package node

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file lets a standby take over from a crashed processor without waiting for the session timeout. A wrong suspicion
// costs a takeover, but is safe. See docs/design/takeover.md#detecting-a-crash.

// removalHoldoff is the time for which a process does not remove the same one again. If that is back in the group,
// it was alive, and a faulty network must not keep moving partitions.
const removalHoldoff = 10 * time.Minute

// removeCrashedProcessors removes processors from their consumer groups when their tunnel closes, until ctx is done.
func (p *process) removeCrashedProcessors(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(p.cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	var recent holdoff
	p.peers.WatchCrashes(ctx, registry.RoleProcess, func(id string) {
		if err := p.removeProcessor(ctx, admin, id, &recent); err != nil && ctx.Err() == nil {
			p.cfg.Logger.WarnContext(ctx, "cannot remove a processor whose tunnel has closed; its session must expire instead",
				"node", id, "error", err)
		}
	})
	<-ctx.Done()
	return nil
}

func (p *process) removeProcessor(ctx context.Context, admin *kafka.Admin, id string, recent *holdoff) error {
	ctx, cancel := context.WithTimeout(ctx, p.cfg.SessionTimeout) // by then, the brokers have removed a crashed member
	defer cancel()
	group := p.cfg.Platform.Names().ProcessGroup()
	groups, err := admin.DescribeGroups(ctx, []string{group})
	if err != nil {
		return err
	}
	member, ok := removable(groups[group].Members, p.id, id)
	if !ok {
		return nil
	}
	if began := recent.begin(id, time.Now()); !began {
		return nil
	}
	if err := kafka.RemoveMember(ctx, p.cfg.log(), group, member.ID); err != nil {
		return err
	}
	p.cfg.Logger.WarnContext(ctx, "removed a processor whose tunnel has closed from the group", "node", id, "client", member.ClientID)
	// Only now, because writes wait for the processors' group, and another group may have a slow coordinator.
	for _, group := range readerGroups(p.cfg.Platform.Names(), p.published(), p.member.State().Member(id).GetRoles()) {
		if err := p.removeReader(ctx, admin, group, id); err != nil { // it must not keep the process in the other groups
			p.cfg.Logger.WarnContext(ctx, "cannot remove a crashed process from a group; its session must expire instead",
				"node", id, "group", group, "error", err)
		}
	}
	return nil
}

// readerGroups returns the groups that a process with the given roles may have joined, apart from that of the processors.
// Those of the storage workers come first, because lists wait for them. A processor with a principal of its own may not
// even describe the groups of some other roles.
func readerGroups(names topology.Names, config *rkcyv1.PlatformConfig, roles []string) (groups []string) {
	if slices.Contains(roles, "storage") {
		for _, target := range config.GetStorageTargets() {
			groups = append(groups, names.TargetGroup(target))
		}
		for _, c := range config.GetConcerns() {
			for _, h := range c.GetChangeHandlers() {
				groups = append(groups, names.HandlerGroup(c.GetName(), h.GetName()))
			}
		}
	}
	if slices.Contains(roles, "edge") {
		for _, s := range config.GetSources() {
			groups = append(groups, names.SourceGroup(s.GetName()))
		}
	}
	return groups
}

// removeReader removes the members of a crashed process from a group.
func (p *process) removeReader(ctx context.Context, admin *kafka.Admin, group, id string) error {
	groups, err := admin.DescribeGroups(ctx, []string{group})
	for _, m := range groups[group].Members {
		if m.Process == id {
			err = errors.Join(err, kafka.RemoveMember(ctx, p.cfg.log(), group, m.ID))
		}
	}
	return err
}

// removable returns the group member of the process crashed, and whether the process self should remove it. If only
// the link between the two has failed, each suspects the other, and the one that has been removed must not retaliate.
//
// Even a standby is worth removing. The next rebalance, which its restart causes, would wait for its session to expire, and
// no owner can renew its lease meanwhile.
func removable(members []kafka.GroupMember, self, crashed string) (kafka.GroupMember, bool) {
	own := slices.IndexFunc(members, func(m kafka.GroupMember) bool { return m.Process == self })
	other := slices.IndexFunc(members, func(m kafka.GroupMember) bool { return m.Process == crashed })
	if own < 0 || other < 0 { // one of them has been removed already
		return kafka.GroupMember{}, false
	}
	return members[other], true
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
