package livelist_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func user(name string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: "p", EndUser: true}
}

func of(owner, fullname string) *rpgv1.Character {
	return &rpgv1.Character{Owner: owner, Fullname: fullname}
}

// run calls fn with a world whose Concern has the given rule, and an edge.
func run(t *testing.T, v *rkcyv1.Visibility, fn func(t *testing.T, w *world, h *livelist.Hub)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t, rkcyimpl.Concern{Visibility: v})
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
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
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
		c.expect("[created replaced stays]")
		if r, got := c.row("replaced"); r.GetVersion() != 1 || got.GetFullname() != "new" {
			t.Errorf("the replaced instance is %v in version %d", got, r.GetVersion())
		}
		w.put("moves", of("ann", ""))
		c.expect("[moves]")
		w.put("stays", of("ann", "new"))
		c.expect("[stays]")
		w.put("stays", of("bob", "new"))
		c.expect("[-stays]")
		w.put("stays", nil)
		c.expect("")
	})
}

func TestResumedListWaitsForALaggingReader(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		for _, key := range []string{"a", "b", "c", "d"} {
			w.put(key, of("ann", "old"))
		}
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("[a b c d]")
		c.disconnect()
		w.do(func() { w.stalled = true })
		w.put("a", of("bob", "old"))
		w.put("b", of("ann", "new"))
		w.put("c", nil)
		w.put("c", of("ann", "new")) // the same version as before
		w.put("e", of("ann", ""))
		c.subscribe(h).expect("")
		w.do(func() { w.stalled = false })
		c.expect("[-a b c e]")
		w.apply()
		c.subscribe(w.edge(0)).expect("[]") // rows from the database have the same positions
	})
}

func TestSlowClientGetsLatestRows(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		slow, fast := w.client(txn.Caller{}, "owner=ann").subscribe(h), w.client(txn.Caller{}, "owner=bob").subscribe(h)
		slow.expect("[]")
		fast.expect("[]")
		resume := slow.block()
		w.put("a", of("ann", ""))
		synctest.Wait()
		for i := range 2000 {
			w.put("a", of("ann", fmt.Sprint(i)))
			w.put(fmt.Sprint(i), of("ann", ""))
			w.put(fmt.Sprint(i), nil)
		}
		w.put("b", of("bob", ""))
		fast.expect("[b]")
		resume()
		slow.expect("[a] [a]")
		if _, got := slow.row("a"); got.GetFullname() != "1999" {
			t.Errorf("got %v", got)
		}
	})
}

// A reader that has fallen behind must not wait for the clients after each change.
func TestBacklogIsDispatchedAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dispatched atomic.Int32
		w := newWorld(t, rkcyimpl.Concern{
			Visibility: &rkcyv1.Visibility{Custom: true}, Level: func(txn.Caller, proto.Message) concern.Level {
				dispatched.Add(1)
				return concern.Full
			},
		})
		c := w.client(user("ann"), "").subscribe(w.edge(0))
		c.expect("[]")
		w.do(func() { w.stalled = true })
		for i := range 100 {
			w.put("a", of("ann", fmt.Sprint(i)))
		}
		w.do(func() { w.stalled = false })
		c.expect("[a]")
		if _, got := c.row("a"); got.GetFullname() != "99" || dispatched.Load() > 5 {
			t.Errorf("got %v after %d evaluations of the rule", got, dispatched.Load())
		}
	})
}

func TestDuplicateAndOvertakingChangesAreSkipped(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *livelist.Hub) {
		first := w.put("a", of("ann", ""))
		w.put("a", nil)
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("[]")
		w.do(func() {
			w.append(first)
			first.Sequence += 3
			w.append(first)
		})
		c.expect("")
		w.put("a", of("ann", ""))
		c.expect("[a]")
	})
}

func TestListEndsIfChangesAreMissing(t *testing.T) {
	for cause, damage := range map[string]func(*world, logrecord.Record){
		"deleted": func(w *world, _ logrecord.Record) { w.first = 2 },
		"corrupt": func(w *world, r logrecord.Record) { w.log[r.Partition][r.Sequence-1].Value = []byte{0xff} },
	} {
		t.Run(cause, func(t *testing.T) {
			run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
				w.put("a", of("ann", ""))
				c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
				c.expect("[a]")
				w.do(func() { w.stalled = true })
				r := w.put("a", of("bob", ""))
				w.put("a", nil)
				w.apply()
				w.do(func() {
					damage(w, r)
					w.stalled = false
				})
				wantCode(t, c.failure(), errcode.Unavailable)
				c.subscribe(h).expect("[-a]")
			})
		})
	}
}

func TestListsEndIfTheLastRecordsWereDeleted(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		w.put("a", of("ann", ""))
		running := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		running.expect("[a]")
		w.do(func() { w.stalled = true })
		w.put("a", nil)
		w.apply()
		w.do(func() { w.first, w.stalled = 2, false }) // no record follows that would reveal the gap
		later := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		time.Sleep(time.Minute)
		wantCode(t, later.failure(), errcode.Unavailable)
		wantCode(t, running.failure(), errcode.Unavailable)
		running.subscribe(h).expect("[-a]")
	})
}

func TestListWaitsForTheChangesOfItsSnapshot(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *livelist.Hub) {
		w.put("a", of("ann", ""))
		w.client(txn.Caller{}, "owner=bob").subscribe(h).expect("[]")
		w.do(func() { w.stalled, w.deposed = true, true })
		w.put("a", nil)
		w.apply()
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("")
		w.do(func() { w.stalled = false })
		c.expect("[]")
	})
}

func TestOneUserDoesNotDelayTheListsOfOthers(t *testing.T) {
	run(t, &rkcyv1.Visibility{Public: true}, func(_ *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers()
		w.queryTime = 200 * time.Millisecond
		var flood []*client
		for i := range uint32(200) {
			flood = append(flood, w.client(user("ann"), "").first(i+1, "").subscribe(h))
		}
		synctest.Wait()
		namesake := user("ann")
		namesake.Tenant = "other"
		for _, other := range []txn.Caller{user("bob"), namesake} {
			c := w.client(other, "owner != "+other.Tenant).subscribe(h)
			time.Sleep(2 * time.Second)
			c.expect("[]")
		}
		time.Sleep(time.Minute)
		w.do(func() { w.queryTime = 0 })
		for _, c := range flood {
			if c.failure() != nil { // it has waited too long
				c.subscribe(h)
			}
			c.expect("[]")
		}
	})
}

func TestSubscribersShareTheCostOfRefills(t *testing.T) {
	run(t, &rkcyv1.Visibility{Public: true}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers()
		w.commit(ladder(0, 1000, true))
		w.apply()
		alone := w.client(user("ann"), "").first(1, "currency.gold").subscribe(h)
		var crowd []*client
		for _, name := range "abcdefghij" {
			crowd = append(crowd, w.client(user(string(name)), "").first(2, "currency.gold").subscribe(h))
		}
		synctest.Wait()
		w.do(func() { w.queryTime = time.Second })
		for i := range 4 {
			w.commit(ladder(100*i, 100*i+100, false))
			time.Sleep(2 * time.Second)
		}
		if err := alone.failure(); err == nil || budget.WaitOf(txn.AsError(err)) == 0 {
			t.Errorf("the only subscriber of a list got %v", err)
		}
		for _, c := range crowd {
			if err := c.failure(); err != nil {
				t.Error(err)
			}
		}
	})
}

func TestRefillIsNotChargedForWaiting(t *testing.T) {
	run(t, &rkcyv1.Visibility{Public: true}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers()
		w.commit(ladder(0, 1000, true))
		w.apply()
		ann := w.client(user("ann"), "").first(1, "currency.gold").subscribe(h)
		synctest.Wait()
		w.do(func() { w.connectionWait = 3 * time.Second })
		for i := range 4 {
			w.commit(ladder(100*i, 100*i+100, false))
			time.Sleep(4 * time.Second)
		}
		if err := ann.failure(); err != nil || ann.received() != 5 {
			t.Errorf("the subscriber has %d events and the error %v; want 5 and none", ann.received(), err)
		}
	})
}

// The test uses the real clock, because that of synctest stands still while a goroutine waits for a mutex.
func TestSubscriberPaysForEvaluatingChanges(t *testing.T) {
	var evaluated atomic.Int32
	w := newWorld(t, rkcyimpl.Concern{
		Visibility: &rkcyv1.Visibility{Custom: true}, Level: func(c txn.Caller, _ proto.Message) concern.Level {
			if c.Name == "mallory" {
				evaluated.Add(1)
				time.Sleep(15 * time.Millisecond)
			}
			return concern.Full
		},
	})
	w.limitUsers(&platformv1.CallerLimit{Caller: new("user:mallory"), BudgetMs: new(int32(1))}) // 20 ms in all
	h := w.edge(0)
	ann, mallory := w.client(user("ann"), "").subscribe(h), w.client(user("mallory"), "").subscribe(h)
	testkit.Until(t, "the lists have started", func() bool { return ann.received() == 1 && mallory.received() == 1 })
	w.commit(ladder(0, 100, true))
	testkit.Until(t, "Ann has the update", func() bool { return ann.received() == 2 })
	mallory.disconnect()
	if n := evaluated.Load(); n > 3 || mallory.received() != 1 || budget.WaitOf(txn.AsError(mallory.err)) == 0 {
		t.Errorf("after %d evaluations, Mallory has %d events and the error %v", n, mallory.received(), mallory.err)
	}
}

func TestRunningListDoesNotRetainThePositionsOfItsRequest(t *testing.T) {
	run(t, nil, func(t *testing.T, _ *world, h *livelist.Hub) {
		in := &edgev1.SubscribeListRequest{Concern: name, After: map[string]string{"gone": "x"}}
		err := h.Subscribe(t.Context(), in, quiet(func(e any) error {
			if in.GetAfter() != nil {
				t.Errorf("got %v while the request is %v", e, in)
			}
			return txn.Errorf(errcode.Cancelled, "done")
		}))
		wantCode(t, err, errcode.Cancelled)
	})
}

func TestListDoesNotStartFromADatabaseBelowTheFloor(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, _ *livelist.Hub) {
		h := w.edge(2000)
		running := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		running.expect("[]")
		w.do(func() { w.down = true })
		w.put("a", of("ann", ""))
		for i := range 20 { // the tail overflows
			w.put(fmt.Sprint(i), of("bob", ""))
		}
		time.Sleep(time.Minute)
		running.expect("[a]")
		c := w.client(txn.Caller{}, "owner = ann") // it cannot share the running window
		wantCode(t, c.subscribe(w.edge(0)).failure(), errcode.Unavailable)
		w.do(func() { w.down = false })
		wantCode(t, c.subscribe(h).failure(), errcode.Unavailable)
		w.apply()
		c.subscribe(h).expect("[a]")

		rows, position := w.rows, w.position
		w.put("a", nil)
		w.apply()
		time.Sleep(time.Second) // the tracker trims its tail
		c.expect("[-a]")
		w.do(func() { w.rows, w.position = rows, position }) // a backup is restored
		wantCode(t, c.subscribe(h).failure(), errcode.Unavailable)
	})
}

func TestQuietListHasHeartbeatsWhileTheDatabaseIsDown(t *testing.T) {
	run(t, nil, func(_ *testing.T, w *world, h *livelist.Hub) {
		c := w.client(txn.Caller{}, "owner=ann")
		c.heartbeat = 15 * time.Second
		c.subscribe(h).expect("[]")
		w.do(func() { w.down = true })
		time.Sleep(80 * time.Second)
		w.put("a", of("ann", ""))
		c.expect(strings.Repeat("heartbeat ", 5) + "[a]")
	})
}

func TestListResumesAfterRepartitioning(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
		w.put("a", of("ann", ""))
		w.apply()
		backup, rows := w.position, w.rows
		w.put("b", of("ann", ""))
		c := w.client(txn.Caller{}, "owner=ann").subscribe(h)
		c.expect("[a b]")
		old := w.config
		w.repartition()
		wantCode(t, c.failure(), errcode.Unavailable)
		c.subscribe(h).expect("") // the database lacks b, and no report covers its copy
		time.Sleep(20 * time.Second)
		wantCode(t, c.failure(), errcode.Unavailable)
		c.subscribe(h)
		w.put("a", nil)
		w.apply()
		time.Sleep(time.Second)
		c.expect("[-a]")
		w.put("c", of("ann", ""))
		c.expect("[c]")
		w.do(func() { w.position, w.rows = backup, rows })
		wantCode(t, w.client(txn.Caller{}, "").subscribe(h).failure(), errcode.Unavailable) // the database was restored
		w.apply()
		w.do(func() { w.config, w.log = old, [partitions][]logrecord.Record{} }) // an edge that has missed the switch
		wantCode(t, c.subscribe(w.edge(0)).failure(), errcode.Unavailable)
	})
}

func TestListsOfEndUserAreLimitedInBytes(t *testing.T) {
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers(&platformv1.CallerLimit{Caller: new("user:*"), BudgetMs: new(int32(0))})
		w.put("a", of("ann", strings.Repeat("x", 3<<20)))
		w.apply()
		var last *client
		for _, limit := range []uint32{1, 1, 1, 2} { // equal lists count once
			last = w.client(user("ann"), "").first(limit, "").subscribe(h)
			last.expect("[a]")
		}
		c := w.client(user("ann"), "").first(4, "").subscribe(h)
		if err := c.failure(); status.Code(err) != codes.ResourceExhausted {
			t.Fatalf("a third list of 3 MiB: %v", err)
		}
		last.disconnect()
		c.subscribe(h).expect("[a]")
	})
}

func TestSubscriberWithoutMemoryEndsNoOther(t *testing.T) {
	run(t, &rkcyv1.Visibility{Public: true}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers(&platformv1.CallerLimit{Caller: new("user:mallory"), Share: new(int32(1))})
		mallory := w.client(user("mallory"), "").subscribe(h)
		mallory.expect("[]")
		ann := w.client(user("ann"), "").subscribe(h)
		ann.expect("[]")
		w.put("a", of("bob", strings.Repeat("x", 2<<20)))
		ann.expect("[a]")
		if err := mallory.failure(); status.Code(err) != codes.ResourceExhausted {
			t.Errorf("the list's creator got %v, want the refusal", err)
		}
	})
}

func TestMemoryOfListDoesNotRevealSizeOfPrivateField(t *testing.T) {
	var reserved []int
	for _, size := range []int{33_000, 65_000} {
		run(t, &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Shows: testkit.AllBut(newCharacter(), "fullname")},
			func(_ *testing.T, w *world, h *livelist.Hub) {
				w.limitUsers()
				w.put("a", of("ann", strings.Repeat("x", size)))
				w.client(user("bob"), "").subscribe(h).expect("[a]")
				reserved = append(reserved, w.admission.Usage().Reserved[admission.ListBytes])
			})
	}
	if reserved[0] != reserved[1] {
		t.Errorf("the lists have reserved %d bytes", reserved)
	}
}

func TestUpdatesOfListWaitForTheBudget(t *testing.T) {
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.limitUsers()
		ann := w.client(user("ann"), "").subscribe(h)
		ann.expect("[]")
		account := w.admission.Budget(admission.CallerOf(auth.Principal{Kind: auth.KindJWT, Name: "ann", Tenant: "p"}, ""))
		account.Charge(1500 * time.Millisecond) // of 2 s, which refill in 20 s
		w.put("a", of("ann", ""))
		time.Sleep(4 * time.Second)
		if n := ann.received(); n != 1 {
			t.Errorf("Ann has %d events before half of her budget is back", n)
		}
		time.Sleep(2 * time.Second)
		ann.expect("[a]")
	})
}

func TestListIsLimitedByItsVisibleRows(t *testing.T) {
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *livelist.Hub) {
		wantTooLarge := func(c *client) {
			t.Helper()
			if err := c.failure(); status.Code(err) != codes.ResourceExhausted ||
				!strings.Contains(fmt.Sprint(status.Convert(err).Details()), "LIST_TOO_LARGE") {
				t.Fatalf("got %v", err)
			}
		}
		for i := range 1000 {
			w.put(fmt.Sprint(i), of("ann", ""))
		}
		c := w.client(user("ann"), "").subscribe(h)
		if err := c.failure(); err != nil || len(c.list.Rows) != 1000 {
			t.Fatalf("got %d rows and the error %v", len(c.list.Rows), err)
		}
		w.put("more", of("ann", ""))
		wantTooLarge(c)
		wantTooLarge(c.subscribe(h))
		w.apply()
		wantTooLarge(c.subscribe(w.edge(0)))
		bob := w.client(user("bob"), "").subscribe(h)
		bob.expect("[]")
		for i := range 5 {
			w.put(fmt.Sprint("large", i), of("bob", strings.Repeat("x", 1<<20)))
		}
		wantTooLarge(bob)
		bob.first(3, "").subscribe(h)
		if err := bob.failure(); err != nil || len(bob.list.Rows) != 3 {
			t.Fatalf("got %d large rows and the error %v", len(bob.list.Rows), err)
		}
		wantTooLarge(bob.first(4, "").subscribe(h))
		wantCode(t, bob.first(10_001, "").subscribe(h).failure(), errcode.InvalidArgument)
	})
}

func TestPrivateFieldsDoNotAffectWhatOthersSee(t *testing.T) {
	var positions []string
	for _, secret := range []string{"x", "y"} {
		run(t, &rkcyv1.Visibility{Public: true, Owner: []string{"owner"}, Shows: testkit.AllBut(newCharacter(), "fullname")},
			func(t *testing.T, w *world, h *livelist.Hub) {
				w.put("a", of("ann", secret))
				all := w.client(user("bob"), "").subscribe(h)
				all.expect("[a]")
				r, _ := all.row("a")
				positions = append(positions, r.GetPosition())
				w.client(user("bob"), "").first(1, "fullname").subscribe(h).expect("[]")
				w.client(user("bob"), "fullname >= a").subscribe(h).expect("[]")
				w.client(user("ann"), "fullname >= a").subscribe(h).expect("[a]")
				for _, guess := range []string{"x", ""} {
					c := w.client(user("bob"), fmt.Sprintf("fullname = %q", guess)).subscribe(h)
					c.expect("[]")
					w.put("a", of("ann", guess))
					c.expect("")
				}
				w.put("a", of("bob", secret))
				synctest.Wait()
				if _, got := all.row("a"); got.GetFullname() != secret {
					t.Errorf("the new owner sees %v", got)
				}
				w.put("a", of("ann", secret))
				synctest.Wait()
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
	run(t, &rkcyv1.Visibility{Owner: []string{"owner"}}, func(t *testing.T, w *world, h *livelist.Hub) {
		w.put("hidden", of("ann", ""))
		w.put("own", of("bob", ""))
		owner, c := w.client(user("ann"), "").subscribe(h), w.client(user("bob"), "")
		owner.expect("[hidden]")
		hidden, _ := owner.row("hidden")
		c.list.Rows = []*edgev1.ListRow{hidden, {Key: "missing", Position: hidden.GetPosition()}, {Key: "own"}}
		c.subscribe(h).expect("[-hidden -missing own]")
		w.put("hidden", nil)
		c.expect("")
		for i := range 10_001 {
			c.list.Rows = append(c.list.Rows, &edgev1.ListRow{Key: fmt.Sprint(i)})
		}
		wantCode(t, c.subscribe(h).failure(), errcode.InvalidArgument)
		err := h.Subscribe(txn.WithCaller(t.Context(), user("bob")), &edgev1.SubscribeListRequest{Concern: "other"},
			nil)
		wantCode(t, err, errcode.PermissionDenied)
	})
}

func TestListsShareTwoReadersThatStopWhenIdle(t *testing.T) {
	run(t, nil, func(t *testing.T, w *world, h *livelist.Hub) {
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
		wantReaders(2)
		a.disconnect()
		wantReaders(2)
		b.disconnect()
		wantReaders(0)
	})
}
