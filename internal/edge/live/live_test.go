package live_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func user(name string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: "p", EndUser: true}
}

func of(owner, fullname string) *rpgv1.Character {
	return &rpgv1.Character{Owner: owner, Fullname: fullname}
}

// run calls fn with a world whose Concern has the given rule, and an edge.
func run(t *testing.T, v *rkcyv1.Visibility, fn func(t *testing.T, w *world, h *live.Hub)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, concern.Definition{Visibility: v})
		fn(t, w, w.edge(0))
	})
}

func wantCode(t *testing.T, err error, code errcode.Code) {
	t.Helper()
	if err == nil || txn.CodeOf(err) != code {
		t.Fatalf("got %v, want the code %v", err, code)
	}
}

func TestListStartsWithChangesThatTheDatabaseLacks(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		for _, key := range []string{"stays", "moves", "deleted", "replaced", "replaced", "late"} {
			w.put(key, of("ann", "old"))
		}
		w.apply()
		w.put("moves", of("bob", ""))
		w.put("deleted", nil)
		w.put("replaced", nil)
		w.put("replaced", of("ann", "new"))
		w.put("created", of("ann", ""))
		w.afterQuery = func() { // the tracker must keep this change although the database has it
			w.put("late", nil)
			w.apply()
			time.Sleep(5 * time.Second)
		}
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		time.Sleep(6 * time.Second)
		c.expect("RESET, CURRENT created, CURRENT replaced, CURRENT stays, CAUGHT_UP")
		if version, got := c.row("replaced"); version != 1 || got.GetFullname() != "new" {
			t.Errorf("the replaced instance is %v in version %d", got, version)
		}
		w.put("moves", of("ann", ""))
		c.expect("ADDED moves")
		w.put("stays", of("ann", "new"))
		c.expect("CHANGED stays")
		w.put("stays", of("bob", "new"))
		c.expect("REMOVED stays")
		w.put("stays", nil)
		w.put("", nil) // an internal record
		c.expect("")
	})
}

func TestResumedListWaitsForALaggingReader(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		for _, key := range []string{"a", "b", "c", "d"} {
			w.put(key, of("ann", "old"))
		}
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("RESET, CURRENT a, CURRENT b, CURRENT c, CURRENT d, CAUGHT_UP")
		c.disconnect()
		w.do(func() { w.stalled = true })
		w.put("a", of("bob", "old"))
		w.put("b", of("ann", "new"))
		w.put("c", nil)
		w.put("c", of("ann", "new")) // the same version as before
		w.put("e", of("ann", ""))
		c.subscribe(h).expect("")
		w.do(func() { w.stalled = false })
		c.expect("REMOVED a, CHANGED b, CHANGED c, ADDED e, CAUGHT_UP")
		w.apply()
		c.subscribe(w.edge(0)).expect("CAUGHT_UP") // rows from the database have the same positions
	})
}

func TestSlowClientGetsLatestRows(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		slow, fast := w.client(txn.Caller{}, "owner=ann").subscribe(h), w.client(txn.Caller{}, "owner=bob").subscribe(h)
		slow.expect("RESET, CAUGHT_UP")
		resume := slow.block()
		w.put("a", of("ann", ""))
		synctest.Wait()
		for i := range 2000 {
			w.put("a", of("ann", fmt.Sprint(i)))
			w.put(fmt.Sprint(i), of("ann", ""))
			w.put(fmt.Sprint(i), nil)
		}
		w.put("b", of("bob", ""))
		fast.expect("RESET, CAUGHT_UP, ADDED b")
		resume()
		slow.expect("ADDED a, CHANGED a")
		if _, got := slow.row("a"); got.GetFullname() != "1999" {
			t.Errorf("got %v", got)
		}
	})
}

// A reader that has fallen behind must not wait for the clients after each change.
func TestBacklogIsDispatchedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dispatched atomic.Int32
		w := newWorld(t, concern.Definition{Visibility: &rkcyv1.Visibility{Custom: true}, Level: func(txn.Caller, proto.Message) concern.Level {
			dispatched.Add(1)
			return concern.Full
		}})
		c := w.client(user("ann"), "").subscribe(w.edge(0))
		c.expect("RESET, CAUGHT_UP")
		w.do(func() { w.stalled = true })
		for i := range 100 {
			w.put("a", of("ann", fmt.Sprint(i)))
		}
		w.do(func() { w.stalled = false })
		c.expect("ADDED a")
		if _, got := c.row("a"); got.GetFullname() != "99" || dispatched.Load() > 5 {
			t.Errorf("got %v after %d evaluations of the rule", got, dispatched.Load())
		}
	})
}

func TestDuplicateAndOvertakingChangesAreSkipped(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *live.Hub) {
		first := w.put("a", of("ann", ""))
		w.put("a", nil)
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("RESET, CAUGHT_UP")
		w.do(func() {
			w.append(first)
			first.Sequence += 3
			w.append(first)
		})
		c.expect("")
		w.put("a", of("ann", ""))
		c.expect("ADDED a")
	})
}

func TestListEndsIfChangesAreMissing(t *testing.T) {
	for cause, damage := range map[string]func(*world, record.Record){
		"deleted": func(w *world, _ record.Record) { w.first = 2 },
		"corrupt": func(w *world, r record.Record) { w.log[r.Partition][r.Sequence-1].Value = []byte{0xff} },
	} {
		t.Run(cause, func(t *testing.T) {
			run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
				w.put("a", of("ann", ""))
				c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
				c.expect("RESET, CURRENT a, CAUGHT_UP")
				w.do(func() { w.stalled = true })
				r := w.put("a", of("bob", ""))
				w.put("a", nil)
				w.apply()
				w.do(func() {
					damage(w, r)
					w.stalled = false
				})
				wantCode(t, c.failure(), errcode.Unavailable)
				c.subscribe(h).expect("REMOVED a, CAUGHT_UP")
			})
		})
	}
}

func TestListsEndIfTheLastRecordsWereDeleted(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		w.put("a", of("ann", ""))
		running := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		running.expect("RESET, CURRENT a, CAUGHT_UP")
		w.do(func() { w.stalled = true })
		w.put("a", nil)
		w.apply()
		w.do(func() { w.first, w.stalled = 2, false }) // no record follows that would reveal the gap
		later := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		time.Sleep(time.Minute)
		wantCode(t, later.failure(), errcode.Unavailable)
		wantCode(t, running.failure(), errcode.Unavailable)
		running.subscribe(h).expect("REMOVED a, CAUGHT_UP")
	})
}

func TestListWaitsForTheChangesOfItsSnapshot(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *live.Hub) {
		w.put("a", of("ann", ""))
		w.client(txn.Caller{}, "owner=bob").subscribe(h).expect("RESET, CAUGHT_UP")
		w.do(func() { w.stalled, w.deposed = true, true })
		w.put("a", nil)
		w.apply()
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("")
		w.do(func() { w.stalled = false })
		c.expect("RESET, CAUGHT_UP")
	})
}

func TestOneUserDoesNotDelayTheListsOfOthers(t *testing.T) {
	run(t, &rkcyv1.Visibility{Public: true}, func(_ *testing.T, w *world, h *live.Hub) {
		w.queryTime = 200 * time.Millisecond
		var flood []*client
		for range 200 {
			flood = append(flood, w.client(user("ann"), "").subscribe(h))
		}
		synctest.Wait()
		namesake := user("ann")
		namesake.Tenant = "other"
		for _, other := range []txn.Caller{user("bob"), namesake} {
			c := w.client(other, "").subscribe(h)
			time.Sleep(2 * time.Second)
			c.expect("RESET, CAUGHT_UP")
		}
		time.Sleep(time.Minute)
		w.do(func() { w.queryTime = 0 })
		for _, c := range flood {
			if c.failure() != nil { // it has waited too long
				c.subscribe(h)
			}
			c.expect("RESET, CAUGHT_UP")
		}
	})
}

func TestRunningListDoesNotRetainThePositionsOfItsRequest(t *testing.T) {
	run(t, nil, func(t *testing.T, _ *world, h *live.Hub) {
		in := &edgev1.SubscribeListRequest{Concern: name, After: map[string]string{"gone": "x"}}
		err := h.Subscribe(t.Context(), in, live.Heartbeat{}, func(e *edgev1.ListEvent) error {
			if e.GetKey() != "gone" || in.GetAfter() != nil {
				t.Errorf("got %v while the request is %v", e, in)
			}
			return txn.Errorf(errcode.Cancelled, "done")
		})
		wantCode(t, err, errcode.Cancelled)
	})
}

func TestListDoesNotStartFromADatabaseBelowTheFloor(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, _ *live.Hub) {
		h := w.edge(2000)
		running := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		running.expect("RESET, CAUGHT_UP")
		w.do(func() { w.down = true })
		w.put("a", of("ann", ""))
		for i := range 20 { // the tail overflows
			w.put(fmt.Sprint(i), of("bob", ""))
		}
		time.Sleep(time.Minute)
		running.expect("ADDED a")
		c := w.client(txn.Caller{}, "owner=ann")
		wantCode(t, c.subscribe(w.edge(0)).failure(), errcode.Unavailable)
		w.do(func() { w.down = false })
		wantCode(t, c.subscribe(h).failure(), errcode.Unavailable)
		w.apply()
		c.subscribe(h).expect("RESET, CURRENT a, CAUGHT_UP")

		rows, position := w.rows, w.position
		w.put("a", nil)
		w.apply()
		time.Sleep(time.Second) // the tracker trims its tail
		c.expect("REMOVED a")
		w.do(func() { w.rows, w.position = rows, position }) // a backup is restored
		wantCode(t, c.subscribe(h).failure(), errcode.Unavailable)
	})
}

func TestQuietListHasHeartbeatsWhileTheDatabaseIsDown(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *live.Hub) {
		c := w.client(txn.Caller{}, "owner=ann")
		c.heartbeat = 15 * time.Second
		c.subscribe(h).expect("RESET, CAUGHT_UP")
		w.do(func() { w.down = true })
		time.Sleep(80 * time.Second)
		w.put("a", of("ann", ""))
		c.expect(strings.Repeat("HEARTBEAT, ", 5) + "ADDED a")
	})
}

func TestListResumesAfterRepartitioning(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		w.put("a", of("ann", ""))
		w.put("b", of("ann", ""))
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("RESET, CURRENT a, CURRENT b, CAUGHT_UP")
		old := w.config
		w.do(func() {
			w.config, w.log, w.numbers = proto.CloneOf(old), [partitions][]record.Record{}, [partitions]uint64{}
			w.config.Concerns[0].Generation, w.config.Concerns[0].Retired = 2, []*rkcyv1.RetiredGeneration{{Generation: 1, CutNumber: 1}}
		})
		wantCode(t, c.failure(), errcode.Unavailable)
		w.put("a", nil)
		wantCode(t, c.subscribe(h).failure(), errcode.Unavailable) // neither the database nor the new topic has b
		w.apply()
		c.subscribe(h).expect("REMOVED a, CAUGHT_UP")
		w.do(func() { w.config, w.log = old, [partitions][]record.Record{} }) // an edge that has missed the switch
		wantCode(t, c.subscribe(w.edge(0)).failure(), errcode.Unavailable)
	})
}

func TestListIsLimitedByItsVisibleRows(t *testing.T) {
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *live.Hub) {
		wantTooLarge := func(c *client) {
			t.Helper()
			if err := c.failure(); status.Code(err) != codes.ResourceExhausted || !strings.Contains(fmt.Sprint(status.Convert(err).Details()), "LIST_TOO_LARGE") {
				t.Fatalf("got %v", err)
			}
		}
		for i := range 1000 {
			w.put(fmt.Sprint(i), of("ann", ""))
		}
		c := w.client(user("ann"), "").subscribe(h)
		if err := c.failure(); err != nil || len(c.rows) != 1000 {
			t.Fatalf("got %d rows and the error %v", len(c.rows), err)
		}
		w.put("more", of("ann", ""))
		wantTooLarge(c)
		wantTooLarge(c.subscribe(h))
		w.apply()
		wantTooLarge(c.subscribe(w.edge(0)))
		bob := w.client(user("bob"), "").subscribe(h)
		bob.expect("RESET, CAUGHT_UP")
		for i := range 5 {
			w.put(fmt.Sprint("large", i), of("bob", strings.Repeat("x", 1<<20)))
		}
		wantTooLarge(bob)
	})
}

func TestPrivateFieldsDoNotAffectWhatOthersSee(t *testing.T) {
	var positions []string
	for _, secret := range []string{"x", "y"} {
		run(t, &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Private: []string{"fullname"}}, func(t *testing.T, w *world, h *live.Hub) {
			w.put("a", of("ann", secret))
			all := w.client(user("bob"), "").subscribe(h)
			all.expect("RESET, CURRENT a, CAUGHT_UP")
			positions = append(positions, all.rows["a"].GetPosition())
			for _, guess := range []string{"x", ""} {
				c := w.client(user("bob"), "fullname="+guess).subscribe(h)
				c.expect("RESET, CAUGHT_UP")
				w.put("a", of("ann", guess))
				c.expect("")
			}
			w.put("a", of("bob", secret))
			time.Sleep(time.Second) // lists that share an instance pause between sends
			if _, got := all.row("a"); got.GetFullname() != secret {
				t.Errorf("the new owner sees %v", got)
			}
			w.put("a", of("ann", secret))
			time.Sleep(time.Second)
			if _, got := all.row("a"); got.GetFullname() != "" {
				t.Errorf("the former owner sees %v", got)
			}
		})
	}
	if positions[0] != positions[1] {
		t.Errorf("the positions %q depend on a private field", positions)
	}
}

func TestForgedPositionsRevealNothing(t *testing.T) {
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *live.Hub) {
		w.put("hidden", of("ann", ""))
		w.put("own", of("bob", ""))
		owner, c := w.client(user("ann"), "").subscribe(h), w.client(user("bob"), "")
		owner.expect("RESET, CURRENT hidden, CAUGHT_UP")
		c.rows = map[string]*edgev1.ListEvent{"hidden": owner.rows["hidden"], "missing": owner.rows["hidden"], "own": {}}
		c.subscribe(h).expect("REMOVED hidden, REMOVED missing, CHANGED own, CAUGHT_UP")
		w.put("hidden", nil)
		c.expect("")
		for i := range 1000 {
			c.rows[fmt.Sprint(i)] = &edgev1.ListEvent{}
		}
		c.subscribe(h).expect("RESET, CURRENT own, CAUGHT_UP")
		err := h.Subscribe(txn.WithCaller(t.Context(), user("bob")), &edgev1.SubscribeListRequest{Concern: "other"}, live.Heartbeat{}, nil)
		wantCode(t, err, errcode.PermissionDenied)
	})
}

func TestListsShareOneReaderThatStopsWhenIdle(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *live.Hub) {
		wantReaders := func(n int) {
			t.Helper()
			time.Sleep(time.Minute)
			w.mu.Lock()
			defer w.mu.Unlock()
			if w.readers != n {
				t.Fatalf("the edge has %d readers, want %d", w.readers, n)
			}
		}
		a, b := w.client(txn.Caller{}, "owner=ann").subscribe(h), w.client(txn.Caller{}, "active=true").subscribe(h)
		wantReaders(1)
		a.disconnect()
		wantReaders(1)
		b.disconnect()
		wantReaders(0)
	})
}

// TestListsConvergeUnderRandomEvents compares each client's rows with an evaluation that shares no code with the hub.
func TestListsConvergeUnderRandomEvents(t *testing.T) {
	type character = rpgv1.Character
	rules := []struct {
		def concern.Definition
		// sees reports whether Ann sees an instance.
		sees func(*character) bool
	}{
		{concern.Definition{Visibility: &rkcyv1.Visibility{Public: true}}, func(*character) bool { return true }},
		{concern.Definition{Visibility: &rkcyv1.Visibility{Owner: []string{"owner", "fullname"}}}, func(c *character) bool { return c.GetOwner() == "ann" || c.GetFullname() == "ann" }},
		{concern.Definition{Visibility: &rkcyv1.Visibility{Tenant: "player_id"}}, func(c *character) bool { return c.GetPlayerId() == "p" }},
		{concern.Definition{Visibility: &rkcyv1.Visibility{Custom: true}, Level: func(_ txn.Caller, m proto.Message) concern.Level {
			return map[bool]concern.Level{true: concern.Full}[m.(*character).GetActive()] //nolint:forcetypeassert // the Concern has this type
		}}, (*character).GetActive},
	}
	filters := map[string]func(*character) bool{
		"":                        func(*character) bool { return true },
		"owner=bob":               func(c *character) bool { return c.GetOwner() == "bob" },
		"owner=":                  func(c *character) bool { return c.GetOwner() == "" },
		"active=true player_id=p": func(c *character) bool { return c.GetActive() && c.GetPlayerId() == "p" },
	}
	for seed := range uint64(20) {
		synctest.Test(t, func(t *testing.T) {
			rng, rule := rand.New(rand.NewPCG(seed, 1)), rules[seed%4] //nolint:gosec // a fixed seed makes the run reproducible
			pick := func(from ...string) string { return from[rng.IntN(len(from))] }
			w := newWorld(t, rule.def)
			edges := []*live.Hub{w.edge(0), w.edge(0)}
			var clients []*client
			for _, filter := range slices.Sorted(maps.Keys(filters)) {
				clients = append(clients, w.client(user("ann"), filter).subscribe(edges[0]), w.client(txn.Caller{}, filter).subscribe(edges[1]))
			}
			for range 10 {
				for range 40 {
					switch key, n := fmt.Sprint(rng.IntN(12)), rng.IntN(20); {
					case n < 10:
						w.put(key, &character{Owner: pick("ann", "bob", ""), Fullname: pick("ann", "x", "y"), PlayerId: pick("p", "q"), Active: n < 5})
					case n < 13:
						w.put(key, nil)
					case n < 15:
						w.apply()
					case n < 16:
						w.do(func() { w.stalled = !w.stalled })
					case n < 17:
						time.Sleep(300 * time.Millisecond)
					default:
						clients[rng.IntN(len(clients))].subscribe(edges[rng.IntN(len(edges))])
					}
				}
				w.do(func() { w.stalled = false })
				time.Sleep(time.Second)
				for _, c := range clients {
					w.compare(c, func(m *character) bool { return filters[c.filter](m) && (!c.caller.EndUser || rule.sees(m)) })
				}
			}
		})
	}
}

// compare checks that a client has the latest version of exactly the selected instances.
func (w *world) compare(c *client, selected func(*rpgv1.Character) bool) {
	w.t.Helper()
	if err := c.failure(); err != nil {
		w.t.Fatal(err)
	}
	n := 0
	for key, instance := range w.truth {
		want := &rpgv1.Character{}
		if err := proto.Unmarshal(instance.GetValue(), want); err != nil {
			w.t.Fatal(err)
		}
		if !selected(want) {
			continue
		}
		n++
		if version, got := c.row(key); version != instance.GetVersion() || !proto.Equal(got, want) {
			w.t.Fatalf("list %q of %q has %v in version %d, want %v in version %d", c.filter, c.caller.Name, got, version, want, instance.GetVersion())
		}
	}
	if len(c.rows) != n {
		w.t.Fatalf("list %q of %q has %d rows, want %d", c.filter, c.caller.Name, len(c.rows), n)
	}
}
