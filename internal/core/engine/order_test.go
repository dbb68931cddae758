package engine

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// sendHinted submits a script that appends to each instance, as if its first run had found them as hints in that order.
// The last hot of them are hot.
func (x *table) sendHinted(hot uint32, instances ...string) *simTxn {
	s := &simTxn{id: x.nextID()}
	x.clock++
	var lines []string
	var hints []*rkcyv1.Step
	for _, at := range instances {
		step := parseLine(s.id, at+" Append").Step
		hints = append(hints, &rkcyv1.Step{Concern: step.Concern, Key: step.Key, Command: step.Command, Access: step.Access})
		lines = append([]string{at + " Append"}, lines...) // the function calls the hottest instance first
	}
	t := x.build(s.id, script(s.id, false, lines...), time.Hour)
	x.edge.txns[s.id] = s
	x.deliver(&rkcyv1.Visit{Txn: t, Attempt: 1, Hints: hints, HotHints: hot})
	return s
}

// finishWithout runs the engines until all transactions have committed, and fails if key of alpha is ever left locked.
// It returns the sum of the engines' statistics.
func (x *table) finishWithout(key string, all ...*simTxn) Stats {
	x.t.Helper()
	for range 20 {
		x.work("alpha")
		if x.part("alpha").locks.Held(key) {
			x.t.Fatalf("alpha/%s is locked", key)
		}
		x.work("beta")
	}
	for _, s := range all {
		if s.response == nil || s.response.GetError() != nil {
			x.t.Errorf("%v has the response %v", s.id, s.response)
		}
	}
	x.wantFree()
	return x.engines["alpha"].engine.env.stats.Add(x.engines["beta"].engine.env.stats)
}

func TestCoordinatorDoesNotLockItsHotInstance(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.heatUp("alpha", "k0", manyWrites)
	x.finishWithout("k0", x.submitAs(keyed, "alpha/k0 Append", "beta/k0 Append"))
}

func TestCoordinatorStartsWithItsColdInstance(t *testing.T) {
	x := newTable(t)
	if s := x.finishWithout("", x.submitAs(keyed, "beta/k0 Append", "alpha/k0 Append")); s.Hops != 1 {
		t.Errorf("%d hops, want 1", s.Hops)
	}
}

// Starting at the second instance would take two more hops, because its call needs the result of the first.
func TestHotInstanceIsLockedIfItsResultIsNeeded(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.heatUp("alpha", "k0", manyWrites)
	if s := x.finishWithout("", x.submitAs(keyed, "alpha/k0 Append", "beta/k0 Append <0")); s.Hops != 1 {
		t.Errorf("%d hops, want 1", s.Hops)
	}
}

func TestFirstRunSetsHints(t *testing.T) {
	x := newTable(t)
	x.submitAs(keyed, "beta/k2 Look", "beta/k1 Look", "beta/k0 Look", "beta/k1 Append", "beta/k3 Append <0")
	x.work("alpha")
	v := x.lastVisit("beta")
	var got []string
	for _, h := range v.GetHints() {
		got = append(got, h.GetKey()+" "+h.GetAccess().String()+string(h.GetPayload()))
	}
	if want := "k0 ACCESS_READ, k1 ACCESS_WRITE, k2 ACCESS_READ"; strings.Join(got, ", ") != want || len(v.GetSteps()) > 0 {
		t.Errorf("the hints are %q, want %q and no calls in %v", got, want, v)
	}
	var many []string
	for i := range 2 * maxHints {
		many = append(many, "beta/"+strings.Repeat("k", i+1)+" Look")
	}
	x.submitAs(request{key: "other"}, many...)
	x.work("alpha")
	if len(x.lastVisit("beta").GetHints()) != maxHints {
		t.Errorf("got %d hints, want %d", len(x.lastVisit("beta").GetHints()), maxHints)
	}
}

// An edge does not know the instances of a function, so the engine keeps one instance from filling it.
func TestHotInstanceCannotFillEdge(t *testing.T) {
	for name, lines := range map[string][]string{"without locks": {"beta/k0 Append"}, "with a lock": {"alpha/k1 Look", "beta/k0 Append"}} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			x.engines["beta"].engine.env.cfg.EdgeWaiters = 3
			holder := x.sendHinted(0, "beta/k0", "alpha/k0")
			x.work("beta")
			visit := x.hide("alpha")
			var all []*simTxn
			for range 5 {
				all = append(all, x.send(time.Hour, append(lines, "beta/k1 Look")...))
			}
			others := []*simTxn{x.submitAs(request{accepted: true}, lines...), x.send(time.Hour, "beta/k0 Look")}
			x.rest()
			for _, s := range all[3:] {
				wantCode(t, s, errcode.ResourceExhausted)
			}
			x.show(visit)
			x.finishWithout("", slices.Concat(all[:3], others, []*simTxn{holder})...)
		})
	}
}

// The transactions of a busy edge do not wait for a paused partition, unless they are accepted work or have effects.
func TestPausedPartitionCannotFillEdge(t *testing.T) {
	x := newTable(t)
	x.engines["alpha"].engine.env.cfg.Paused = func(concern string, _ int32) bool { return concern == "beta" }
	both := []string{"alpha/k0 Look", "beta/k0 Append"}
	refused := []*simTxn{x.submitAs(request{busy: true}, both...), x.submitAs(request{busy: true, key: "k"}, "beta/k0 Append")}
	running := x.submitAs(request{busy: true}, "alpha/k1 Append")
	waiting := []*simTxn{
		x.submitAs(request{}, both...), x.submitAs(request{busy: true, accepted: true}, both...),
		x.submitAs(request{busy: true, saga: true}, "alpha/k1 Append", "beta/k1 Append"),
	}
	for range 4 {
		x.work("alpha")
	}
	for _, s := range refused {
		wantCode(t, s, errcode.Unavailable)
	}
	wantCode(t, running, 0)
	for _, s := range waiting {
		wantRunning(t, s)
	}
	x.engines["alpha"].engine.env.cfg.Paused = nil
	waiting = append(waiting, x.submitAs(request{key: "k"}, "beta/k0 Append"))
	x.restAll()
	for _, s := range waiting {
		wantCode(t, s, 0)
	}
	x.wantFree()
}

func TestHotInstanceIsPostponedForAnotherWorker(t *testing.T) {
	x := newTable(t)
	x.finishWithout("k0", x.sendHinted(1, "alpha/k1", "beta/k0", "alpha/k0"))
}

func TestFirstVisitWaitsForBusyInstanceWithoutLocks(t *testing.T) {
	x := newTable(t)
	holder := x.sendHinted(0, "alpha/k1", "beta/k0")
	if s := x.finishWithout("k0", holder, x.send(time.Hour, "alpha/k0 Append", "alpha/k1 Append")); s.Restarts != 0 || s.LockWaits != 1 {
		t.Errorf("%d restarts and %d waits, want 0 and 1", s.Restarts, s.LockWaits)
	}
}

// A transaction that has waited for its hot instance must not lock it and then wait for a colder one.
func TestWaiterLeavesHotInstanceIfColdOneIsBusy(t *testing.T) {
	x := newTable(t)
	first := x.sendHinted(0, "alpha/k0", "beta/k0")
	waiter := x.sendHinted(1, "alpha/k1", "alpha/k0")
	x.work("alpha")
	second := x.sendHinted(0, "alpha/k1", "beta/k1")
	x.work("beta")
	x.finishWithout("k0", first, waiter, second)
}

// With both sides hot, each transaction holds one lock for one round trip, so the queues drain at that pace.
func TestQueuesDrainWhenBothSidesAreHot(t *testing.T) {
	x := newTable(t)
	order := []string{"beta/k1", "alpha/k1", "beta/k0", "alpha/k0"} // from the coldest to the hottest
	var all []*simTxn
	for i := range 120 {
		cold := i % 3
		all = append(all, x.sendHinted(1, order[cold], order[cold+1+i/3%(3-cold)]))
	}
	for range len(all) {
		x.work("alpha")
		x.work("beta")
	}
	if s := x.finishWithout("k0", all...); s.Restarts > uint64(len(all)) {
		t.Errorf("%d transactions restarted %d times", len(all), s.Restarts)
	}
}
