package push_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// worker runs one transaction at a time, with the budgets of a real one.
type worker struct {
	// running has a value while the worker is busy. The clock of synctest would stand still for a mutex.
	running chan struct{}
	budgets *budget.Worker
	// costs has the duration of a run, by the key that it reads.
	costs map[string]time.Duration
	// busy is the time that reruns have taken.
	busy time.Duration
}

// run takes the time of a run, unless it refuses that.
func (w *worker) run(ctx context.Context, key string, why rkcyv1.LiveRun, reads *rkcyv1.ReadSet) error {
	time.Sleep(time.Millisecond) // the network and the commit
	w.running <- struct{}{}
	defer func() { <-w.running }()
	t := &rkcyv1.Transaction{Live: why, EndUser: true, CallerName: access.CallerFrom(ctx).Name}
	if !txnstate.IsRerun(t) { // so that a test can subscribe in no time
		reads.WorkNs = w.costs[key].Nanoseconds()
		return nil
	}
	if err := w.budgets.AdmitRerun(t); err != nil {
		return err
	}
	began := time.Now()
	time.Sleep(w.costs[key])
	w.budgets.EndRun(t, began, 0, 0)
	w.busy += w.costs[key]
	reads.WorkNs = w.costs[key].Nanoseconds()
	return nil
}

func (c callers) startWorker(costs map[string]time.Duration) *worker {
	w := &worker{running: make(chan struct{}, 1), budgets: &budget.Worker{Ledger: budget.NewLedger()}, costs: costs}
	c.log.processor.mu.Lock()
	defer c.log.processor.mu.Unlock()
	c.log.processor.worker = w
	return w
}

// keepChanging changes an instance ten times per second, until stop is called.
func (c callers) keepChanging(key string) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var changing sync.WaitGroup
	changing.Go(func() {
		for version := uint64(1); ctx.Err() == nil; version++ {
			c.log.change(c.t, key, version)
			time.Sleep(100 * time.Millisecond)
		}
	})
	return func() {
		cancel()
		changing.Wait()
	}
}

// slowestUpdate changes the instance "k" several times, and returns the longest time that next has taken to show that.
func (c callers) slowestUpdate(next func() (string, error)) time.Duration {
	var delays []time.Duration
	for version := range uint64(30) {
		time.Sleep(time.Duration(100+37*version) * time.Millisecond) // meets every phase of the share
		began := time.Now()
		c.log.change(c.t, "k", version+2)
		c.want(next, string([]byte{byte(version + 2)}))
		delays = append(delays, time.Since(began))
	}
	return slices.Max(delays)
}

func TestRerunsOfOthersDoNotDelayBystander(t *testing.T) {
	const small = 100 * time.Microsecond
	for _, load := range []struct {
		name             string
		callers, queries int
		// cost is that of their runs, and own that of the bystander's.
		cost, own, want time.Duration
	}{
		// A small query waits only for the runs that the worker has admitted before it.
		{"ten callers with many expensive queries", 10, 100, 20 * time.Millisecond, small, 150 * time.Millisecond},
		{"a hundred readers of a feed", 100, 1, 5 * time.Millisecond, small, 150 * time.Millisecond},
		{"runs that overdraw the share for seconds", 50, 2, 500 * time.Millisecond, small, 600 * time.Millisecond},
		{"fifty callers with many small queries", 50, 40, budget.SmallRun / 2, small, time.Second},
		// It waits for at most two rounds, in which each of the ten takes five times its cost.
		{"the bystander's query is not small", 10, 100, 50 * time.Millisecond, 5 * time.Millisecond, 5500 * time.Millisecond},
	} {
		t.Run(load.name, func(t *testing.T) {
			withCallers(t, func(t *testing.T, c callers) {
				w := c.startWorker(map[string]time.Duration{"hot": load.cost, "k": load.own})
				c.log.change(t, "hot", 1)
				bystander := c.watch(user("ann"))
				c.want(bystander, "\x01")
				for i := range load.callers * load.queries {
					c.want(c.watchKey(user(fmt.Sprint("user", i%load.callers)), "hot", fmt.Sprint("Show", i)), "\x01")
				}
				began := time.Now()
				stop := c.keepChanging("hot")
				defer stop()
				took := c.slowestUpdate(bystander)
				t.Logf("the slowest update took %v", took)
				if took > load.want {
					t.Errorf("an update took %v, want at most %v", took, load.want)
				}
				w.running <- struct{}{}
				defer func() { <-w.running }()
				if elapsed := time.Since(began); w.busy < elapsed/10 || w.busy > elapsed/4+load.cost {
					t.Errorf("reruns took %v of %v, want about a fifth", w.busy, elapsed)
				}
			})
		})
	}
}

func TestPreemptedRunDoesNotPutBystanderBehindLargeReruns(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		const small, preempted = 100 * time.Microsecond, 1800 * time.Microsecond
		c.startWorker(map[string]time.Duration{"hot": 20 * time.Millisecond, "k": small})
		c.log.change(t, "hot", 1)
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		for i := range 1000 {
			c.want(c.watchKey(user(fmt.Sprint("user", i%10)), "hot", fmt.Sprint("Show", i)), "\x01")
		}
		c.log.processor.setAfter(func(_ context.Context, result *txn.Result, reads *rkcyv1.ReadSet) error {
			if reads.GetWorkNs() == small.Nanoseconds() && result.Version%3 == 0 {
				reads.WorkNs = preempted.Nanoseconds()
			}
			return nil
		})
		defer c.keepChanging("hot")()
		if took := c.slowestUpdate(ann); took > 150*time.Millisecond {
			t.Errorf("an update took %v", took)
		}
	})
}

func TestSubscriberWithLongLineDoesNotDelaySharedQuery(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.startWorker(map[string]time.Duration{"hot": 20 * time.Millisecond, "k": 5 * time.Millisecond})
		c.log.change(t, "hot", 1)
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		for i := range 100 {
			c.want(c.watch(user("mallory")), "\x01")
			c.want(c.watchKey(user("mallory"), "hot", fmt.Sprint("Show", i)), "\x01")
		}
		defer c.keepChanging("hot")()
		if took := c.slowestUpdate(ann); took > time.Second {
			t.Errorf("an update took %v", took)
		}
	})
}

func TestHangingRerunDoesNotHoldUpItsCaller(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		ann := c.watch(user("ann"))
		c.want(ann, "\x01")
		c.want(c.watchKey(user("ann"), "uncached", "Show"), "")
		c.log.processor.setAfter(func(ctx context.Context, result *txn.Result, _ *rkcyv1.ReadSet) error {
			if result.Version == 100 {
				<-ctx.Done()
				return txn.Errorf(errcode.DeadlineExceeded, "late")
			}
			return nil
		})
		c.log.change(t, "uncached", 100)
		if took := c.slowestUpdate(ann); took > time.Second {
			t.Errorf("an update took %v", took)
		}
	})
}

func TestDelayLastsUntilQueryHasRun(t *testing.T) {
	withSubscriber(t, func(t *testing.T, f followed) {
		f.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error {
			return txn.Errorf(errcode.Unavailable, "no owner")
		})
		time.Sleep(3 * time.Second) // a query that is merely idle is not late
		f.log.change(t, "k", 3)
		time.Sleep(5 * time.Second)
		if got := f.service.QueryDelay(); got != 5*time.Second {
			t.Errorf("the delay is %v, want 5 s", got)
		}
		f.log.processor.setAfter(nil)
		f.want("CHANGED 3")
		time.Sleep(time.Second)
		if got := f.service.QueryDelay(); got != 0 {
			t.Errorf("the delay of a current query is %v", got)
		}
	})
}

func TestQueryThatKeepsUpWithHotInstanceIsNotLate(t *testing.T) {
	withCallers(t, func(t *testing.T, c callers) {
		c.want(c.watch(user("ann")), "\x01")
		c.log.processor.setAfter(func(context.Context, *txn.Result, *rkcyv1.ReadSet) error {
			time.Sleep(250 * time.Millisecond) // so that it is never current
			return nil
		})
		defer c.keepChanging("k")()
		time.Sleep(10 * time.Second)
		if got := c.hub.Delay(); got == 0 || got > 500*time.Millisecond {
			t.Errorf("the delay is %v, want at most two runs", got)
		}
	})
}
