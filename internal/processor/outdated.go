package processor

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Follower is a Loader whose rows other programs change, too (Definition.Keep).
type Follower interface {
	// Changed returns the keys of the rows that they have changed since a mark, by Concern, and the
	// mark of now. A nil map says that any may have changed: the mark is "", or of another database.
	Changed(ctx context.Context, since string) (keys map[string][]string, mark string, err error)
}

const (
	// followInterval is how often the database is asked what other programs have changed.
	followInterval = 100 * time.Millisecond
	// renewInterval is how soon a row is read again that could not be read.
	renewInterval = time.Second
	// renewAtOnce is how many rows are read again before one batch.
	renewAtOnce = 1000
)

// follow asks what other programs have changed, for takeChanged.
func (w *worker) follow(ctx context.Context) {
	follower, ok := w.cfg.Loader.(Follower)
	shared := false
	for _, c := range w.p.served {
		shared = shared || c.commands.def.Keep != nil
	}
	if !ok || !shared {
		return
	}
	mark := ""
	tick := time.NewTicker(followInterval)
	defer tick.Stop()
	for {
		asked, cancel := context.WithTimeout(ctx, w.cfg.LoadTimeout)
		keys, now, err := follower.Changed(asked, mark)
		cancel()
		if err == nil {
			mark = now
			w.mu.Lock()
			if w.foreign == nil {
				w.foreign = map[string][]string{}
			}
			for name, some := range keys {
				w.foreign[name] = append(w.foreign[name], some...)
			}
			w.foreignAll = w.foreignAll || keys == nil
			w.mu.Unlock()
		} else if ctx.Err() == nil {
			w.cfg.Logger.Debug("what other programs have changed could not be read", "error", err)
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

// takeChanged tells the engine what other programs have changed.
func (w *worker) takeChanged() {
	w.mu.Lock()
	keys, all := w.foreign, w.foreignAll
	w.foreign, w.foreignAll = nil, false
	w.mu.Unlock()
	for _, p := range w.engine.order {
		if all && p.concern.commands.def.Keep != nil {
			for key := range p.instances {
				p.outdate(key)
			}
		}
	}
	for name, some := range keys {
		for _, key := range some {
			topic, partition, err := w.cfg.Router.Route(name, key)
			if p := w.engine.parts[tpOf(&rkcyv1.Participant{Topic: topic, Partition: partition})]; err == nil && p != nil {
				p.outdate(key)
			}
		}
	}
}

// outdate notes that another program has changed the row of an instance.
func (p *partition) outdate(key string) {
	p.mirror.invalidateLoads()
	if p.instances[key] != nil {
		p.outdated[key] = true
	}
}

// outdated returns instances whose rows have to be read again.
func (e *engine) outdated() (refs []instanceRef) {
	if e.nowMs < e.renewMs {
		return nil
	}
	for _, p := range e.order {
		for key := range p.outdated {
			if len(refs) == renewAtOnce {
				return refs
			}
			if p.instances[key] == nil { // it is read when it is needed
				delete(p.outdated, key)
				continue
			}
			refs = append(refs, instanceRef{p, key})
		}
	}
	return refs
}

// renew takes in the row of an instance that is in memory. While the database does not have the last
// change of that, only the columns of other programs count.
func (e *engine) renew(p *partition, en *entry, row *rkcyv1.Instance) {
	delete(p.outdated, en.key)
	set := p.concern.commands
	for _, f := range e.flights { // they land later
		for _, part := range f.parts {
			for i, changed := range part.changed {
				if changed == en {
					part.values[i] = set.adopt(part.values[i], row)
				}
			}
		}
	}
	switch {
	case en.change > 0:
		p.mirror.set(en, set.adopt(en.committed, row))
		e.put(p, en.key, set.adopt(en.instance, row))
	case row.GetVersion() > 0:
		e.know(p, en.key, row)
	default:
		p.mirror.set(en, nil)
		e.put(p, en.key, row)
	}
}

// adopt returns an instance with the columns of other programs as they are in another state of it.
func (s *commandSet) adopt(to, from *rkcyv1.Instance) *rkcyv1.Instance {
	if s.def.Keep == nil || to.GetVersion() == 0 || from.GetVersion() == 0 {
		return to
	}
	after, err := s.decode(to, "")
	before, other := s.decode(from, "")
	if err != nil || other != nil || s.def.Keep(after, before) == nil {
		return to
	}
	value, fault := proto.MarshalOptions{Deterministic: true}.Marshal(after)
	if fault != nil {
		return to
	}
	return &rkcyv1.Instance{Value: value, Version: to.GetVersion(), Related: to.GetRelated()}
}

// keepOthers gives what a transaction has prepared the columns of other programs as they are now.
func (e *engine) keepOthers(p *partition, h *hold) {
	if p.concern.commands.def.Keep == nil {
		return
	}
	en := p.instances[h.key]
	if en == nil {
		p.outdated[h.key] = true
		return
	}
	switch pending := p.concern.commands.adopt(h.pending, en.instance); {
	case pending == h.pending:
	case len(pending.GetValue()) > e.cfg.limits.instance():
		// The commit cannot be rejected any more. The database keeps those columns anyway.
		p.outdated[h.key] = true
	default:
		h.pending, h.change = pending, proto.CloneOf(h.change)
		h.change.After = pending
	}
}
