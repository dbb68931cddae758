package dispatch

import (
	"context"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// needsContext reports whether a call has to block in a context, on a goroutine of its own. The application's code does,
// and so do a txn.Runner without a queue, and the options that only a context can carry to the client.
func (r *RequestCtx) needsContext() bool {
	if r.Target.isWrapped() || r.Target.gen.clients == nil {
		return true
	}
	return !r.optionless && (r.values(PreferKey) != nil || r.values(ExplainKey) != nil || r.values(RevealKey) != nil ||
		txnctx.HasOptions(r.Conn.values()))
}

// submit gets the outcome of r from the instance's owner if it can, and otherwise queues the transaction in the client that
// it returns.
func (c *Calls) submit(r *RequestCtx, on goroutine, in *round) (*txnsubmit.Client, *status.Status) {
	if r.blocks && on != own || r.mayLease() && on == shared {
		return nil, mustWait
	}
	if r.blocks {
		return nil, c.Invoker.call(r)
	}
	t := &r.transaction
	client, err := r.Target.gen.clients.Client()
	if err == nil {
		err = r.begin()
	}
	if err != nil {
		return nil, c.fail(r, err)
	}
	if r.mayLease() {
		if st, served := c.readDirectly(r); served {
			return nil, st
		}
		*in = round{} // the read may have taken long
	}
	if !t.request.Step.ReadOnly() {
		turn, err := client.RequestTurn(&t.request, (*waiter)(r))
		if err != nil {
			r.end(err)
			return nil, nil
		}
		if turn != nil {
			r.awaitTurn(turn)
			return nil, submitted
		}
	}
	if !c.start(r, client, &in.transactions) {
		return nil, nil
	}
	return client, submitted
}

// begin completes the request of the transaction. If it succeeds, the caller must call end.
func (r *RequestCtx) begin() error {
	o, out := &r.options, &r.transaction.request
	out.Deadline, out.Submitted = r.Deadline, r.Submitted
	out.Method, out.From, out.Caller = r.Target.ShortName, r.Client.Name, r.Client.Caller
	if r.Target.ReadOnly || out.Step.ReadOnly() { // a retried read returns current data
		out.Unshared = o.key != ""
	} else {
		out.Key, out.Fingerprint = o.key, o.fingerprint
	}
	return o.begin(&out.Step)
}

// end notes the outcome of the transaction. Its result must be set unless it has failed.
func (r *RequestCtx) end(err error) {
	t, o := &r.transaction, &r.options
	o.end(context.Background(), &t.request.Step, &t.result, err)
	t.err = err
	if err == nil {
		reportResult(&t.result, r.setHeader)
	} else if o.key != "" && !r.Target.ReadOnly && t.request.Step.ReadOnly() {
		t.err = unrecorded(err)
	}
}

// readDirectly asks the owner of the instance. If served is true, the call needs no transaction.
func (c *Calls) readDirectly(r *RequestCtx) (st *status.Status, served bool) {
	defer c.failures.guard(r, &st)
	served = true // a panic ends the call
	ctx, cancel := c.Invoker.NewContext(r)
	defer cancel()
	r.cancelWith(cancel)
	var err error
	r.transaction.result, served, err = r.Target.leased.read(ctx, r.transaction.request.Step)
	if served {
		r.end(err)
	}
	return nil, served
}

// start queues the transaction of r, which then belongs to it. If start returns false, the transaction has ended instead.
func (c *Calls) start(r *RequestCtx, client *txnsubmit.Client, in *txnsubmit.Round) bool {
	ctx := c.development.logConcealed(r.Conn.values(), r.Target)
	if r.span != nil {
		ctx = trace.ContextWithSpan(ctx, r.span)
	}
	if r.options.masks != "" {
		ctx = txnctx.WithPossibleMasks(ctx, r.options.masks)
	}
	if cause := r.stopped(); cause != nil {
		r.end(txnsubmit.NotSubmitted(cause))
		return false
	}
	if err := client.StartIn(ctx, in, &r.txn, &r.transaction.request, (*waiter)(r)); err != nil {
		r.end(err)
		return false
	}
	r.mu.Lock()
	// A cancellation that has arrived during Start found no transaction to abandon, so it is applied here.
	r.started = true
	canceled := r.canceled
	r.mu.Unlock()
	if canceled != nil {
		r.txn.Abandon(canceled)
	}
	return true
}

// awaitTurn lets a cancellation end the wait for a turn.
func (r *RequestCtx) awaitTurn(turn *txnsubmit.Turn) {
	r.mu.Lock()
	r.turn = turn
	canceled := r.canceled
	r.mu.Unlock()
	if canceled != nil {
		turn.Cancel(canceled)
	}
}

// waiter is a RequestCtx as a txnsubmit.Waiter and a txnsubmit.TurnWaiter.
type waiter RequestCtx

// Turned implements txnsubmit.TurnWaiter.
func (w *waiter) Turned(err error) {
	r := (*RequestCtx)(w)
	r.reusable = false // start may still use it after another goroutine has finished it
	if err != nil {
		r.end(err)
	} else if client, _ := r.Target.gen.clients.Client(); r.calls.start(r, client, &txnsubmit.Round{}) { // submit has had the client
		return
	}
	r.resume()
}

// Finished implements txnsubmit.Waiter.
func (w *waiter) Finished(result txn.Result, err error) {
	r := (*RequestCtx)(w)
	r.transaction.result = result
	if memo := r.txn.TakeMemo(); memo != nil && err == nil {
		r.memo.Store(memo)
	}
	r.end(err)
	r.resume()
}

// resume continues a call whose transaction has ended.
func (r *RequestCtx) resume() {
	r.stage = stageRender
	r.calls.advance(r, shared, nil)
}

// fail is failures.fail for a call that has no context.
func (c *Calls) fail(r *RequestCtx, err error) *status.Status {
	return c.failures.fail(txn.WithCaller(r.Conn.Ctx, r.Client.Caller), r, err)
}
