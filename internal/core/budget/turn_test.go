package budget

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

func TestBurstOfFirstEventsOverdrawsByOne(t *testing.T) {
	run(t, func(t *testing.T, _ *Ledger, ann Account) {
		var all sync.WaitGroup
		var made atomic.Int32
		for range 100 {
			all.Go(func() {
				turn := ann.NewTurn()
				if err := turn.Begin(t.Context()); err != nil {
					if WaitOf(txn.AsError(err)) == 0 {
						t.Errorf("got %v, want the refusal", err)
					}
					return
				}
				defer turn.End()
				time.Sleep(600 * time.Millisecond)
				made.Add(1)
			})
		}
		all.Wait()
		if made.Load() != 4 {
			t.Errorf("%d events of 600 ms were made with a budget of 2 s, want 4", made.Load())
		}
	})
}

func TestUpdatesLeaveHalfOfTheBudgetForRequests(t *testing.T) {
	run(t, func(t *testing.T, _ *Ledger, ann Account) {
		const cost = 50 * time.Millisecond
		var all sync.WaitGroup
		began := time.Now()
		for range 200 {
			all.Go(func() {
				turn := ann.NewTurn()
				if err := turn.BeginUpdate(t.Context()); err != nil {
					t.Error(err)
				}
				time.Sleep(cost)
				turn.End()
			})
		}
		time.Sleep(30 * time.Second)
		asked, first := time.Now(), ann.NewTurn()
		if err := first.Begin(t.Context()); err != nil || time.Since(asked) > cost || ann.Used() > 53 {
			t.Errorf("a new subscription got %v after %v, with %d%% of the budget used", err, time.Since(asked), ann.Used())
		}
		first.End()
		all.Wait()
		if took := time.Since(began); took < 89*time.Second || took > 91*time.Second {
			t.Errorf("10 s of work took %v, want 90 s: half of a budget, and then 100 ms per second", took)
		}
	})
}

func TestExemptWaitIsFree(t *testing.T) {
	run(t, func(t *testing.T, _ *Ledger, ann Account) {
		turn := ann.NewTurn()
		if err := turn.Begin(t.Context()); err != nil {
			t.Fatal(err)
		}
		turn.Exempt(func() { time.Sleep(time.Second) })
		time.Sleep(200 * time.Millisecond)
		turn.End()
		if got := ann.Used(); got != 10 {
			t.Errorf("%d%% of the budget are used, want 200 ms of 2 s", got)
		}
	})
}

func TestFewCallersDecodeLargeValuesAtOnce(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		const cost = 100 * time.Millisecond
		for size, want := range map[int]time.Duration{largeValue - 1: cost, largeValue: 3 * cost} {
			var all sync.WaitGroup
			began := time.Now()
			for i := range 3 * maxLargeTurns {
				all.Go(func() {
					caller := l.Account(User, fmt.Sprint(size, "-", i), "")
					turn := caller.NewTurn()
					if err := errors.Join(turn.Begin(t.Context()), turn.AwaitRoom(t.Context(), size)); err != nil {
						t.Error(err)
					}
					time.Sleep(cost)
					turn.End()
					if got := caller.Used(); got != 5 {
						t.Errorf("%d%% of the budget are used, want only the 100 ms of work", got)
					}
				})
			}
			all.Wait()
			if took := time.Since(began); took != want {
				t.Errorf("values of %d bytes took %v, want %v", size, took, want)
			}
		}
	})
}

func TestWaitingTurnsLeaveRoomForLargeValues(t *testing.T) {
	run(t, func(t *testing.T, l *Ledger, _ Account) {
		var all sync.WaitGroup
		began := time.Now()
		for i := range 3 * maxLargeTurns {
			all.Go(func() {
				turn := l.Account(User, fmt.Sprint(i), "").NewTurn()
				if err := errors.Join(turn.Begin(t.Context()), turn.AwaitRoom(t.Context(), largeValue)); err != nil {
					t.Error(err)
				}
				turn.Exempt(func() { time.Sleep(time.Second) })
				turn.Close()
				if turn.Begin(t.Context()) == nil {
					t.Error("a closed turn has begun")
				}
			})
		}
		all.Wait()
		if took := time.Since(began); took != time.Second || l.large.Total() > 0 {
			t.Errorf("the waits took %v, and %d places are taken; want 1s and none", took, l.large.Total())
		}
	})
}
