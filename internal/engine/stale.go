package engine

import (
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/record"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// renewInterval is the pause after a stale row could not be read.
	renewInterval = time.Second
	// renewAtOnce is how many stale rows are read before one batch.
	renewAtOnce = 1000
)

// invalidate marks instances whose rows other programs have changed. keys is by Concern.
func (e *Engine) invalidate(keys map[string][]string, all bool) {
	for _, p := range e.order {
		if all && p.concern.Commands.Definition.Keep != nil {
			p.instances.InvalidateAll()
		}
	}
	for name, some := range keys {
		for _, key := range some {
			topic, partition, err := e.cfg.Router.Route(name, key)
			if p := e.parts[record.TopicPartition{Topic: topic, Partition: partition}]; err == nil && p != nil {
				p.instances.Invalidate(key)
			}
		}
	}
}

// outdated returns instances whose rows have to be read again.
func (e *Engine) outdated() (refs []instanceRef) {
	if e.nowMs < e.renewMs {
		return nil
	}
	for _, p := range e.order {
		for _, key := range p.instances.StaleKeys(renewAtOnce - len(refs)) {
			refs = append(refs, instanceRef{p, key})
		}
	}
	return refs
}

// adopt returns an instance with the columns of other programs as they are in another state of it.
func (s *CommandSet) adopt(to, from *rkcyv1.Instance) *rkcyv1.Instance {
	if s.Definition.Keep == nil || to.GetVersion() == 0 || from.GetVersion() == 0 {
		return to
	}
	after, err := s.decode(to, "")
	before, other := s.decode(from, "")
	if err != nil || other != nil || s.Definition.Keep(after, before) == nil {
		return to
	}
	value, fault := proto.MarshalOptions{Deterministic: true}.Marshal(after)
	if fault != nil {
		return to
	}
	return &rkcyv1.Instance{Value: value, Version: to.GetVersion(), Related: to.GetRelated()}
}

// keepOthers gives what a transaction has prepared the columns of other programs as they are now.
func (e *Engine) keepOthers(p *partition, h *hold) {
	if p.concern.Commands.Definition.Keep == nil {
		return
	}
	en := p.instances.Peek(h.key)
	if en == nil {
		p.instances.MarkStale(h.key)
		return
	}
	switch pending := p.concern.Commands.adopt(h.pending, en); {
	case pending == h.pending:
	case len(pending.GetValue()) > e.cfg.limits.instance():
		// The commit cannot be rejected any more. The database keeps those columns anyway.
		p.instances.MarkStale(h.key)
	default:
		h.pending, h.change = pending, proto.CloneOf(h.change)
		h.change.After = pending
	}
}
