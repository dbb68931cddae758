package txnsubmit

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// newDelayedClient returns a client whose transactions succeed at once. It receives notices with a delay for the given time.
func newDelayedClient(t *testing.T, delay, lasting time.Duration) (*Client, *fakeLog) {
	t.Helper()
	c, log := newTestClient(t, func(c *Config) { c.Capacity = 4 })
	log.respond = func(_ context.Context, v *rkcyv1.Visit) error {
		deliver(t, c, &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 7})
		return nil
	}
	var notifying sync.WaitGroup
	t.Cleanup(notifying.Wait)
	notifying.Go(func() {
		for end := time.Now().Add(lasting); !time.Now().After(end); time.Sleep(200 * time.Millisecond) {
			deliver(t, c, &rkcyv1.Response{FlowControl: &rkcyv1.FlowControl{DelayMs: delay.Milliseconds()}})
		}
	})
	synctest.Wait()
	return c, log
}

func TestFlowControlDelaysOnlyWrites(t *testing.T) {
	read := oneStep()
	read.Access = rkcyv1.Access_ACCESS_READ
	for name, c := range map[string]struct {
		delay, lasting, want time.Duration
		step                 txn.Step
		background           bool
	}{
		"a write":                      {delay: 3 * time.Second, lasting: time.Minute, step: oneStep(), want: 3 * time.Second},
		"a read":                       {delay: 3 * time.Second, lasting: time.Minute, step: read},
		"a write after the notices":    {delay: 9 * time.Second, lasting: time.Second, step: oneStep(), want: time.Second + noticeLife},
		"a write with a small backlog": {lasting: time.Minute, step: oneStep()},
		"a job with a small backlog":   {lasting: time.Minute, step: oneStep(), background: true, want: maxYield},
		"a job's read":                 {lasting: time.Minute, step: read, background: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, _ := newDelayedClient(t, c.delay, c.lasting)
				var runner txn.Runner = client
				if c.background {
					runner = client.Background()
				}
				began := time.Now()
				_, err := runner.Run(t.Context(), c.step)
				if took := time.Since(began); err != nil || took < c.want/2 || took > c.want*3/2 {
					t.Errorf("got %v after %v, want success after about %v", err, took, c.want)
				}
			})
		})
	}
}

func TestFlowControlRefusesWritesThatCannotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, log := newDelayedClient(t, 3*time.Second, time.Minute)
		short, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := c.Submit(short, oneStep()); txn.CodeOf(err) != errcode.ResourceExhausted || isUnknown(err) || short.Err() != nil {
			t.Errorf("a short deadline: %v, want RESOURCE_EXHAUSTED before the deadline", err)
		}
		var held sync.WaitGroup
		for range 2 {
			held.Go(func() {
				if _, err := c.Run(t.Context(), oneStep()); err != nil {
					t.Error(err)
				}
			})
		}
		synctest.Wait()
		if _, err := c.Run(t.Context(), oneStep()); txn.CodeOf(err) != errcode.ResourceExhausted {
			t.Errorf("beyond half of the capacity: %v, want RESOURCE_EXHAUSTED", err)
		}
		held.Wait()
		if len(log.sent) != 2 {
			t.Errorf("%d transactions were submitted, want 2", len(log.sent))
		}
	})
}
