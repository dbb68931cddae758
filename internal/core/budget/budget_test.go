package budget

import (
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func run(t *testing.T, fn func(t *testing.T, l *Ledger, ann Account)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		l := NewLedger()
		fn(t, l, l.Account(User, "ann", ""))
	})
}

func wantWait(t *testing.T, a Account, want time.Duration) {
	t.Helper()
	var got time.Duration
	if err := a.Check(); err != nil {
		got = WaitOf(txn.AsError(err))
	}
	if got != want {
		t.Errorf("%v must wait for %v, want %v", a.entry, got, want)
	}
}

func transaction() *rkcyv1.Transaction {
	id := txn.NewID()
	return &rkcyv1.Transaction{Id: id[:], CallerName: "ann"}
}

func TestThrottlingAffectsOneCallerAndEndsOnTime(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, ann Account) {
		ann.Charge(time.Hour) // an outage
		wantWait(t, ann, 0)
		ann.Charge(time.Second)
		wantWait(t, ann, 10*time.Second)
		wantWait(t, l.Account(User, "ann", "acme"), 0)
		wantWait(t, l.Account(Anonymous, "ann", ""), 0)
		for i := range 9000 {
			l.Account(User, strconv.Itoa(i), "").Charge(time.Millisecond)
			time.Sleep(time.Millisecond)
		}
		if len(l.balances) > fewBalances {
			t.Errorf("the ledger has kept %d balances", len(l.balances))
		}
		wantWait(t, ann, time.Second)
		time.Sleep(time.Second)
		wantWait(t, ann, 0)
	})
}

func TestAnonymousUsersAreChargedByAddress(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		l.EndRun(&rkcyv1.Transaction{Caller: "anonymous:192.0.2.1"}, time.Now().Add(-3*time.Second), 0, 0)
		l.Adopt(&rkcyv1.Throttle{Caller: "anonymous:2001:db8::/64", UntilMs: time.Now().UnixMilli() + 3000})
		wantWait(t, l.Account(Anonymous, "192.0.2.1", ""), 10*time.Second)
		wantWait(t, l.Account(Anonymous, "2001:db8::/64", ""), 3*time.Second)
		wantWait(t, l.Account(Anonymous, "192.0.2.2", ""), 0)
	})
}

func TestMostSpecificLimitApplies(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		l.SetLimits([]*platformv1.CallerLimit{
			{Caller: new("user:*"), BudgetMs: new(int32(1000))}, {Caller: new("user:robot"), BudgetMs: new(int32(0))},
			{Caller: new("user:bob"), Rate: new(int32(5))},
		})
		for e, want := range map[entry]int{
			{User, "ann"}: 5, {User, "robot"}: 0, {User, "bob"}: 50, {Anonymous, "::1"}: 50, {"key", "ci"}: 0,
		} {
			a := l.Account(e.kind, e.name, "")
			a.Charge(time.Second)
			if a.Used() != want {
				t.Errorf("%v has used %d%%, want %d%%", e, a.Used(), want)
			}
		}
	})
}

func TestBurstOfRunsOverdrawsByOne(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		var ran []*rkcyv1.Transaction
		for range 200 {
			sale := transaction()
			if began, wait := l.BeginRun(sale); wait == 0 {
				time.Sleep(600 * time.Millisecond)
				l.EndRun(sale, began, 0, 0)
				ran = append(ran, sale)
			}
		}
		if len(ran) != 4 {
			t.Fatalf("%d transactions ran", len(ran))
		}
		for i, sale := range ran {
			if _, wait := l.BeginRun(sale); (wait == 0) != (i == 3) {
				t.Errorf("transaction %d must wait for %v; only the last may continue", i, wait)
			}
		}
	})
}

func TestOneCallerLogs100KBPerSecond(t *testing.T) {
	const size = 50_000
	for name, write := range map[string]func(*Ledger, *rkcyv1.Transaction){
		"journal":       func(l *Ledger, request *rkcyv1.Transaction) { l.EndRun(request, time.Now(), size, size) },
		"process topic": func(l *Ledger, request *rkcyv1.Transaction) { l.ChargeAppend(request, size) },
	} {
		run(t, func(t *testing.T, l *Ledger, ann Account) {
			request, written := transaction(), 0
			request.EndUser = true
			for began := time.Now(); time.Since(began) < 100*time.Second; time.Sleep(ann.ThrottleTime()) {
				write(l, request)
				written += size
			}
			if want := 2_000_000 + 100*100_000; written != want {
				t.Errorf("%s: %d bytes in 100 s, want %d: a full budget, and 100 KB per second", name, written, want)
			}
		})
	}
}

func TestAppendedRerunsPauseButCannotOverdraw(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, ann Account) {
		for range 1000 {
			l.ChargeAppend(rerun(true), 16<<10)
		}
		if ann.Used() != 75 {
			t.Errorf("%d%% of the budget are used, want 75%%", ann.Used())
		}
	})
}

func TestBurstOfQueriesOverdrawsByOne(t *testing.T) {
	run(t, func(t *testing.T, _ *Ledger, ann Account) {
		var all sync.WaitGroup
		ran := 0
		for range 200 {
			all.Go(func() {
				ctx := With(t.Context(), ann)
				for range 2 { // the second is nested
					done, err := BeginQuery(ctx)
					if err != nil {
						return
					}
					defer done()
				}
				time.Sleep(600 * time.Millisecond)
				From(ctx).Charge(600 * time.Millisecond)
				ran++
			})
		}
		all.Wait()
		if ran != 4 {
			t.Errorf("%d queries ran", ran)
		}
	})
}

func TestStreamSlowsDownWithinBudget(t *testing.T) {
	run(t, func(t *testing.T, _ *Ledger, ann Account) {
		began := time.Now()
		for range 100 {
			if err := ann.Pace(t.Context(), 1e6); err != nil || ann.Used() > 50 {
				t.Fatal(err, ann.Used())
			}
		}
		if took := time.Since(began).Round(time.Second); took != 40*time.Second {
			t.Errorf("100 MB took %v", took)
		}
	})
}

func TestAdoptIsIdempotent(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, ann Account) {
		throttle := &rkcyv1.Throttle{CallerName: "ann", UntilMs: time.Now().UnixMilli() + 3000}
		for left := 3 * time.Second; left >= 0; left -= time.Second {
			l.Adopt(throttle)
			wantWait(t, ann, left)
			time.Sleep(time.Second)
		}
	})
}

func TestChargingDoesNotAllocate(t *testing.T) {
	l, trade := NewLedger(), transaction()
	if n := testing.AllocsPerRun(100, func() {
		ann := l.Account(User, "ann", "")
		_ = ann.Check()
		began, _ := l.BeginRun(trade)
		l.EndRun(trade, began, 100, 100)
		ann.Charge(Bytes(100))
	}); n != 0 {
		t.Errorf("%v allocations", n)
	}
}

func rerun(endUser bool) *rkcyv1.Transaction {
	t := transaction()
	t.Live, t.EndUser = rkcyv1.LiveRun_LIVE_RUN_AGAIN, endUser
	return t
}

func TestRerunsGetAFifthOfEachWorker(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		w := &Worker{Ledger: l}
		var busy time.Duration
		for start := time.Now(); time.Since(start) < 100*time.Second; {
			if err := w.AdmitRerun(rerun(false)); err != nil {
				time.Sleep(RerunWaitOf(err))
				continue
			}
			began, _ := l.BeginRun(rerun(false))
			time.Sleep(10 * time.Millisecond)
			w.EndRun(rerun(false), began, 0, 0)
			busy += 10 * time.Millisecond
		}
		if busy < 19*time.Second || busy > 20*time.Second {
			t.Errorf("reruns took %v of 100 s", busy)
		}
		w.EndRun(rerun(false), time.Now().Add(-time.Second), 0, 0)
		if other := (&Worker{Ledger: l}); w.AdmitRerun(rerun(false)) == nil || other.AdmitRerun(rerun(false)) != nil {
			t.Error("a slow rerun must use up the share of its own worker, and of no other")
		}
	})
}

func TestRerunsCannotOverdrawABudget(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, ann Account) {
		w := &Worker{Ledger: l}
		for range 10 { // all were admitted before the first was charged
			w.EndRun(rerun(true), time.Now().Add(-time.Second), 0, 0)
		}
		if _, wait := l.BeginRun(transaction()); wait != 0 || ann.Used() != 75 {
			t.Errorf("a request must wait for %v, and %d%% of the budget are used", wait, ann.Used())
		}
		if err := w.AdmitRerun(rerun(true)); err == nil || WaitOf(err) != 5*time.Second {
			t.Errorf("got %v, want a pause until half of the budget is left", err)
		}
	})
}
