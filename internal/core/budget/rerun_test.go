package budget

import (
	"testing"
	"time"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func smallRerun() *rkcyv1.Transaction {
	return &rkcyv1.Transaction{Live: rkcyv1.LiveRun_LIVE_RUN_SMALL}
}

// admitRerun waits until w admits a rerun.
func admitRerun(w *Worker, t *rkcyv1.Transaction) {
	for err := w.AdmitRerun(t); err != nil; err = w.AdmitRerun(t) {
		time.Sleep(RerunWaitOf(err))
	}
}

func TestSmallRerunsGetHalfOfAnOverdrawnShare(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		w := &Worker{Ledger: l}
		w.EndRun(smallRerun(), time.Now().Add(-4*time.Second), 0, 0) // it has become expensive
		if w.AdmitRerun(rerun(false)) == nil || w.AdmitRerun(smallRerun()) != nil {
			t.Fatal("an expensive rerun must hold up the large ones, and no small one")
		}
		var busy time.Duration
		for start := time.Now(); time.Since(start) < 10*time.Second; busy += SmallRun + rerunPrice {
			admitRerun(w, smallRerun())
			w.EndRun(smallRerun(), time.Now().Add(-SmallRun), 0, 0)
		}
		if busy < time.Second || busy > 1100*time.Millisecond {
			t.Errorf("small reruns took %v of 10 s", busy)
		}
	})
}

func TestCallerYieldsToThoseWhoHaveWaited(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		w := &Worker{Ledger: l}
		try := func(name string) time.Duration {
			request := rerun(true)
			request.CallerName = name
			if err := w.AdmitRerun(request); err != nil {
				return RerunWaitOf(err)
			}
			w.EndRun(request, time.Now().Add(-10*time.Millisecond), 0, 0)
			return 0
		}
		var wait time.Duration
		for wait == 0 {
			wait = try("mallory")
		}
		try("ann")
		time.Sleep(wait)
		for try("mallory") == 0 {
			continue
		}
		if try("ann") != 0 {
			t.Error("Mallory has taken all the room by being faster")
		}
	})
}

func TestRerunsHoldLocksForAFifthOfTheTime(t *testing.T) {
	for _, commits := range []time.Duration{20 * time.Millisecond, maxHold} {
		for _, request := range []*rkcyv1.Transaction{rerun(false), smallRerun()} {
			run(t, func(t *testing.T, l *Ledger, _ Account) {
				w := &Worker{Ledger: l}
				var locked time.Duration
				for start := time.Now(); time.Since(start) < 100*time.Second; locked += commits {
					admitRerun(w, request)
					first, second := w.BeginHold(request), w.BeginHold(request)
					time.Sleep(commits)
					first()
					second()
				}
				if locked < 19*time.Second || locked > 21*time.Second {
					t.Errorf("%v for %v each: locks were held for %v of 100 s", request.GetLive(), commits, locked)
				}
			})
		}
	}
}

func TestCallerPaysForLocksButNotForAnOutage(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, ann Account) {
		w := &Worker{Ledger: l}
		end := w.BeginHold(rerun(true))
		time.Sleep(time.Minute)
		end()
		if got := ann.Used(); got != 10 {
			t.Errorf("%d%% of the budget are used, want 200 ms of 2 s", got)
		}
		if wait := RerunWaitOf(w.AdmitRerun(rerun(false))); wait > time.Second {
			t.Errorf("the next rerun has to wait for %v", wait)
		}
	})
}
