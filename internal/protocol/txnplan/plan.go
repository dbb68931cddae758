// Package txnplan implements the rules for the steps of a transaction: limits, inputs, conditions,
// and the grouping of steps into visits. Both the builder and the engine use it, so it must not
// import package txn.
package txnplan

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ManyVisits is the number of visits above which a transaction is large.
const ManyVisits = 16

// IsLarge reports whether t has more than ManyVisits visits. Sending each of them through the log
// with the whole transaction would be too expensive. They are therefore sorted by (concern,
// partition, key), and a processor loads all instances in a partition at once.
func IsLarge(t *rkcyv1.Transaction) bool { return len(t.GetVisits()) > ManyVisits }

// plannedVisit is a visit under construction.
type plannedVisit struct {
	concern, key string
	partition    int32 // 0 unless the transaction is large
	steps        []uint32
	after        []int // visits that must precede this one; may contain duplicates
}

// Visits groups steps into visits and orders the visits.
//
// Steps on the same instance keep their order, and share a visit unless one of them depends on a
// visit in between. Independent visits are sorted by (concern, key), so that transactions lock
// common instances in the same order and rarely restart. An external call gets a separate visit,
// after all earlier steps and before all later ones.
//
// Handlers are pure and transactions are atomic, so the order of independent steps affects only
// which of several errors is reported and how long each instance is locked.
//
// after maps a step index to the steps that must precede it (see txn.After). router may be nil; it
// is used to sort a large transaction by partition.
func Visits(steps []*rkcyv1.Step, after map[int][]uint32, router Locator) []*rkcyv1.VisitPlan {
	if len(steps) == 1 {
		return []*rkcyv1.VisitPlan{{Steps: []uint32{0}}}
	}
	type instance struct{ concern, key string }
	visits := make([]plannedVisit, 0, 4)
	visitOf := make([]int, len(steps))
	latest := make(map[instance]int, len(steps))
	var stack []int
	seen, search := make([]int, len(steps)), 0 // seen[v] is the last search that reached visit v
	// comesAfter reports whether the visit with index a depends on the visit with index b, directly
	// or indirectly.
	comesAfter := func(a, b int) bool {
		search++
		stack = append(stack[:0], a)
		for len(stack) > 0 {
			n := stack[len(stack)-1]
			stack = stack[:len(stack)-1]
			for _, d := range visits[n].after {
				if d == b {
					return true
				}
				if seen[d] != search {
					seen[d] = search
					stack = append(stack, d)
				}
			}
		}
		return false
	}
	external := -1 // index of the latest external call, which all later steps must follow
	for i, s := range steps {
		at := instance{s.GetConcern(), s.GetKey()}
		// Add the step to the latest visit to its instance, unless that would create a cycle: the
		// step may need a result from another visit that itself depends on the latest one.
		v, ok := latest[at]
		sources := append(SourcesOf(s), after[i]...)
		if external >= 0 {
			sources = append(sources, uint32(external)) //nolint:gosec // the value is at most MaxSteps
		}
		if s.GetExternal() {
			for before := external + 1; before < i; before++ {
				sources = append(sources, uint32(before)) //nolint:gosec // the value is at most MaxSteps
			}
			external = i
		}
		alone := s.GetExternal() || ok && steps[visits[v].steps[0]].GetExternal()
		if !ok || alone || slices.ContainsFunc(sources, func(from uint32) bool { return comesAfter(visitOf[from], v) }) {
			own := plannedVisit{concern: at.concern, key: at.key}
			if ok {
				own.after = append(own.after, v)
			}
			visits = append(visits, own)
			v = len(visits) - 1
			latest[at] = v
		}
		for _, from := range sources {
			if d := visitOf[from]; d != v {
				visits[v].after = append(visits[v].after, d)
			}
		}
		visits[v].steps = append(visits[v].steps, uint32(i)) //nolint:gosec // the value is at most MaxSteps
		visitOf[i] = v
	}
	if router != nil && len(visits) > ManyVisits {
		for i, v := range visits {
			// An unknown Concern is reported later, when the transaction is routed.
			_, visits[i].partition, _ = router.Route(v.concern, v.key)
		}
	}
	return inOrder(visits)
}

// inOrder sorts the visits topologically. Among the visits that are ready to run, it picks the
// smallest (concern, partition, key) first.
func inOrder(visits []plannedVisit) []*rkcyv1.VisitPlan {
	compare := func(a, b plannedVisit) int {
		return cmp.Or(strings.Compare(a.concern, b.concern), cmp.Compare(a.partition, b.partition), strings.Compare(a.key, b.key))
	}
	out := make([]*rkcyv1.VisitPlan, 0, len(visits))
	if !slices.ContainsFunc(visits, func(v plannedVisit) bool { return len(v.after) > 0 }) { // common case: no dependencies
		slices.SortFunc(visits, compare)
		for _, v := range visits {
			out = append(out, &rkcyv1.VisitPlan{Steps: v.steps})
		}
		return out
	}
	rank := make([]int, len(visits)) // rank[v] is the position of visit v, ignoring dependencies
	byRank := make([]int, len(visits))
	for v := range byRank {
		byRank[v] = v
	}
	slices.SortStableFunc(byRank, func(a, b int) int { return compare(visits[a], visits[b]) })
	waits, before := make([]int, len(visits)), make([][]int, len(visits))
	free := &ranks{}
	for r, v := range byRank {
		rank[v] = r
		waits[v] = len(visits[v].after)
		for _, d := range visits[v].after {
			before[d] = append(before[d], v)
		}
		if waits[v] == 0 {
			*free = append(*free, r) // an ascending slice is a valid heap
		}
	}
	for free.Len() > 0 {
		v := byRank[heap.Pop(free).(int)] //nolint:forcetypeassert // ranks holds only ints
		out = append(out, &rkcyv1.VisitPlan{Steps: visits[v].steps})
		for _, next := range before[v] {
			if waits[next]--; waits[next] == 0 {
				heap.Push(free, rank[next])
			}
		}
	}
	return out
}

// ranks is a min-heap of ints.
type ranks []int

func (r ranks) Len() int           { return len(r) }
func (r ranks) Less(i, j int) bool { return r[i] < r[j] }
func (r ranks) Swap(i, j int)      { r[i], r[j] = r[j], r[i] }
func (r *ranks) Push(x any)        { *r = append(*r, x.(int)) } //nolint:forcetypeassert // only inOrder calls Push, always with an int
func (r *ranks) Pop() any {
	last := (*r)[len(*r)-1]
	*r = (*r)[:len(*r)-1]
	return last
}

// SourcesOf returns the steps whose results a step uses.
func SourcesOf(s *rkcyv1.Step) []uint32 {
	if len(s.GetInputs()) == 0 && len(s.GetSkipWhen()) == 0 {
		return nil
	}
	var from []uint32
	for _, in := range s.GetInputs() {
		from = append(from, in.GetFromStep())
	}
	for _, c := range s.GetSkipWhen() {
		from = append(from, c.GetFromStep())
	}
	return from
}

// IsSaga reports whether t is a saga, in which every visit commits immediately.
func IsSaga(t *rkcyv1.Transaction) bool { return t.GetMode() == rkcyv1.Mode_MODE_SAGA }

// Locator finds the partition of an instance. It has the same method as txn.Router.
type Locator interface {
	// Route returns the process topic of a Concern and the partition of key in that topic. For an
	// unknown Concern, it returns an error with errcode.Unimplemented.
	Route(concern, key string) (topic string, partition int32, err error)
}

// Router maps instances and idempotency keys to partitions. Package topology implements it.
// Implementations must be safe for concurrent use.
type Router interface {
	Locator
	// IdempotencyCoordinator returns the Concern whose partitions store the idempotency records of
	// all requests. A key thus has one coordinator partition, regardless of the request that uses
	// it. The result never changes during the life of a platform.
	IdempotencyCoordinator() string
}
