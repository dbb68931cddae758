package txnsubmit

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file wraps Start for callers that have a context, and block.

// Submit submits a transaction without waiting for its outcome. Processors retry it throughout an
// outage. The time remaining in ctx when Submit is called becomes the timeout of each attempt. The
// result can be looked up by id for an hour after the transaction ends.
func (c *Client) Submit(ctx context.Context, s txn.Step) (txn.ID, error) {
	_, id, err := c.run(ctx, s, waitMode{never: true})
	return id, err
}

// Run submits a transaction and waits for its outcome. Processors abort it shortly before the
// deadline of ctx.
//
// If ctx is done before the response arrives, the error has errcode.DeadlineExceeded or
// errcode.Cancelled, the transaction id, and errdetail.OutcomeUnknown.
func (c *Client) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	result, _, err := c.run(ctx, s, waitMode{})
	return result, err
}

// RunFor is like Submit, but waits for the outcome for up to the given duration. The result is nil
// if the transaction is still running by then. If the duration is not positive, the transaction
// does not count toward InFlight.
func (c *Client) RunFor(ctx context.Context, s txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	if wait <= 0 && !txnctx.Explaining(ctx) {
		id, err := c.Submit(ctx, s)
		return nil, id, err
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()
	return c.run(ctx, s, waitMode{until: timer.C})
}

// waitMode controls how long a caller waits for a response. The zero value waits until the context
// is done.
type waitMode struct {
	// If never is true, the call returns as soon as the transaction is in the log.
	never bool
	// If the until channel is not nil, the wait ends when it delivers a value.
	until <-chan time.Time
	// rollBack sets Transaction.explain.
	rollBack bool
	// keyed, if not nil, is the request whose idempotency key the transaction carries.
	keyed *txnctx.Request
	// live and sharers are the values of these fields of Transaction.
	live    rkcyv1.LiveRun
	sharers []string
}

// awaitsOutcome reports whether the caller waits for as long as it can. Otherwise the transaction is accepted work: no
// caller is expected to retry it, so processors retry it throughout an outage instead of failing it.
func (w waitMode) awaitsOutcome() bool { return !w.never && w.until == nil }

func (c *Client) run(ctx context.Context, s txn.Step, w waitMode) (*txn.Result, txn.ID, error) {
	if e := txnctx.ExplanationOf(ctx); e != nil {
		return c.explain(ctx, e, s)
	}
	b := newBlockedCall()
	if keyed := txnctx.RequestOf(ctx); keyed != nil {
		result, err := c.awaitKeyed(ctx, keyed, b, s, w)
		return result, b.id, err
	}
	result, err := c.await(ctx, b, s, w)
	return result, b.id, err
}

// blockedCall is a Call whose caller blocks.
type blockedCall struct {
	Call
	// txn is a copy of the transaction if that is to be rolled back.
	txn  *rkcyv1.Transaction
	sent chan error
	// done is closed once the remaining fields are set.
	done   chan struct{}
	result txn.Result
	err    error
	// response is nil unless the outcome came from Deliver.
	response *rkcyv1.Response
}

func newBlockedCall() *blockedCall {
	b := &blockedCall{sent: make(chan error, 1), done: make(chan struct{})}
	b.blocked = b
	return b
}

// Finished implements Waiter.
func (b *blockedCall) Finished(result txn.Result, err error) {
	b.result, b.err = result, err
	close(b.done)
}

// received returns the response that has finished b, or nil.
func (b *blockedCall) received() *rkcyv1.Response {
	select {
	case <-b.done:
		return b.response
	default:
		return nil
	}
}

// await starts the transaction of s as the call b, and returns its outcome. Both results are nil if w ends the wait first.
func (c *Client) await(ctx context.Context, b *blockedCall, s txn.Step, w waitMode) (*txn.Result, error) {
	r := Request{Step: s, Caller: txn.Caller(txnctx.CallerOf(ctx)), mode: w}
	r.Method, r.From = txnctx.OriginOf(ctx)
	if !s.ReadOnly() && !w.rollBack {
		if err := c.awaitTurn(ctx, r); err != nil {
			return nil, err
		}
	}
	timeout, patience, err := c.timeouts(ctx, s, w)
	if err != nil {
		return nil, err
	}
	if patience > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, patience)
		defer cancel()
	}
	r.timeout = timeout
	notify, notifies := ctx.Value(submittedKey{}).(func(txn.ID))
	r.Unshared = notifies || txnctx.RequestOf(ctx) != nil || ctx.Value(unsharedKey{}) != nil
	if err := c.Start(ctx, &b.Call, &r, b); err != nil {
		return nil, err
	}
	defer c.take(b.id)
	c.Flush()

	if err := b.awaitSent(ctx); err != nil {
		return nil, err
	}
	if notifies {
		notify(b.id)
	}
	if w.never {
		return nil, nil // nil means that there is no outcome yet
	}
	select {
	case <-b.done:
		if b.err != nil {
			return nil, b.err
		}
		b.passMemo(ctx)
		return new(b.result), nil
	case <-ctx.Done():
		return nil, unknownOutcome(ctx.Err(), b.id)
	case <-w.until:
		return nil, nil
	}
}

// awaitSent waits until the partition's owner or the brokers have confirmed the request.
func (b *blockedCall) awaitSent(ctx context.Context) error {
	if b.sharing.held { // its own request may never be sent
		return nil
	}
	select {
	case err := <-b.sent:
		if err == nil {
			return nil
		}
		if ctx.Err() == nil {
			return sendError(b.id, err)
		}
	case <-ctx.Done():
	}
	return unknownOutcome(ctx.Err(), b.id)
}

// timeouts returns the timeout of the transaction of s. If ctx has no deadline, it also returns how long to wait: a little
// longer, so that the processor's response to an expired transaction arrives before the caller gives up.
func (c *Client) timeouts(ctx context.Context, s txn.Step, w waitMode) (timeout, patience time.Duration, _ error) {
	if ctx.Err() != nil {
		return 0, 0, NotSubmitted(ctx.Err())
	}
	deadline, ok := ctx.Deadline()
	if !ok {
		patience = c.cfg.DefaultTimeout + 2*time.Second
		if s.Saga { // its external calls extend its deadline
			patience += txnlimit.DefaultWithin
		}
		return c.cfg.DefaultTimeout, patience, nil
	}
	timeout = time.Until(deadline)
	if w.awaitsOutcome() {
		timeout = txnstate.TimeoutWithin(timeout)
	}
	return timeout, 0, nil
}

type submittedKey struct{}

// WithSubmitted returns a context in which a Client calls fn with the id of each transaction, after
// the transaction is in the log and before waiting for its outcome. fn must not block.
func WithSubmitted(ctx context.Context, fn func(txn.ID)) context.Context {
	return context.WithValue(ctx, submittedKey{}, fn)
}
