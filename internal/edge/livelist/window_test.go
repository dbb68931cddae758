package livelist_test

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

type character = rpgv1.Character

func rich(owner string, gold int) *character {
	return &character{Owner: owner, Currency: &rpgv1.Currency{Gold: int64(gold)}}
}

// ladder returns the characters k<from> to k<to-1>, whose gold is their number, or their deletions.
func ladder(from, to int, exists bool) map[string]*character {
	out := map[string]*character{}
	for i := from; i < to; i++ {
		out[fmt.Sprint("k", i)] = map[bool]*character{true: rich("ann", i)}[exists]
	}
	return out
}

func (w *world) wantQueries(queries, scanned int) {
	w.t.Helper()
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.queries != queries || w.scanned > scanned {
		w.t.Errorf("%d queries have read %d rows, want %d queries and at most %d rows", w.queries, w.scanned, queries, scanned)
	}
}

func TestWindowRefillsWithoutShowingAShortList(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		w.commit(ladder(0, 3000, true))
		w.apply()
		c := w.client(txn.Caller{}, "currency.gold >= 10").first(2, "currency.gold").subscribe(h)
		c.expect("[k10 k11]")
		w.put("k10", rich("ann", 2000))
		c.expect("[-k10 k12]")
		w.put("k2500", rich("ann", 11))
		c.expect("[-k12 k2500]")
		w.put("k2999", rich("ann", 50))
		c.expect("")
		w.wantQueries(1, 50)

		w.do(func() { w.queryTime = time.Second })
		w.commit(ladder(0, 1200, false)) // the database still has these rows
		c.expect("")
		late := w.client(txn.Caller{}, "currency.gold >= 10").first(2, "currency.gold").subscribe(h)
		w.put("k2500", nil)
		late.expect("")
		time.Sleep(2 * time.Second)
		c.expect("[-k11 -k2500 k2999 k1200]")
		late.expect("[k2999 k1200]")
		w.wantQueries(2, 1300)

		w.do(func() { w.down = true })
		w.commit(ladder(1200, 1300, false))
		wantCode(t, c.failure(), errcode.Unavailable)
	})
}

// The rows between the snapshot's last and a recent change are unknown, so that change must not fill the window.
func TestLoadRepeatsIfItsRowsLeaveMeanwhile(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *livelist.Hub) {
		w.commit(ladder(0, 100, true))
		w.apply()
		w.put("far", rich("ann", 500))
		w.afterQuery = func() {
			w.commit(ladder(0, 60, false))
			time.Sleep(time.Second)
		}
		c := w.client(txn.Caller{}, "").first(1, "currency.gold").subscribe(h)
		time.Sleep(2 * time.Second)
		c.expect("[k60]")
	})
}

func TestTransactionWaitsForAllItsChanges(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *livelist.Hub) {
		c := w.client(txn.Caller{}, "").subscribe(h)
		c.expect("[]")
		w.do(func() { w.slow = map[int32]bool{logrecord.PartitionFor([]byte("k0"), partitions): true} })
		w.commit(ladder(0, 6, true))
		c.expect("")
		w.do(func() { w.slow = nil })
		c.expect("[k0 k1 k2 k3 k4 k5]")
		w.do(func() { w.change("k0", nil) })
		c.expect("") // the rest of its transaction may follow until it is reported
		w.put("k1", nil)
		c.expect("[-k0 -k1]")
		w.do(func() { w.unresolved = []*rkcyv1.Attempt{{Number: 0}} })
		w.put("k2", nil)
		c.expect("") // the cut is torn
		w.do(func() { w.unresolved = nil })
		w.put("k3", nil)
		c.expect("[-k2 -k3]")
	})
}

func TestSubscribersOfAPublicListShareItsWork(t *testing.T) {
	for _, n := range []int{3, 300} {
		run(t, &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Shows: testkit.AllBut(newCharacter(), "fullname")},
			func(t *testing.T, w *world, h *livelist.Hub) {
				w.commit(ladder(0, 100, true))
				w.apply()
				var clients []*client
				for i := range n {
					clients = append(clients, w.client(user(fmt.Sprint("u", i)), "").first(1, "currency.gold desc").subscribe(h))
				}
				synctest.Wait()
				w.commit(ladder(20, 100, false))
				time.Sleep(time.Second)
				own := rich("u0", 500)
				own.Fullname = "secret"
				w.put("own", own)
				synctest.Wait()
				if waiting := slices.ContainsFunc(clients, func(c *client) bool { return c.received() < 3 }); waiting != (n > 100) {
					t.Errorf("it is %t that some of %d subscribers wait for the pace", waiting, n)
				}
				time.Sleep(time.Second)
				events := map[*dispatch.Prepared]bool{}
				for i, c := range clients {
					c.expect("[k99] [-k99 k19] [-k19 own]")
					if _, got := c.row("own"); (got.GetFullname() != "") != (i == 0) {
						t.Errorf("user %d sees %v", i, got)
					}
					for _, e := range c.events {
						events[e] = true
					}
				}
				if len(events) != 4 { // each is encoded once
					t.Errorf("%d subscribers have received %d distinct events, want one per update and one for the owner", n, len(events))
				}
				w.wantQueries(2, 140)
			})
	}
}

func TestHiddenInstancesDoNotAffectAWindow(t *testing.T) {
	run(t, &rkcyv1.Visibility{Tenant: "player_id"}, func(_ *testing.T, w *world, h *livelist.Hub) {
		w.put("visible", &character{PlayerId: "p"})
		w.commit(ladder(1, 100, true))
		w.apply()
		outsider := user("ann")
		outsider.Tenant = "q"
		c := w.client(user("ann"), "").first(1, "currency.gold desc").subscribe(h)
		c.expect("[visible]")
		w.client(outsider, "").first(1, "currency.gold desc").subscribe(h).expect("[]")
		w.commit(ladder(1, 100, false))
		w.commit(ladder(100, 200, true))
		c.expect("")
		w.wantQueries(2, 200)
	})
}

// model evaluates a live list, and shares no code with the hub.
type model struct {
	filter, orderBy string
	limit           uint32
	matches         func(*character) bool
	compare         func(a, b *character) int
}

func (m model) evaluate(all []*character, sees func(*character) bool) string {
	rows := slices.DeleteFunc(slices.Clone(all), func(c *character) bool { return !m.matches(c) || !sees(c) })
	slices.SortFunc(rows, m.compare)
	return describe(rows[:min(len(rows), int(cmp.Or(m.limit, 1000)))])
}

func describe(rows []*character) (text string) {
	for _, c := range rows {
		text += fmt.Sprint(c.GetId(), c.GetOwner(), c.GetFullname(), c.GetPlayerId(), c.GetActive(), c.GetCurrency().GetGold(), "; ")
	}
	return text
}

func models() []model {
	gold := func(c *character) int64 { return c.GetCurrency().GetGold() }
	byKey := func(a, b *character) int { return cmp.Compare(a.GetId(), b.GetId()) }
	byGold := func(a, b *character) int { return cmp.Or(cmp.Compare(gold(a), gold(b)), byKey(a, b)) }
	all := func(*character) bool { return true }
	return []model{
		{"", "", 0, all, byKey},
		{"active = true AND player_id = p", "", 0, func(c *character) bool { return c.GetActive() && c.GetPlayerId() == "p" }, byKey},
		{"", "currency.gold", 3, all, byGold},
		{"owner IN (bob, nobody, ann, bob)", "currency.gold", 5,
			func(c *character) bool { return c.GetOwner() == "ann" || c.GetOwner() == "bob" }, byGold},
		{"owner != bob", "currency.gold desc", 10, func(c *character) bool { return c.GetOwner() != "bob" },
			func(a, b *character) int { return cmp.Or(cmp.Compare(gold(b), gold(a)), byKey(a, b)) }},
		{"active = true AND currency.gold < 60", "currency.gold", 1,
			func(c *character) bool { return c.GetActive() && gold(c) < 60 }, byGold},
	}
}

// Every update of every client must be the list after some transaction, and no earlier than its previous update.
func TestWindowsFollowRandomTransactions(t *testing.T) {
	rules := []struct {
		def rkcyimpl.Concern
		// sees reports whether Ann sees an instance.
		sees func(*character) bool
	}{
		{rkcyimpl.Concern{Visibility: &rkcyv1.Visibility{Public: true}}, func(*character) bool { return true }},
		{rkcyimpl.Concern{Visibility: &rkcyv1.Visibility{Owner: []string{"owner", "fullname"}}}, func(c *character) bool {
			return c.GetOwner() == "ann" || c.GetFullname() == "ann"
		}},
		{rkcyimpl.Concern{Visibility: &rkcyv1.Visibility{Tenant: "player_id"}},
			func(c *character) bool { return c.GetPlayerId() == "p" }},
		{rkcyimpl.Concern{Visibility: &rkcyv1.Visibility{Custom: true}, Level: func(_ txn.Caller, m proto.Message) concern.Level {
			return map[bool]concern.Level{true: concern.Full}[m.(*character).GetActive()]
		}}, (*character).GetActive},
	}
	for seed := range map[bool]uint64{true: 4, false: 40}[testing.Short()] {
		synctest.Test(t, func(t *testing.T) {
			rule := rules[seed%4]
			r := &randomRun{world: newWorld(t, rule.def), rng: rand.New(rand.NewPCG(seed, 1)), history: [][]*character{nil}}
			r.edges, r.instances = []*livelist.Hub{r.edge(0), r.edge(0)}, map[string]*character{}
			var settled []func()
			for _, m := range models() {
				settled = append(settled, r.follow(m, user("ann"), rule.sees),
					r.follow(m, txn.Caller{}, func(*character) bool { return true }))
			}
			for range 6 {
				for range 25 {
					r.step()
				}
				r.do(func() { r.stalled, r.slow = false, nil })
				time.Sleep(10 * time.Second)
				for _, check := range settled {
					check()
				}
			}
		})
	}
}

type randomRun struct {
	*world
	rng       *rand.Rand
	edges     []*livelist.Hub
	clients   []*client
	instances map[string]*character

	// history holds the instances after each transaction.
	historyMu sync.Mutex
	history   [][]*character
}

// follow starts a client that checks its updates. The result checks that it has the latest state.
func (r *randomRun) follow(m model, caller txn.Caller, sees func(*character) bool) (settled func()) {
	c, at, got := r.client(caller, m.filter).first(m.limit, m.orderBy), 0, "nothing"
	c.check = func(rows []*edgev1.ListRow) {
		var instances []*character
		for _, row := range rows {
			instances = append(instances, r.decode(row.GetInstance()))
		}
		r.historyMu.Lock()
		defer r.historyMu.Unlock()
		got = describe(instances)
		i := slices.IndexFunc(r.history[at:], func(all []*character) bool { return m.evaluate(all, sees) == got })
		if i < 0 {
			r.t.Errorf("list %v of %q has a state that no transaction from %d on has left: %s", c.in, caller.Name, at, got)
		}
		at += max(i, 0)
	}
	r.clients = append(r.clients, c.subscribe(r.edges[0]))
	return func() {
		if err, want := c.failure(), m.evaluate(r.history[len(r.history)-1], sees); err != nil || got != want {
			r.t.Fatalf("list %v of %q has %s and the error %v, want %s", c.in, caller.Name, got, err, want)
		}
	}
}

func (r *randomRun) step() {
	switch n := r.rng.IntN(20); {
	case n < 10:
		r.transact()
	case n < 12:
		r.apply()
	case n < 13:
		r.do(func() { r.stalled = !r.stalled })
	case n < 14:
		r.do(func() { r.slow = map[int32]bool{r.rng.Int32N(partitions): true} })
	case n < 15:
		r.do(func() { r.slow, r.queryTime = nil, time.Duration(r.rng.IntN(100))*time.Millisecond })
	case n < 18:
		time.Sleep(200 * time.Millisecond)
	default:
		r.clients[r.rng.IntN(len(r.clients))].subscribe(r.edges[r.rng.IntN(len(r.edges))])
	}
}

// transact commits random changes. Some transactions delete a whole range, which makes windows refill.
func (r *randomRun) transact() {
	pick := func(from ...string) string { return from[r.rng.IntN(len(from))] }
	changes := map[string]*character{}
	if low := int64(r.rng.IntN(2) * 40); r.rng.IntN(5) == 0 {
		for key, c := range r.instances {
			if gold := c.GetCurrency().GetGold(); gold >= low && gold < low+60 {
				changes[key] = nil
			}
		}
	}
	for range r.rng.IntN(60) {
		c := rich(pick("ann", "bob", ""), r.rng.IntN(100))
		c.Id, c.Fullname, c.PlayerId, c.Active = fmt.Sprint(r.rng.IntN(150)), pick("ann", "x"), pick("p", "p", "q"), r.rng.IntN(4) > 0
		changes[c.GetId()] = c
	}
	for key, c := range changes {
		r.instances[key] = proto.CloneOf(c)
	}
	maps.DeleteFunc(r.instances, func(_ string, c *character) bool { return c == nil })
	r.historyMu.Lock()
	r.history = append(r.history, slices.Collect(maps.Values(r.instances)))
	r.historyMu.Unlock()
	r.commit(changes)
}

// Two windows disagree about a row if someone has changed it with SQL between their loads.
func TestRowThatWasChangedByHandDoesNotCorruptAWindow(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		w.commit(ladder(1, 4, true))
		w.apply()
		w.client(txn.Caller{}, "").first(5, "currency.gold").subscribe(h).expect("[k1 k2 k3]")
		w.do(func() {
			edited := rich("ann", 9)
			edited.Id = "k1"
			w.rows["k1"] = &rkcyv1.Instance{Version: 1, Value: w.encode(edited)}
		})
		c := w.client(txn.Caller{}, "").first(6, "currency.gold").subscribe(h)
		c.expect("[k2 k3 k1]")
		w.put("k3", nil)
		c.expect("[-k3]")
		w.put("k1", rich("ann", 1))
		c.expect("[k1]")
	})
}

// A nested field compares as unset if its column cannot be stored as JSON. Finding that out takes as long as encoding
// the column, so a user with many lists must not make the tracker repeat it.
func TestNestedFiltersShareTheWorkOnAChange(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		const lists, comparisons = 50, 16
		for i := range lists {
			w.client(txn.Caller{}, strings.Repeat("currency.gold < 0 OR ", comparisons-1)+
				fmt.Sprint("currency.gold < -", i+1)).subscribe(h).expect("[]")
		}
		allocations := testing.AllocsPerRun(5, func() {
			w.put("k", rich("ann", 1))
			synctest.Wait()
		})
		if allocations > lists*comparisons/2 {
			t.Errorf("a change has taken %v allocations", allocations)
		}
	})
}
