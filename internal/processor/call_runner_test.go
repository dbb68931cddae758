package processor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// externalCommand returns a command that calls another service.
func externalCommand(name string, o rkcyimpl.External, call func(concern.Call) error) rkcyimpl.Command {
	o.Call = func(ctx concern.Call, _, _ proto.Message) (proto.Message, error) {
		return &list{Paths: []string{ctx.IdempotencyKey()}}, call(ctx)
	}
	return rkcyimpl.Command{Name: name, NewPayload: enginetest.NewList, NewResult: enginetest.NewList, External: &o}
}

// payment is a saga that makes an external call and stores its result. Its request holds the key and the command.
var payment = txn.NewSaga("Pay", func(s txn.Saga, in *list) (*list, error) {
	key := string(in.GetValue())
	response, err := txn.Call(s, rkcyimpl.AsExternal(listStep(in.GetPaths()[0], key).WithoutCompensation())).Get()
	if err != nil {
		return nil, err
	}
	store := listStep("Append", key).WithoutCompensation()
	store.Payload = response
	txn.Call(s, store)
	return response, nil
})

func (r *rig) pay(ctx context.Context, command, key string) (*list, error) {
	return txn.Do(ctx, r.client, txn.Invoke[*list](payment, &list{Value: []byte(key), Paths: []string{command}}))
}

// maxCalls limits the concurrent calls of a command.
func maxCalls(command string, n int) func(*Config) {
	return func(c *Config) { c.Concerns[0].MaxCalls = map[string]int{command: n} }
}

// By default, a burst of payments proceeds 1,000 at a time.
func TestBurstOfExternalCallsSucceedsByDefault(t *testing.T) {
	const burst = 2200
	r := newRig(t, 4)
	r.functions[payment.Name] = &payment
	var started atomic.Int32
	release := make(chan struct{})
	r.external = []rkcyimpl.Command{
		externalCommand("Charge", rkcyimpl.External{Timeout: testkit.Timeout}, func(ctx concern.Call) error {
			started.Add(1)
			select {
			case <-release:
			case <-ctx.Done():
			}
			return ctx.Err()
		}),
	}
	p, stop := r.start(0)
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	const keys = 20
	for k := range keys {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, fmt.Sprint(k))); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	defer wg.Wait()
	defer close(release)
	for i := range burst {
		wg.Go(func() {
			if _, err := r.pay(ctx, "Charge", fmt.Sprint(i%keys)); err != nil {
				t.Error(err)
			}
		})
	}
	testkit.Until(t, "1,000 calls run, and the others wait", func() bool {
		return started.Load() == 1000 && queued(p) == burst-1000
	})
}

// queued returns the number of calls that wait for a slot.
func queued(p *Processor) (n int) {
	for _, q := range p.queues {
		q.mu.Lock()
		n += len(q.waiting)
		q.mu.Unlock()
	}
	return n
}

// A call that the queue has left too little time is not made. Its error and a stall name the queue.
func TestFullCallQueueIsReportedByName(t *testing.T) {
	r := newRig(t, 1)
	r.functions[payment.Name] = &payment
	var calls atomic.Int32
	var skew atomic.Int64
	release := make(chan struct{})
	r.external = []rkcyimpl.Command{
		externalCommand("Charge", rkcyimpl.External{Within: time.Hour, Timeout: 20 * time.Minute}, func(ctx concern.Call) error {
			calls.Add(1)
			select {
			case <-release:
			case <-ctx.Done():
			}
			return ctx.Err()
		}),
	}
	p, stop := r.startWith(func(c *Config) {
		maxCalls("Charge", 1)(c)
		c.Now = func() time.Time { return time.Now().Add(time.Duration(skew.Load())) }
	})
	defer stop()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()
	if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, "k")); err != nil {
		t.Fatal(err)
	}
	errs := make(chan error, 2)
	for range 2 {
		go func() {
			_, err := r.pay(ctx, "Charge", "k")
			errs <- err
		}()
	}
	testkit.Until(t, "one call runs, and one waits", func() bool { return calls.Load() == 1 && queued(p) == 1 })
	for _, q := range p.queues {
		if _, full := q.stall(time.Now().Add(stallGrace)); !full {
			t.Error("a long wait is not reported")
		}
	}
	skew.Store(int64(45 * time.Minute)) // the step still has time, but not for a whole call
	close(release)
	first, second := <-errs, <-errs
	err := txn.AsError(cmp.Or(first, second))
	if (first == nil) == (second == nil) || calls.Load() != 1 {
		t.Fatalf("%d calls; errors: %v, %v", calls.Load(), first, second)
	}
	// The step has no compensation, so the saga would be stuck if the call might have been made.
	if err.Code != errcode.ResourceExhausted || errdetail.Final(err.Details) ||
		!strings.Contains(err.Message, "the queue of the external command Charge of list is full") {
		t.Errorf("got %v", err)
	}
	if !slices.ContainsFunc(p.Status().Stalls, func(s Stall) bool {
		return s.Kind == health.CallQueueFull && strings.Contains(s.Cause, "Charge") && strings.Contains(s.Remedy, "max_calls")
	}) {
		t.Errorf("stalls: %+v", p.Status().Stalls)
	}
}

// External calls run concurrently with other work, up to their limit, and are retried after a panic
// or a timeout. If the processor stops during a call, the next one repeats it with the same
// idempotency key.
func TestExternalCallsAreLimitedAndRetried(t *testing.T) {
	r := newRig(t, 4)
	r.functions[payment.Name] = &payment
	var running, most, tries atomic.Int32
	hung, release := make(chan string, 2), make(chan struct{})
	r.external = []rkcyimpl.Command{
		externalCommand("Ask", rkcyimpl.External{}, func(ctx concern.Call) error {
			most.Store(max(most.Load(), running.Add(1)))
			defer running.Add(-1)
			if _, err := txn.Do(ctx, r.client, listStep("Append", ctx.Key())); err != nil {
				return err // the instance is not locked
			}
			return nil
		}),
		externalCommand("Fail", rkcyimpl.External{Timeout: 100 * time.Millisecond}, func(ctx concern.Call) error {
			switch tries.Add(1) {
			case 1:
				panic("on purpose")
			case 2:
				<-ctx.Done()
				return ctx.Err()
			case 3:
				<-release // ignores its context
			case 4:
				close(release)
			case 5:
				return status.Error(codes.FailedPrecondition, "no")
			}
			return nil
		}),
		externalCommand("Hang", rkcyimpl.External{}, func(ctx concern.Call) error {
			hung <- ctx.IdempotencyKey()
			if len(hung) == 1 {
				<-ctx.Done()
			}
			return ctx.Err()
		}),
	}
	_, stop := r.startWith(maxCalls("Ask", 2))
	defer func() { stop() }()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	for k := range 10 {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, fmt.Sprint(k))); err != nil {
			t.Fatal(err)
		}
	}
	var wg sync.WaitGroup
	for k := range 10 {
		wg.Go(func() {
			if _, err := r.pay(ctx, "Ask", fmt.Sprint(k)); err != nil {
				t.Error(err)
			}
		})
	}
	wg.Wait()
	if most.Load() != 2 {
		t.Errorf("%d concurrent calls, want 2", most.Load())
	}
	if _, err := r.pay(ctx, "Fail", "0"); err != nil || tries.Load() != 4 {
		t.Errorf("%d tries: %v", tries.Load(), err)
	}
	if _, err := r.pay(ctx, "Fail", "0"); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("call rejected with a gRPC status: got %v, want FAILED_PRECONDITION", err)
	}
	wg.Go(func() {
		response, err := r.pay(ctx, "Hang", "1")
		if key := <-hung; err != nil || response.GetPaths()[0] != key || key != <-hung {
			t.Errorf("got %v, %v; want both attempts to use the key %s", response, err, key)
		}
	})
	for len(hung) == 0 && ctx.Err() == nil {
		time.Sleep(time.Millisecond)
	}
	stop()
	_, stop = r.start(0)
	wg.Wait()
}
