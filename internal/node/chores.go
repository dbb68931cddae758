package node

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/admin"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/history"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// choresInterval is how often the chores are done.
	choresInterval = time.Minute
	// driftEvery is at how many of them settings of topics are compared.
	driftEvery = 10
	// choreTimeout bounds each chore.
	choreTimeout = 30 * time.Second
	// platformRecords is how many records the platform topic may have before a
	// snapshot replaces them.
	platformRecords = 1000
)

// chores are what has to be done for the platform as a whole, whoever does it:
// deleting what nobody needs any more, and putting topics right. One process does
// them at a time; when two do, nothing is done that one would not have done.
type chores struct {
	cfg      *Config
	presence *presence
	admin    *kafka.Admin
	router   *topology.Router
	audit    *admin.Service
	// late are the members that had not acknowledged a version, lateFor, at the last
	// look, which was this node's.
	late    map[string]bool
	lateFor uint64
	// idle has when positions of consumers without a process were last renewed, by group.
	idle map[string]time.Time
	// checkpoints tell which journal records are still needed.
	checkpoints processor.Checkpoints
	// journalEnds are the end offsets of the journals in the previous round.
	journalEnds map[record.TopicPartition]int64
}

// steward returns a service that acts as who does the chores.
func (c Config) steward(router *topology.Router) *admin.Service {
	log := c.log()
	return admin.New(admin.Config{Log: log, Router: router, Author: func(context.Context) string { return "steward " + log.ClientID }})
}

// runChores does the chores whenever this node is the steward of the platform. ended may be nil.
func runChores(ctx context.Context, cfg *Config, presence *presence, router *topology.Router, ended *history.Table) error {
	select {
	case <-presence.announced:
	case <-ctx.Done():
		return nil
	}
	admin, err := kafka.NewAdmin(cfg.log())
	if err != nil {
		return err
	}
	defer admin.Close()
	c := &chores{cfg: cfg, presence: presence, admin: admin, router: router, audit: cfg.steward(router)}
	c.audit.History = ended
	tick := time.NewTicker(choresInterval)
	defer tick.Stop()
	for turn := 1; ; turn++ {
		c.look(ctx, turn)
		select {
		case <-ctx.Done():
			return nil
		case <-tick.C:
		}
	}
}

// look does the chores once, if they are this node's.
func (c *chores) look(ctx context.Context, turn int) {
	if !c.mine(ctx) {
		c.late = nil // until it is the steward again, who is late has had time
		return
	}
	c.compact(ctx)
	c.keepPositions(ctx, time.Now())
	c.trim(ctx, time.Now())
	c.trimJournals(ctx)
	c.removeFormer(ctx, time.Now())
	c.fenceLate(ctx)
	c.resolveLocks(ctx)
	if turn%driftEvery == 0 {
		c.restoreSettings(ctx)
	}
}

// mine says whether this node is the steward.
func (c *chores) mine(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	alive, err := registry.Alive(ctx, c.admin, c.router.Names())
	if err != nil {
		c.failed(ctx, "it could not be found out who lives", err)
		return false
	}
	return c.presence.state.Load().Steward(alive).GetId() == c.presence.member.ID()
}

func (c *chores) failed(ctx context.Context, what string, err error, more ...any) {
	if ctx.Err() == nil || errors.Is(context.Cause(ctx), context.DeadlineExceeded) {
		c.cfg.Logger.Warn(what+"; trying again", append(more, "error", err)...)
	}
}

// compact keeps the platform topic short.
func (c *chores) compact(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if _, err := registry.Compact(ctx, c.cfg.log(), c.router.Names(), platformRecords, time.Now()); err != nil {
		c.failed(ctx, "the platform topic could not be shortened", err)
	}
}

// resolveLocks releases overdue locks whose transactions have a recorded outcome.
func (c *chores) resolveLocks(ctx context.Context) {
	var overdue []record.TopicPartition
	for _, m := range c.presence.state.Load().Members() {
		for _, s := range m.GetStalls() {
			if s.GetReason() != engine.ReasonLockOverdue {
				continue
			}
			for _, p := range s.GetPartitions() {
				if tp := (record.TopicPartition{Topic: c.router.Names().ProcessTopic(s.GetConcern()), Partition: p}); !slices.Contains(overdue, tp) {
					overdue = append(overdue, tp)
				}
			}
		}
	}
	if len(overdue) == 0 {
		return
	}
	var parents []string
	for _, concern := range c.cfg.Application.AllConcerns() {
		for _, r := range concern.Definition.Relations {
			parents = append(parents, r.Parent)
		}
	}
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if err := c.audit.ResolveLocks(ctx, overdue, parents); err != nil {
		c.failed(ctx, "overdue locks could not be resolved", err)
	}
}

// targets are those that the published version names, and those of the platform file.
func (c *chores) targets() []string {
	names := map[string]bool{}
	for _, t := range c.router.Config().GetStorageTargets() {
		names[t] = true
	}
	for _, t := range c.cfg.Platform.GetStorage().GetTargets() {
		names[t.GetName()] = true
	}
	return slices.Sorted(maps.Keys(names))
}

// fenceLate fences who has not acknowledged the published version at two looks in a
// row. One look would catch those that have just started, and, after a version that was
// published just before it, everybody.
func (c *chores) fenceLate(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	version := c.presence.state.Load().Current.GetVersion()
	log, names := c.cfg.log(), c.router.Names()
	report, err := registry.LookAtAcks(ctx, c.admin, log, names, registry.AckQuery{Version: version})
	if err != nil {
		c.failed(ctx, "it could not be found out who goes by the published version", err)
		return
	}
	if c.lateFor != version {
		c.late, c.lateFor = nil, version
	}
	var again []*rkcyv1.Member
	late := map[string]bool{}
	for _, m := range slices.Concat(report.Missing, report.Dead) {
		if c.late[m.GetId()] {
			again = append(again, m)
			c.cfg.Logger.Warn("a process does not go by the published version and is fenced",
				"member", m.GetId(), "host", m.GetHost(), "roles", m.GetRoles(), "version", version)
		}
		late[m.GetId()] = true
	}
	c.late = late
	if err := registry.FenceMembers(ctx, log, names, version, "steward "+log.ClientID, again); err != nil {
		c.failed(ctx, "processes could not be fenced", err)
	}
}

// restoreSettings puts back what brokers go by when they delete records.
func (c *chores) restoreSettings(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, choreTimeout)
	defer cancel()
	if err := c.restore(ctx, c.router.Config()); err != nil {
		c.failed(ctx, "settings of topics could not be put right", err)
	}
}

func (c *chores) restore(ctx context.Context, p *rkcyv1.PlatformConfig) error {
	drift, err := rollout.Drift(ctx, c.admin, p)
	if err != nil || len(drift) == 0 {
		return err
	}
	var words []string
	for _, topic := range slices.Sorted(maps.Keys(drift)) {
		for _, name := range slices.Sorted(maps.Keys(drift[topic])) {
			words = append(words, fmt.Sprintf("%s %s=%s", topic, name, drift[topic][name]))
		}
	}
	subject := strings.Join(words, ", ")
	c.cfg.Logger.Warn("settings of topics are not as published, and are put right", "settings", subject)
	if len(subject) > 1000 {
		subject = subject[:1000]
	}
	op, err := c.audit.Begin(ctx, "with the others the brokers would delete what is needed, or keep what is not", "restore settings", subject, nil)
	if err != nil {
		return err
	}
	if err := c.admin.AlterTopics(ctx, drift); err != nil {
		return err
	}
	return c.audit.End(ctx, op, "done")
}
