// Package txnplan has the rules for the steps of a transaction: limits, inputs, conditions, and how steps
// are grouped into visits. The builder and the engine both apply them. It imports only the wire format.
package txnplan

import (
	"cmp"
	"container/heap"
	"slices"
	"strings"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ManyVisits is how many visits a transaction has at most that is not large.
const ManyVisits = 16

// IsLarge reports whether a transaction has so many visits that they must not all go
// through the log, each with all that the others need: they are in order of (concern,
// partition, key), and processors load what is visited in one partition together.
func IsLarge(t *rkcyv1.Transaction) bool { return len(t.GetVisits()) > ManyVisits }

// plannedVisit is a visit while it is planned.
type plannedVisit struct {
	concern, key string
	partition    int32 // 0 unless there are many
	steps        []uint32
	after        []int // visits that must come before this one; some may be there twice
}

// Visits groups steps into visits. Steps on the same instance share a visit
// unless data that flows between instances forbids it; steps of one instance
// keep their order. Visits that no data ties to each other are put in order of
// (concern, key), so that transactions which need the same instances meet them
// in the same order and seldom have to die for each other.
//
// A step that calls another service has a visit of its own, behind all steps before it and before all
// behind it: reserve, pay, confirm.
//
// Handlers are pure and a transaction is atomic, so the order of independent
// steps shows only in which of several refusals is reported, and in how long each
// instance is held. Who cares says After to a Builder.
//
// after has the steps that were said to come before a step, by its index.
// router, where there is one, is for large transactions.
func Visits(steps []*rkcyv1.Step, after map[int][]uint32, router Locator) []*rkcyv1.VisitPlan {
	if len(steps) == 1 {
		return []*rkcyv1.VisitPlan{{Steps: []uint32{0}}}
	}
	type instance struct{ concern, key string }
	visits := make([]plannedVisit, 0, 4)
	visitOf := make([]int, len(steps))
	latest := make(map[instance]int, len(steps))
	var stack []int
	seen, search := make([]int, len(steps)), 0 // by visit, the last search that came to it
	// comesAfter reports whether visit a has to come after visit b.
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
	outside := -1 // the last step that calls another service, behind which all others run
	for i, s := range steps {
		at := instance{s.GetConcern(), s.GetKey()}
		// The step joins the latest visit of its instance, unless what it needs comes
		// from a visit that has to come after that one.
		v, ok := latest[at]
		sources := append(SourcesOf(s), after[i]...)
		if outside >= 0 {
			sources = append(sources, uint32(outside)) //nolint:gosec // < MaxSteps
		}
		if s.GetExternal() {
			for before := outside + 1; before < i; before++ {
				sources = append(sources, uint32(before)) //nolint:gosec // < MaxSteps
			}
			outside = i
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
		visits[v].steps = append(visits[v].steps, uint32(i)) //nolint:gosec // < MaxSteps
		visitOf[i] = v
	}
	if router != nil && len(visits) > ManyVisits {
		for i, v := range visits {
			// Whoever submits the transaction is told of a Concern that there is not.
			_, visits[i].partition, _ = router.Route(v.concern, v.key)
		}
	}
	return inOrder(visits)
}

// inOrder returns the visits in the order in which they run: of those that are free to,
// the smallest (concern, partition, key) first.
func inOrder(visits []plannedVisit) []*rkcyv1.VisitPlan {
	compare := func(a, b plannedVisit) int {
		return cmp.Or(strings.Compare(a.concern, b.concern), cmp.Compare(a.partition, b.partition), strings.Compare(a.key, b.key))
	}
	out := make([]*rkcyv1.VisitPlan, 0, len(visits))
	if !slices.ContainsFunc(visits, func(v plannedVisit) bool { return len(v.after) > 0 }) { // as usual, none has to wait
		slices.SortFunc(visits, compare)
		for _, v := range visits {
			out = append(out, &rkcyv1.VisitPlan{Steps: v.steps})
		}
		return out
	}
	rank := make([]int, len(visits)) // by visit, its place among all if none had to wait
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
			*free = append(*free, r) // ascending, so it is a heap
		}
	}
	for free.Len() > 0 {
		v := byRank[heap.Pop(free).(int)] //nolint:forcetypeassert // ranks has nothing else
		out = append(out, &rkcyv1.VisitPlan{Steps: visits[v].steps})
		for _, next := range before[v] {
			if waits[next]--; waits[next] == 0 {
				heap.Push(free, rank[next])
			}
		}
	}
	return out
}

// ranks is a heap of numbers, the smallest first.
type ranks []int

func (r ranks) Len() int           { return len(r) }
func (r ranks) Less(i, j int) bool { return r[i] < r[j] }
func (r ranks) Swap(i, j int)      { r[i], r[j] = r[j], r[i] }
func (r *ranks) Push(x any)        { *r = append(*r, x.(int)) } //nolint:forcetypeassert // only inOrder pushes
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

// IsSaga reports whether every visit of a transaction commits at once.
func IsSaga(t *rkcyv1.Transaction) bool { return t.GetMode() == rkcyv1.Mode_MODE_SAGA }

// Locator finds the partition of an instance. It has the same method as txn.Router.
type Locator interface {
	// Route returns the process topic of a Concern and the partition of a key
	// in it. An unknown Concern is an Error with errcode.Unimplemented.
	Route(concern, key string) (topic string, partition int32, err error)
}

// Router says where the instances of a Concern live. It is implemented by
// pkg/platform. Safe for concurrent use.
type Router interface {
	Locator
	// IdempotencyCoordinator returns the Concern whose partitions remember idempotency
	// keys, those of all requests: one key has one home, whatever it is used for.
	// It is the same as long as the platform exists.
	IdempotencyCoordinator() string
}
