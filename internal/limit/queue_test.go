package limit

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

func TestFloodDelaysAnotherCallerByOnePlace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := Queue[string]{Places: 1}
		work := func(caller string) {
			ticket, err := q.Acquire(t.Context(), caller)
			if err != nil {
				t.Error(err)
				return
			}
			defer ticket.Leave()
			time.Sleep(time.Second)
		}
		var flood sync.WaitGroup
		defer flood.Wait()
		began := time.Now()
		for range 100 {
			flood.Go(func() { work("mallory") })
		}
		synctest.Wait()
		work("alice")
		if took := time.Since(began); took != 2*time.Second {
			t.Errorf("alice has finished after %v, want 2s", took)
		}
		if q.Len("mallory") != 99 || q.Total() != 99 || !q.Since("mallory").Equal(began) || !q.Since("alice").IsZero() {
			t.Errorf("mallory has %d of %d tickets, since %v", q.Len("mallory"), q.Total(), q.Since("mallory"))
		}
	})
}

func TestTurnAndPlaceAreLeftSeparately(t *testing.T) {
	q := Queue[string]{Places: 1}
	first, second, third := q.Join("a"), q.Join("a"), q.Join("a")
	first.Place()
	first.LeaveLine()
	first.LeaveLine()
	if !isClosed(second.Turn()) || isClosed(third.Turn()) || isClosed(second.Place()) {
		t.Error("want the second ticket to have only a turn, and the third nothing")
	}
	first.LeavePlace()
	first.Leave()
	if !isClosed(second.Place()) || isClosed(q.Join("b").Place()) {
		t.Error("want the second ticket to have the only place")
	}
}

func TestLimitsHoldWhileWaitsTimeOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := Queue[int]{Turns: 2, Places: 3}
		late := errors.New("late")
		var all, timeouts atomic.Int32
		var each [4]atomic.Int32
		var group sync.WaitGroup
		for i := range 400 {
			group.Go(func() {
				ctx, cancel := context.WithTimeoutCause(t.Context(), rand.N(100*time.Second), late)
				defer cancel()
				caller := i % len(each)
				ticket, err := q.Acquire(ctx, caller)
				if errors.Is(err, late) {
					timeouts.Add(1)
					return
				}
				defer ticket.Leave()
				defer all.Add(-1)
				defer each[caller].Add(-1)
				if places, turns := all.Add(1), each[caller].Add(1); places > 3 || turns > 2 {
					t.Errorf("%d tickets have a place, and %d of one caller", places, turns)
				}
				time.Sleep(time.Second)
			})
		}
		group.Wait()
		if n := timeouts.Load(); n == 0 || n > 200 || q.total+q.taken+len(q.lines)+len(q.asking) != 0 {
			t.Errorf("%d waits have timed out, and the queue is left as %+v", n, &q)
		}
	})
}
