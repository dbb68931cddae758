package txnsubmit

import (
	"bytes"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func readStep() txn.Step {
	s := oneStep()
	s.Access = rkcyv1.Access_ACCESS_READ
	return s
}

func TestUnansweredReadIsAskedAgainUnderNewID(t *testing.T) {
	for answered := range 3 { // the response may belong to the original, or to any copy
		synctest.Test(t, func(t *testing.T) {
			c, log := newTestClient(t, nil)
			began := time.Now()
			var times []time.Duration
			log.respond = func(context.Context, *rkcyv1.Visit) error {
				times = append(times, time.Since(began))
				if len(times) == 3 {
					deliver(t, c, &rkcyv1.Response{TxnId: log.sent[answered].GetTxn().GetId(), Edge: 7, Version: 4})
				}
				return nil
			}
			if result, err := c.Run(t.Context(), readStep()); err != nil || result.Version != 4 {
				t.Fatalf("got %v, %v", result, err)
			}
			time.Sleep(time.Hour)
			if !slices.Equal(times, []time.Duration{0, time.Second, 3 * time.Second}) {
				t.Fatalf("the read was sent after %v", times)
			}
			for i, v := range log.sent[1:] {
				if bytes.Equal(v.GetTxn().GetId(), log.sent[i].GetTxn().GetId()) {
					t.Errorf("copy %d has the id of its predecessor", i+1)
				}
			}
			if c.InFlight() != 0 || len(c.copies) != 0 {
				t.Errorf("%d calls and %d copies are left", c.InFlight(), len(c.copies))
			}
		})
	}
}

// readMany runs many reads at once, and returns when all have succeeded.
func readMany(t *testing.T, c *Client, n int) {
	var wg sync.WaitGroup
	for range n {
		wg.Go(func() {
			if _, err := c.Run(t.Context(), readStep()); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
}

// answerAfter delivers the response to v after a delay.
func answerAfter(t *testing.T, c *Client, v *rkcyv1.Visit, delay time.Duration) {
	time.AfterFunc(delay, func() { deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7}) })
}

func TestSlowReadsAreNotMultiplied(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reads = 2000
		c, log := newTestClient(t, nil)
		log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
			answerAfter(t, c, v, 8*time.Second)
			return nil
		}
		readMany(t, c, reads)
		time.Sleep(time.Minute)
		if copies := len(log.sent) - reads; copies > reads/4 {
			t.Errorf("%d slow reads were copied %d times", reads, copies)
		}
	})
}

func TestManyLostReadsAreAskedAgainPromptly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, nil)
		began := time.Now()
		log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
			if time.Since(began) > 0 {
				answerAfter(t, c, v, 10*time.Millisecond)
			}
			return nil
		}
		readMany(t, c, 2000)
		if took := time.Since(began); took > 4*time.Second {
			t.Errorf("the reads took %v", took)
		}
	})
}

func TestShedCopyDoesNotFailItsRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newTestClient(t, nil)
		var full atomic.Bool
		log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
			if full.Swap(true) {
				deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7, Error: &rkcyv1.Error{Code: errcode.ResourceExhausted}})
			} else {
				answerAfter(t, c, v, 2*time.Second)
			}
			return nil
		}
		if _, err := c.Run(t.Context(), readStep()); err != nil {
			t.Errorf("the read that had a place: %v", err)
		}
		if _, err := c.Run(t.Context(), readStep()); txn.CodeOf(err) != errcode.ResourceExhausted {
			t.Errorf("the read that had none: %v", err)
		}
	})
}

func TestOnlyAwaitedReadWithoutKeyIsAskedAgain(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		keyed, err := txn.WithIdempotency(t.Context(), "k", []byte("fingerprint"))
		if err != nil {
			t.Fatal(err)
		}
		for name, run := range map[string]func(*Client){
			"write":         func(c *Client) { _, _ = c.Run(t.Context(), oneStep()) },
			"key lookup":    func(c *Client) { _, _ = c.Run(keyed, Lookup()) },
			"accepted read": func(c *Client) { _, _, _ = c.RunFor(t.Context(), readStep(), time.Minute) },
		} {
			queue := &confirmingQueue{}
			c, _ := newTestClient(t, func(cfg *Config) { cfg.Queue = queue })
			run(c)
			if len(queue.requests) != 1 || queue.requests[0].Txn.GetReplyTo().GetAsksAgain() {
				t.Errorf("%s: sent as %v", name, queue.requests)
			}
		}
	})
}

// confirmingQueue keeps its requests, and confirms them.
type confirmingQueue struct{ heldQueue }

func (q *confirmingQueue) Add(ctx context.Context, r *txnstate.Request, receipt Receipt) {
	q.heldQueue.Add(ctx, r, receipt)
	receipt.Sent(nil)
}
