package txnsubmit

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newDelayedClient returns a client whose transactions succeed at once. It receives notices with a spacing for the given time.
func newDelayedClient(t *testing.T, capacity int, spacing, lasting time.Duration) (*Client, *fakeLog) {
	t.Helper()
	c, log := newTestClient(t, func(c *Config) { c.Capacity = capacity })
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7})
		return nil
	}
	var notifying sync.WaitGroup
	t.Cleanup(notifying.Wait)
	notifying.Go(func() {
		for end := time.Now().Add(lasting); !time.Now().After(end); time.Sleep(200 * time.Millisecond) {
			deliver(t, c, &rkcyv1.Response{FlowControl: &rkcyv1.FlowControl{SpacingNs: spacing.Nanoseconds()}})
		}
	})
	synctest.Wait()
	return c, log
}

func TestFlowControlDelaysOnlyWrites(t *testing.T) {
	read := oneStep()
	read.Access = rkcyv1.Access_ACCESS_READ
	for name, c := range map[string]struct {
		spacing, lasting, want time.Duration
		step                   txn.Step
		background             bool
	}{
		"a write":                      {spacing: time.Second, lasting: time.Minute, step: oneStep(), want: time.Second},
		"a read":                       {spacing: time.Second, lasting: time.Minute, step: read},
		"a write after the notices":    {spacing: 9 * time.Second, step: oneStep(), want: noticeLife},
		"a write with a small backlog": {lasting: time.Minute, step: oneStep()},
		"a job with a small backlog":   {lasting: time.Minute, step: oneStep(), background: true, want: maxYield},
		"a job's read":                 {lasting: time.Minute, step: read, background: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, _ := newDelayedClient(t, 4, c.spacing, c.lasting)
				began := time.Now()
				if _, err := client.Run(t.Context(), oneStep()); err != nil || time.Since(began) > 0 {
					t.Errorf("the first write: got %v after %v, want success at once", err, time.Since(began))
				}
				var runner txn.Runner = client
				if c.background {
					runner = client.Background()
				}
				_, err := runner.Run(t.Context(), c.step)
				if took := time.Since(began); err != nil || took < c.want-timerSlack || took > c.want {
					t.Errorf("got %v after %v, want success after about %v", err, took, c.want)
				}
			})
		})
	}
}

func TestFlowControlRefusesWriteBeforeItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newDelayedClient(t, 4, time.Second, time.Minute)
		if _, err := c.Run(t.Context(), oneStep()); err != nil {
			t.Fatal(err)
		}
		short, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		_, err := c.Submit(short, oneStep())
		if txn.CodeOf(err) != errcode.ResourceExhausted || isUnknown(err) || short.Err() != nil {
			t.Fatalf("got %v, want RESOURCE_EXHAUSTED before the deadline", err)
		}
		if told, id := txnstate.Redact(err); id != "" || !strings.Contains(told.Message, "got no turn") {
			t.Errorf("the client is told %q, want the reason and no error ID", told)
		}
		if len(log.sent) != 1 || c.FlowRefusals() != (FlowRefusals{Timeout: 1}) {
			t.Errorf("%d transactions were submitted, want 1; the refusals are %+v", len(log.sent), c.FlowRefusals())
		}
	})
}

// arrivals counts the outcomes of writes that do not wait for each other.
type arrivals struct {
	mu                sync.Mutex
	admitted, refused int
	slowest           time.Duration
}

// send starts a write of the caller at each interval for the given time, and waits for their outcomes.
func (a *arrivals) send(t *testing.T, c *Client, caller string, interval, lasting time.Duration) {
	ctx := txnctx.WithRequest(t.Context(), "Write", caller)
	var writes sync.WaitGroup
	defer writes.Wait()
	for range lasting / interval {
		time.Sleep(interval)
		writes.Go(func() {
			began := time.Now()
			_, err := c.Run(ctx, oneStep())
			a.mu.Lock()
			defer a.mu.Unlock()
			a.slowest = max(a.slowest, time.Since(began))
			switch {
			case err == nil:
				a.admitted++
			case txn.CodeOf(err) == errcode.ResourceExhausted && !isUnknown(err):
				a.refused++
			default:
				t.Error(err)
			}
		})
	}
}

// Newcomers arrive 2.5 times as fast as they get turns, and each one who gets a reservation pays a second later. A backend makes
// one write after the other meanwhile.
func TestPaymentFollowsItsReservation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lasting, spacing, interval = time.Minute, 50 * time.Millisecond, 20 * time.Millisecond
		c, _ := newDelayedClient(t, 4096, spacing, 2*lasting)
		var reservations, payments, backend arrivals
		var callers sync.WaitGroup
		for i := range lasting / interval {
			callers.Go(func() {
				var own arrivals
				name, wait := fmt.Sprint("user", int(i)), (i+1)*interval
				own.send(t, c, name, wait, wait)
				reservations.mu.Lock()
				reservations.admitted += own.admitted
				reservations.mu.Unlock()
				if own.admitted > 0 {
					payments.send(t, c, name, time.Second, time.Second)
				}
			})
		}
		for end := time.Now().Add(lasting); time.Now().Before(end); {
			backend.send(t, c, "backend", time.Millisecond, time.Millisecond)
		}
		callers.Wait()
		t.Logf("reservations: %d; payments: %+v; backend: %+v", reservations.admitted, &payments, &backend)
		if payments.refused > 0 || payments.slowest > 10*spacing {
			t.Error("want every payment to be admitted within a few turns")
		}
		if turns := int(lasting / spacing); backend.admitted < turns/10 || reservations.admitted < turns/3 {
			t.Errorf("want a tenth of the %d turns for the backend, and a third for reservations", turns)
		}
	})
}

// An index build would take a refusal for a fault of its batch.
func TestBackgroundWorkOutwaitsACrowd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const lasting = time.Minute
		c, _ := newDelayedClient(t, 4096, 100*time.Millisecond, lasting)
		var crowd arrivals
		var users sync.WaitGroup
		defer users.Wait()
		const interval = 40 * time.Millisecond
		for i := range lasting / interval {
			users.Go(func() {
				wait := (i + 1) * interval
				crowd.send(t, c, fmt.Sprint("user", int(i)), wait, wait)
			})
		}
		began := time.Now()
		for range 3 {
			if _, err := c.Background().Run(t.Context(), oneStep()); err != nil {
				t.Errorf("after %v: %v", time.Since(began), err)
			}
		}
		if took := time.Since(began); took >= lasting {
			t.Errorf("the writes took %v, so they got no turn during the overload", took)
		}
	})
}

func TestFlowControlRefusesThoseWhoWriteTheMost(t *testing.T) {
	const lasting = 20 * time.Second
	for name, c := range map[string]struct {
		capacity, callers int
		// interval is the time between the writes of each heavy caller, and bystanderInterval that of the bystander.
		spacing, interval, bystanderInterval time.Duration
	}{
		"one caller":                    {4096, 1, 60 * time.Millisecond, 25 * time.Millisecond, 200 * time.Millisecond},
		"a caller who fills the queue":  {64, 1, 10 * time.Millisecond, 2 * time.Millisecond, 100 * time.Millisecond},
		"more callers than turns":       {4096, 50, 60 * time.Millisecond, 500 * time.Millisecond, 4 * time.Second},
		"a spacing below a millisecond": {4096, 2, 900 * time.Microsecond, time.Millisecond, 100 * time.Millisecond},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, _ := newDelayedClient(t, c.capacity, c.spacing, 2*lasting)
				var heavy, bystander arrivals
				var callers sync.WaitGroup
				for i := range c.callers {
					callers.Go(func() { heavy.send(t, client, fmt.Sprint("user:", i), c.interval, lasting) })
				}
				bystander.send(t, client, "user:bystander", c.bystanderInterval, lasting)
				callers.Wait()
				if bystander.refused > 0 || heavy.refused == 0 || max(heavy.slowest, bystander.slowest) > maxQueueTime {
					t.Errorf("the bystander has %+v, and the others %+v", &bystander, &heavy)
				}
				if r := client.FlowRefusals(); int(r.Timeout+r.Backlog+r.Full) != heavy.refused+bystander.refused {
					t.Errorf("the refusals are counted as %+v", r)
				}
				least, most := int(lasting/c.spacing)*95/100, int((lasting+maxQueueTime+timerSlack)/c.spacing)+1
				if got := heavy.admitted + bystander.admitted; got < least || got > most {
					t.Errorf("%d writes were admitted, want %d to %d", got, least, most)
				}
			})
		})
	}
}

// An overloaded system has no time to spare for a commit every millisecond.
func TestWaitingWritesGetTheirTurnsTogether(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const callers, lasting, spacing = 500, time.Second, 100 * time.Microsecond
		c, _ := newDelayedClient(t, 4096, spacing, 2*lasting)
		var mu sync.Mutex
		var writes int
		moments := map[time.Time]bool{}
		var running sync.WaitGroup
		end := time.Now().Add(lasting)
		for range callers {
			running.Go(func() {
				for time.Now().Before(end) {
					if _, err := c.Run(t.Context(), oneStep()); err != nil {
						t.Error(err)
						return
					}
					mu.Lock()
					writes++
					moments[time.Now()] = true
					mu.Unlock()
				}
			})
		}
		running.Wait()
		if turns := int(lasting / spacing); writes < turns || writes < 100*len(moments) {
			t.Errorf("%d writes ran in %d groups, want at least %d in groups of 100", writes, len(moments), turns)
		}
	})
}

func TestOverdueTurnsAreNoBacklog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newDelayedClient(t, 4096, time.Millisecond, time.Second)
		var earlier sync.WaitGroup
		defer earlier.Wait()
		for range 62 {
			earlier.Go(func() {
				if _, err := c.Run(t.Context(), oneStep()); err != nil {
					t.Error(err)
				}
			})
		}
		// The timer gives one group of turns at once, and then rests. The line is longer than the write's patience.
		time.Sleep(maxRest)
		synctest.Wait()
		c.flow.mu.Lock()
		line := time.Duration(c.flow.waiting) * time.Millisecond
		c.flow.mu.Unlock()
		ctx, cancel := context.WithTimeout(t.Context(), line*6/5)
		defer cancel()
		if _, err := c.Run(ctx, oneStep()); err != nil {
			t.Errorf("behind writes that need %v: %v", line, err)
		}
	})
}

func TestFlowControlLeavesHalfOfTheEdgeToReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := newDelayedClient(t, 8, 100*time.Millisecond, time.Minute)
		var all arrivals
		var callers sync.WaitGroup
		for i := range 10 {
			delay := time.Second + time.Duration(i)*time.Millisecond
			callers.Go(func() { all.send(t, c, fmt.Sprint("user:", i), delay, delay) })
		}
		callers.Wait()
		if all.admitted != 5 || c.FlowRefusals() != (FlowRefusals{Full: 5}) { // one at once, and four that have waited
			t.Errorf("%d writes were admitted, want 5; the refusals are %+v", all.admitted, c.FlowRefusals())
		}
		time.Sleep(3 * turnMemory)
		c.flow.mu.Lock()
		defer c.flow.mu.Unlock()
		if len(c.flow.callers) > 0 || c.flow.waiting > 0 {
			t.Errorf("the gate still has %d callers and %d writes", len(c.flow.callers), c.flow.waiting)
		}
	})
}
