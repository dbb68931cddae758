package engine

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// relate returns what the parents of an instance have to be told of a change
// of it. before and after are nil where the instance does not exist.
func (s *CommandSet) relate(key string, before, after proto.Message) ([]*rkcyv1.Related, error) {
	var out []*rkcyv1.Related
	for _, r := range s.Definition.Relations {
		old, was, err := copyForParent(r, before)
		if err != nil {
			return nil, err
		}
		now, is, err := copyForParent(r, after)
		if err != nil {
			return nil, err
		}
		if was == is && bytes.Equal(old, now) {
			continue
		}
		if was != "" && was != is {
			out = append(out, &rkcyv1.Related{
				Concern: r.Parent, Parent: was, Removed: true, Child: &rkcyv1.RelatedInstance{Concern: s.Definition.Name, Key: key},
			})
		}
		if is != "" {
			out = append(out, &rkcyv1.Related{
				Concern: r.Parent, Parent: is, Child: &rkcyv1.RelatedInstance{Concern: s.Definition.Name, Key: key, Value: now},
			})
		}
	}
	return out, nil
}

// copyForParent returns what a parent sees of a child, and the parent's key; "" for none.
func copyForParent(r concern.Relation, child proto.Message) (copied []byte, parent string, err error) {
	if child == nil {
		return nil, "", nil
	}
	if parent = r.ParentKey(child); parent == "" || !isKey(parent) {
		return nil, "", nil // none, or one that no instance can have
	}
	copied, err = proto.MarshalOptions{Deterministic: true}.Marshal(r.Copy(child))
	return copied, parent, err
}

func isKey(s string) bool { return txnplan.CheckKey(s) == nil }

// tellParents passes on what has become true of children. It always goes through the
// log, which keeps the order: what was told before may still be on its way. It returns
// the partitions that were told. Markers have to go to them behind it, also where they
// are here, so that whoever waits for a hold on the parent sees it.
func (e *Engine) tellParents(related []*rkcyv1.Related) (told []record.TopicPartition) {
	if len(related) > 0 {
		// Who is on the way here has come before it, and may see what else was committed.
		e.from = nil
		for i := range e.local {
			e.local[i].from = nil
		}
	}
	for _, r := range related {
		topic, partition, err := e.cfg.Router.Route(r.GetConcern(), r.GetParent())
		if err != nil {
			e.cfg.Logger.Error("a relation leads nowhere", "concern", r.GetConcern(), "error", err)
			continue
		}
		e.pass(topic, partition, []byte(r.GetParent()), &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Related{Related: r}})
		told = append(told, record.TopicPartition{Topic: topic, Partition: partition})
	}
	return told
}

// related notes what a parent is told of a child. A parent that does not exist
// has no children to know of, unless a transaction is about to make it.
func (e *Engine) related(p *partition, r *rkcyv1.Related) {
	key := r.GetParent()
	if p.slots[key] != nil {
		for id := range p.holds {
			if h := p.holdOf(id, key); h != nil && h.pending.GetVersion() > 0 {
				if pending, changed := e.withRelated(p, h.pending, r); changed {
					e.repend(p, h, pending)
				}
			}
		}
	}
	en := p.instances.Get(key)
	if en != nil && p.undelivered[key][relatedKey(r)] != nil { // an older word on the same child
		p.told(key, relatedKey(r))
	}
	switch {
	case en == nil: // the database is away
		p.late(r)
	case en.GetVersion() > 0:
		if after, changed := e.withRelated(p, en, r); changed {
			e.learn(p, after, r)
		}
	}
}

// childUpdates are what a parent was told of its children since it was written.
type childUpdates struct {
	last  map[string]*rkcyv1.Related // by key of the state record
	bytes int
}

// learn makes a parent know what it was told. With all its children it can be large, so it
// is not written each time: the word itself is a state record, until the parent is written
// for another reason, or has been told as much as writing it takes.
func (e *Engine) learn(p *partition, after *rkcyv1.Instance, r *rkcyv1.Related) {
	key, n := r.GetParent(), proto.Size(r)
	have := 0
	if w := p.unwritten[key]; w != nil {
		have = w.bytes - proto.Size(w.last[relatedKey(r)])
	}
	due := e.cfg.EagerParents || have+n >= sizeAtMost(after) || p.unwrittenBytes+n > e.cfg.limits.record
	if due && fits(after, e.cfg.limits.after()) { // a row from the database can have any size
		e.store(p, after, &rkcyv1.Change{Key: key, After: after, EffectiveTimeMs: e.nowMs}, e.cut)
		return
	}
	word := &rkcyv1.Related{Parent: key, Child: r.GetChild(), Removed: r.GetRemoved(), Concern: r.GetConcern(), Known: true}
	p.keepUnwritten(word)
	p.state.set(relatedKey(r), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Related{Related: word}})
	p.touched = true
	p.instances.Put(key, after)
}

func (p *partition) keepUnwritten(r *rkcyv1.Related) {
	w := p.unwritten[r.GetParent()]
	if w == nil {
		w = &childUpdates{last: map[string]*rkcyv1.Related{}}
		p.unwritten[r.GetParent()] = w
	}
	more := proto.Size(r) - proto.Size(w.last[relatedKey(r)])
	w.last[relatedKey(r)] = r
	w.bytes += more
	p.unwrittenBytes += more
}

// written forgets the words that a parent had, since it is written with them.
func (p *partition) written(parent string) {
	w := p.unwritten[parent]
	if w == nil {
		return
	}
	delete(p.unwritten, parent)
	p.unwrittenBytes -= w.bytes
	for _, key := range slices.Sorted(maps.Keys(w.last)) {
		if p.undelivered[parent][key] == nil { // which has the same state record
			p.state.set(key, nil)
		}
	}
}

// complete adds to an instance, as the database or the change feed has it, what it was told
// since.
func (p *partition) complete(key string, instance *rkcyv1.Instance) *rkcyv1.Instance {
	w := p.unwritten[key]
	if w == nil || instance.GetVersion() == 0 {
		return instance
	}
	return knowing(instance, slices.Collect(maps.Values(w.last))...)
}

// knowing returns an instance that knows what it is told.
func knowing(instance *rkcyv1.Instance, words ...*rkcyv1.Related) *rkcyv1.Instance {
	children := instance.GetRelated()
	for _, r := range words {
		children, _ = withRelated(children, r)
	}
	return &rkcyv1.Instance{Value: instance.GetValue(), Version: instance.GetVersion(), Related: children}
}

// restoreRelated takes in a word on a child that is in the state of a partition.
func (e *Engine) restoreRelated(p *partition, r *rkcyv1.Related) {
	if !r.GetKnown() {
		p.keepUndelivered(r)
		return
	}
	p.keepUnwritten(r)
	if en := p.instances.Peek(r.GetParent()); en != nil && en.GetVersion() > 0 {
		p.instances.Put(r.GetParent(), knowing(en, r))
	}
}

// sizeAtMost returns a little more than the size of an instance, in less time: one that has
// thousands of children may be told of all of them at once.
func sizeAtMost(i *rkcyv1.Instance) int {
	n := len(i.GetValue()) + 2*around
	for _, r := range i.GetRelated() {
		n += len(r.GetConcern()) + len(r.GetKey()) + len(r.GetValue()) + around
	}
	return n
}

// withRelated returns an instance that knows what it is told of a child. One
// that knows so many that it could not be written any more is told nothing new.
func (e *Engine) withRelated(p *partition, of *rkcyv1.Instance, r *rkcyv1.Related) (*rkcyv1.Instance, bool) {
	children, changed := withRelated(of.GetRelated(), r)
	if !changed {
		return of, false
	}
	after := &rkcyv1.Instance{Value: of.GetValue(), Version: of.GetVersion(), Related: children}
	n := sizeAtMost(after)
	if n > e.cfg.limits.record {
		n = proto.Size(after)
	}
	if n > e.cfg.limits.record && len(children) >= len(of.GetRelated()) {
		e.cfg.Logger.Error("an instance has too many children to know of one more", "concern", r.GetConcern(), "child", r.GetChild().GetConcern(),
			"bytes", n, "children", len(children))
		e.report(p.concern.Topics.DeadLetter, []byte(r.GetParent()), &rkcyv1.DeadLetter{
			Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: p.at, Key: []byte(r.GetParent()), TimeMs: e.nowMs,
			Disposition: rkcyv1.Disposition_DISPOSITION_PARENT_NOT_UPDATED,
			Reason: fmt.Sprintf("with what it knows of %d children %s %q has %d bytes; at most %d are allowed",
				len(children), r.GetConcern(), r.GetParent(), n, e.cfg.limits.record),
			Value: e.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Related{Related: r}}),
		})
		return of, false
	}
	return after, true
}

// stateRelated begins the key of the state record of what a parent could not be
// told.
const stateRelated = 'r'

func relatedKey(r *rkcyv1.Related) string {
	return string(rune(stateRelated)) + strings.Join([]string{r.GetParent(), r.GetChild().GetConcern(), r.GetChild().GetKey()}, "\x00")
}

// late keeps what a parent is told until the parent can be read. Only the last
// word on each child counts.
func (p *partition) late(r *rkcyv1.Related) {
	p.keepUndelivered(r)
	p.state.set(relatedKey(r), &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Related{Related: r}})
	p.touched = true
}

func (p *partition) keepUndelivered(r *rkcyv1.Related) {
	if p.undelivered[r.GetParent()] == nil {
		p.undelivered[r.GetParent()] = map[string]*rkcyv1.Related{}
	}
	p.undelivered[r.GetParent()][relatedKey(r)] = r
}

// told forgets one of the things that a parent was to be told later.
func (p *partition) told(parent, key string) {
	delete(p.undelivered[parent], key)
	if len(p.undelivered[parent]) == 0 {
		delete(p.undelivered, parent)
	}
	p.touched = true
	if w := p.unwritten[parent]; w != nil && w.last[key] != nil { // what it had replaced in the state
		p.state.set(key, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Related{Related: w.last[key]}})
		return
	}
	p.state.set(key, nil)
}

// redeliver tells parents that are at hand by now what they were not told.
func (e *Engine) redeliver() {
	for _, p := range e.order {
		if len(p.undelivered) == 0 {
			continue // sorting allocates, even for nothing
		}
		for _, parent := range slices.Sorted(maps.Keys(p.undelivered)) {
			if p.instances.Peek(parent) == nil {
				continue
			}
			for _, key := range slices.Sorted(maps.Keys(p.undelivered[parent])) {
				if e.mustPause() {
					return
				}
				late := p.undelivered[parent][key]
				p.told(parent, key)
				e.related(p, late)
			}
		}
	}
}

// undeliveredParents returns the instances that have to be loaded to be told.
func (e *Engine) undeliveredParents() []instanceRef {
	var refs []instanceRef
	for _, p := range e.order {
		if len(p.undelivered) == 0 {
			continue // sorting allocates, even for nothing
		}
		for _, parent := range slices.Sorted(maps.Keys(p.undelivered)) {
			if p.instances.Peek(parent) == nil {
				refs = append(refs, instanceRef{p, parent})
			}
		}
	}
	return refs
}

// repend replaces what a transaction has prepared.
func (e *Engine) repend(p *partition, h *hold, pending *rkcyv1.Instance) {
	h.pending = pending
	h.change = proto.CloneOf(h.change)
	h.change.After = pending
	e.recordHold(p, h)
}

func withRelated(have []*rkcyv1.RelatedInstance, r *rkcyv1.Related) (out []*rkcyv1.RelatedInstance, changed bool) {
	at, found := slices.BinarySearchFunc(have, r.GetChild(), func(a, b *rkcyv1.RelatedInstance) int {
		return cmp.Or(strings.Compare(a.GetConcern(), b.GetConcern()), strings.Compare(a.GetKey(), b.GetKey()))
	})
	switch {
	case r.GetRemoved() && !found, found && !r.GetRemoved() && proto.Equal(have[at], r.GetChild()):
		return have, false
	case r.GetRemoved():
		return slices.Delete(slices.Clone(have), at, at+1), true
	case found:
		out = slices.Clone(have)
		out[at] = r.GetChild()
		return out, true
	default:
		return slices.Insert(slices.Clone(have), at, r.GetChild()), true
	}
}
