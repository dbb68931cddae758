package engine

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// refreshPause is the pause after a stale row could not be read.
	refreshPause = time.Second
	// maxRefreshes is the maximum number of stale rows to read in one Step.
	maxRefreshes = 1000
)

// instanceRef names an instance in a partition that the engine owns.
type instanceRef struct {
	part *partition
	key  string
}

// loader fills the cache from the database. It reads only at the start of a Step. Work that needs
// an uncached instance later in the Step requests a load, and resumes in the next Step.
type loader struct {
	env *environment
	// requests lists the instances to load in the next Step.
	requests []instanceRef
	// failed records the error of each load that has failed in the batch being built.
	failed map[instanceRef]error
	// refreshMs is the earliest time to read stale rows again, in Unix ms.
	refreshMs int64
}

func (l *loader) request(p *partition, key string) {
	l.requests = append(l.requests, instanceRef{p, key})
}

func (l *loader) takeRequests() (refs []instanceRef) {
	refs, l.requests = l.requests, nil
	return refs
}

func (l *loader) drop(p *partition) {
	l.requests = slices.DeleteFunc(l.requests, func(r instanceRef) bool { return r.part == p })
}

// errOf returns the error of a load that has failed in this batch, or nil.
func (l *loader) errOf(p *partition, key string) error { return l.failed[instanceRef{p, key}] }

// isUntried reports whether an instance still needs loading: it is not cached, and no load has
// failed in this batch.
func (l *loader) isUntried(p *partition, key string) bool {
	return p.instances.Peek(key) == nil && l.errOf(p, key) == nil
}

// endBatch forgets failed loads and missing rows, so that the next batch queries the database again.
func (l *loader) endBatch() {
	clear(l.failed)
	l.env.cache.DropAbsent()
}

// appendMissing appends the instance that a message needs, if it is not in memory.
func (l *loader) appendMissing(refs []instanceRef, m *message) []instanceRef {
	var key string
	switch {
	case m.err != nil || m.duplicate || m.part.concern.Retired != nil:
		return refs
	case m.other.GetRelated() != nil:
		key = m.other.GetRelated().GetParent()
	case m.visit == nil || m.visit.GetCheckIdempotency():
		return refs
	default:
		l.prefetch(m.visit)
		_, key = protocol.Instance(m.visit)
		m.part.ensureCached(m.visit, protocol.PlanIndex(m.visit))
	}
	if m.part.instances.Get(key) != nil {
		l.env.stats.Cache.Hits++
		return refs
	}
	l.env.stats.Cache.Misses++
	return append(refs, instanceRef{m.part, key})
}

// prefetch requests the instances that a large transaction visits next, stopping at the first
// instance that another worker owns. Once they are cached, those visits can be forwarded in memory
// instead of through the log.
func (l *loader) prefetch(v *rkcyv1.Visit) {
	if !txnplan.IsLarge(v.GetTxn()) || protocol.Undoing(v) || v.GetTxn().GetNotBeforeMs() > l.env.nowMs {
		return
	}
	for i := int(v.GetVisit()) + 1; i < len(v.GetTxn().GetVisits()); i++ {
		s := firstStep(v, i)
		p := l.env.ownerOf(s.GetConcern(), s.GetKey())
		if p == nil {
			return
		}
		if !p.ensureCached(v, i) {
			l.request(p, s.GetKey())
		}
	}
}

// firstStep returns the first step of the visit at the given index in the plan of v's transaction.
func firstStep(v *rkcyv1.Visit, index int) *rkcyv1.Step {
	return v.GetTxn().GetSteps()[v.GetTxn().GetVisits()[index].GetSteps()[0]]
}

// ensureCached reports whether the instance for the visit at the given plan index is cached. If
// that visit creates the instance under a newly generated key, no row can exist, so ensureCached
// adds a negative entry and returns true.
func (p *partition) ensureCached(v *rkcyv1.Visit, index int) bool {
	s := firstStep(v, index)
	if p.instances.Peek(s.GetKey()) != nil {
		return true
	}
	if s.GetNewKey() && !protocol.Undoing(v) {
		p.instances.Load(s.GetKey(), &rkcyv1.Instance{})
		return true
	}
	return false
}

// load reads instances, with one query for each Concern.
func (l *loader) load(refs []instanceRef) {
	slices.SortFunc(refs, func(a, b instanceRef) int {
		return cmp.Or(strings.Compare(a.part.tp.Topic, b.part.tp.Topic), strings.Compare(a.key, b.key))
	})
	for refs = slices.Compact(refs); len(refs) > 0; {
		c := refs[0].part.concern
		keys := make([]string, 0, len(refs))
		for len(keys) < len(refs) && refs[len(keys)].part.concern == c {
			keys = append(keys, refs[len(keys)].key)
		}
		rows := l.env.cfg.Database.Load(c.Name(), keys)
		for _, ref := range refs[:len(keys)] {
			if err := rows.ErrOf(ref.key); err != nil {
				l.fail(ref.part, ref.key, err)
			} else {
				l.put(ref.part, ref.key, rows.Instances[ref.key])
			}
		}
		refs = refs[len(keys):]
	}
}

// put caches a row. A nil row means that the instance does not exist.
func (l *loader) put(p *partition, key string, row *rkcyv1.Instance) {
	l.env.stats.Cache.Loads++
	if row == nil {
		row = &rkcyv1.Instance{}
	}
	if p.instances.Peek(key) == nil {
		p.instances.Load(key, p.relations.WithUnwritten(key, row))
	} else if p.instances.IsStale(key) {
		p.instances.Refresh(key, p.relations.WithUnwritten(key, row), p.concern.Commands.mergeForeign)
	}
}

// fail records that an instance could not be read.
func (l *loader) fail(p *partition, key string, err error) {
	l.failed[instanceRef{p, key}] = err
	if p.instances.IsStale(key) {
		l.refreshMs = l.env.nowMs + refreshPause.Milliseconds()
	}
}

// offer caches a row that a direct read has loaded, unless it may be out of date.
func (l *loader) offer(o Offer) {
	for _, p := range l.env.sorted {
		if p.instances.View() == o.View && o.View.StillMissing(o.Key, o.Version) {
			l.put(p, o.Key, o.Instance)
		}
	}
}

// invalidate marks as stale the instances whose rows other programs have changed. The keys argument
// maps Concern names to instance keys.
func (l *loader) invalidate(keys map[string][]string, all bool) {
	for _, p := range l.env.sorted {
		if all && p.concern.Commands.Definition.Keep != nil {
			p.instances.InvalidateAll()
		}
	}
	for concern, some := range keys {
		for _, key := range some {
			if p := l.env.ownerOf(concern, key); p != nil {
				p.instances.Invalidate(key)
			}
		}
	}
}

// stale returns instances whose rows have to be read again.
func (l *loader) stale() (refs []instanceRef) {
	if l.env.nowMs < l.refreshMs {
		return nil
	}
	for _, p := range l.env.sorted {
		for _, key := range p.instances.StaleKeys(maxRefreshes - len(refs)) {
			refs = append(refs, instanceRef{p, key})
		}
	}
	return refs
}

// errNotLoaded returns the error for a visit whose instance could not be read. It omits the cause,
// which operators find in the log by the error id.
func errNotLoaded(v *rkcyv1.Visit, err error) *txn.Error {
	cause := txn.AsError(err)
	if cause.Code != errcode.Unavailable {
		return cause
	}
	s := firstStep(v, protocol.PlanIndex(v))
	message := "%s %q is not in memory, and the database is unavailable; try again later"
	if s.GetCommand() == txn.CommandCreate {
		message = "cannot check whether %s %q already exists, because the database is unavailable; try again later"
	}
	out := stepError(txn.Errorf(errcode.Unavailable, message, s.GetConcern(), s.GetKey()), s)
	if id, ok := cause.Details[errdetail.ErrorID]; ok {
		out = out.With(errdetail.ErrorID, id)
	}
	return out
}
