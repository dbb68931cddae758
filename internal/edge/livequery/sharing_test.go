package livequery

import (
	"context"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// roleTable has the roles of each user in the tenants "0" and "1".
type roleTable map[string][2]string

// seenBy returns the roles that a function reads, which asks for the second only if the first is that of an admin.
func (rt roleTable) seenBy(name string) [2]string {
	if roles := rt[name]; roles[0] == "ADMIN" {
		return roles
	}
	return [2]string{rt[name][0]}
}

// run stands in for a run of q, and checks who would get its result. Hub.mu must be held.
func (rt roleTable) run(t *testing.T, q *query, payer *Watcher) {
	t.Helper()
	q.stale = false
	q.begun++
	at := start{origin: payer.origin, audience: q.audience(payer), number: q.begun}
	reads, seen := &rkcyv1.ReadSet{}, rt.seenBy(payer.caller.Name)
	for tenant, role := range seen {
		check := &rkcyv1.RoleCheck{Tenant: strconv.Itoa(tenant), Role: role, Sharers: map[string]string{}}
		for _, name := range at.audience.Sharers {
			check.Sharers[name] = rt[name][tenant]
		}
		reads.Roles = append(reads.Roles, check)
		if role != "ADMIN" {
			break
		}
	}
	q.regroup(at, reads)
	for w := range q.watchers {
		if rt.seenBy(w.caller.Name) != seen || !at.audience.Invited(w.caller) {
			t.Fatalf("%s gets the run of %s", w.caller.Name, payer.caller.Name)
		}
		w.answered = true
	}
	clear(q.newcomers)
	q.merge()
}

func TestRegroupingOfLargeAudienceEnds(t *testing.T) {
	// Most users are viewers, who are too many for one run to check.
	const users, kinds, queriesOfKind = 700, 4, 3
	choices := [][2]string{{}, {"ADMIN"}, {"ADMIN", "VIEWER"}, {"VIEWER"}, {"VIEWER"}, {"VIEWER", "ADMIN"}, {"VIEWER", "VIEWER"}}
	h, roles, random := New(Config{}), roleTable{}, rand.New(rand.NewPCG(1, 2))
	var watchers []*Watcher
	defer h.Close()
	h.mu.Lock() // the goroutines of the queries wait until the test has ended
	defer func() {
		for _, w := range watchers {
			w.fail(context.Canceled)
		}
		h.mu.Unlock()
	}()
	for _, arrivals := range []int{users - 100, 1, 1, 98, 0, 0} {
		for range arrivals {
			w := &Watcher{hub: h, origin: origin{caller: txn.Caller{Name: strconv.Itoa(len(watchers)), EndUser: true}}}
			watchers = append(watchers, w)
			roles[w.caller.Name] = choices[random.IntN(len(choices))]
			h.join(w, txn.Step{Function: "board"}, h.firstKey(w))
		}
		for range 20 {
			w := watchers[random.IntN(len(watchers))]
			roles[w.caller.Name] = choices[random.IntN(len(choices))]
			w.query.invalidate()
		}
		for runs, before := 0, -1; runs > before; {
			before = runs
			for _, i := range random.Perm(len(watchers)) {
				if w := watchers[i]; w.query.stale || !w.answered {
					roles.run(t, w.query, w)
					runs++
				}
			}
			if runs > 100 {
				t.Fatalf("the watchers still move after %d runs", runs)
			}
		}
		if queries := slices.Concat(slices.Collect(maps.Values(h.queries))...); len(queries) > kinds*queriesOfKind {
			t.Errorf("%d watchers have %d queries", len(watchers), len(queries))
		}
	}
}

// memberQuery returns a current query of one member, whose run has read one instance. Hub.mu must be held.
func memberQuery(h *Hub, name string, result *Result) (*query, *Watcher) {
	key := queryKey{roles: "VIEWER"}
	q := newQuery(h, key, txn.Step{Function: "board"}, func() {})
	h.queries[key] = append(h.queries[key], q)
	w := &Watcher{hub: h, origin: origin{caller: txn.Caller{Name: name, EndUser: true}}, wake: make(chan struct{}, 1)}
	q.add(w)
	q.begun++
	q.deliver(result, q.begun)
	q.watching = h.watches.add(q, &rkcyv1.ReadSet{Instances: []uint64{1}, Versions: []uint64{1}})
	return q, w
}

func TestMergeLeavesNoLargeResultOutsideTheLimit(t *testing.T) {
	for size, keeps := range map[int]bool{10: true, 1 << 20: false} {
		h := New(Config{})
		h.mu.Lock()
		paused, _ := memberQuery(h, "ann", &Result{})
		paused.invalidate()
		q, w := memberQuery(h, "bob", &Result{Value: make([]byte, size)})
		q.merge()
		if w.query != paused || (w.result != nil) != keeps || h.stats.KeptBytes != 0 {
			t.Errorf("a result of %d bytes: merged is %t, kept is %t, and %d bytes are counted",
				size, w.query == paused, w.result != nil, h.stats.KeptBytes)
		}
		h.mu.Unlock()
		h.Close()
	}
}

func TestMergedWatcherGetsResultThatNeedsNoRun(t *testing.T) {
	h := New(Config{})
	defer h.Close()
	h.mu.Lock()
	to, _ := memberQuery(h, "ann", &Result{Version: 1})
	q, w := memberQuery(h, "bob", &Result{Version: 1})
	q.merge()
	to.successor = &Result{Version: 2}
	h.mu.Unlock()
	if _, stale := to.due(); stale || w.result.Version != 2 {
		t.Errorf("the watcher has version %d, want 2; stale is %t", w.result.Version, stale)
	}
}
