package engine

import (
	"cmp"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/sketch"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// minHotCount is the lowest count of a hot instance. Lower counts occur by chance when keys are uniform.
const minHotCount = 5

// heat learns which instances are written most often, from the transactions that start in the engine. Functions start
// in any partition, so those are a sample that includes the instances of other engines.
type heat struct {
	writes sketch.HotKeys
	// matters is set once a run has been suspended. Until then no transaction has needed an order, so nothing is counted.
	matters bool
	// calls is the buffer for the result of learn.
	calls []*rkcyv1.Step
}

// count counts a call if it writes an instance that may exist.
func (h *heat) count(s *rkcyv1.Step) {
	if s.GetAccess() == rkcyv1.Access_ACCESS_WRITE && !s.GetNewKey() {
		h.writes.Add(sketch.Key{Space: s.GetConcern(), Name: s.GetKey()})
	}
}

// order moves the hot hints to the end, the hottest last, and returns their number. A hint is hot if its instance is
// written at least 1.5 times as often as that of the coldest hint. Among instances that are equally popular, the order
// with the fewest hops is better.
func (h *heat) order(hints []*rkcyv1.Step) (hot uint32) {
	if len(hints) < 2 {
		return 0
	}
	type counted struct {
		hint  *rkcyv1.Step
		count int
	}
	all := make([]counted, 0, 8)
	for _, s := range hints {
		all = append(all, counted{s, h.writes.Count(sketch.Key{Space: s.GetConcern(), Name: s.GetKey()})})
	}
	byCount := func(a, b counted) int { return cmp.Compare(a.count, b.count) }
	threshold := max(minHotCount, slices.MinFunc(all, byCount).count*3/2)
	for i := range all {
		if all[i].count < threshold {
			all[i].count = 0 // keep the order
		} else {
			hot++
		}
	}
	slices.SortStableFunc(all, byCount)
	for i, c := range all {
		hints[i] = c.hint
	}
	return hot
}

// learn counts the calls of a transaction's first run. It returns those with which a function could start, one per
// instance. The list is valid until the next call.
func (h *heat) learn(r *run, out *txnfunc.Outcome) []*rkcyv1.Step {
	h.matters = h.matters || out.State == txnfunc.Suspended
	if !h.matters { // while every transaction ends in its first run, counting would only cost time
		return nil
	}
	if r.unit.GetFunction() == "" { // a single command has no order to choose, but shows which instances are hot
		h.count(r.unit)
		return nil
	}
	// A call that follows a result is no hint: a transaction that started there would have to come back for that result.
	calls := h.calls[:0]
	for _, s := range r.v.GetSteps() {
		// An added step follows from a call, so a transaction cannot start with it.
		if s.GetOwner() == "" && len(calls) < out.Independent {
			calls = append(calls, s)
		}
	}
	slices.SortFunc(calls, func(a, b *rkcyv1.Step) int { // the first call on each instance is a write, if there is one
		return cmp.Or(txnstate.CompareInstances(a, b), cmp.Compare(a.GetAccess(), b.GetAccess()))
	})
	calls = slices.CompactFunc(calls, txnstate.SameInstance)
	calls = calls[:min(len(calls), maxHints)]
	for _, s := range calls {
		h.count(s)
	}
	h.calls = calls
	return calls
}
