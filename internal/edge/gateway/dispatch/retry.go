package dispatch

import (
	"cmp"
	"context"
	"errors"
	"net/http"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
)

// This file lets the stored outcome of an idempotency key end a retry, whatever its method has done. See
// docs/design/outcomes.md#retries-of-hand-written-methods.

// checkResponse returns the error of a request whose method is about to respond with err, which may be nil. Nothing of
// the response may be sent before. It may be called more than once.
func checkResponse(ctx context.Context, err error) error { return checkKey(ctx, err, false) }

func checkKey(ctx context.Context, err error, panicked bool) error {
	keyed := txnctx.RequestOf(ctx)
	o, _ := ctx.Value(requestOptionsKey{}).(*requestOptions)
	if keyed == nil || o == nil {
		return err
	}
	// Shedding must not add load. Like a refusal at admission, such an error says nothing about earlier attempts.
	passesOnShedding := o.shed.Load() && asksForRetry(err)
	var failure error
	// A retry need not get as far as its write: it may be refused, or find that the first attempt has done the work.
	if o.lookups != nil && !keyed.Checked() && !passesOnShedding {
		// A closed key must end every guess alike. Otherwise the wrong ones would fail to be counted, and the right one pass.
		if o.hasPassword {
			keyed.RepeatNothing()
		}
		lookup := txnsubmit.Lookup()
		// An earlier attempt may still be in transit, and must not contradict a final answer.
		if !panicked && isFinalAnswer(RouteCallOf(ctx), err) {
			lookup = txnsubmit.CloseKey()
		}
		_, failure = o.lookups.Run(ctx, lookup)
	}
	if stored := keyed.Outcome(); stored != nil {
		return stored
	}
	if failure != nil {
		return rpcstatus.UnfinishedError{Err: cmp.Or(err, failure)}
	}
	return err
}

// isFinalAnswer reports whether a client would conclude from a response that its request is over. Otherwise it may send
// the same key again, which must then still be usable. route is nil for a method.
func isFinalAnswer(route *RouteCall, err error) bool {
	if err == nil {
		return route == nil || isFinalHTTPStatus(route.Code)
	}
	st := rpcstatus.Of(err)
	switch _, unfinished := errors.AsType[rpcstatus.UnfinishedError](err); {
	case unfinished, rpcstatus.Repeatable(st), outcome.LeavesDoubt(st):
		return false
	case st.Code() == codes.Unauthenticated: // clients retry with a new token
		return outcome.IsFinal(st)
	default:
		return true
	}
}

func isFinalHTTPStatus(code int) bool {
	switch code {
	case http.StatusTemporaryRedirect, http.StatusPermanentRedirect, http.StatusUnauthorized, http.StatusRequestTimeout,
		http.StatusTooEarly, http.StatusTooManyRequests:
		return false
	default:
		return code < http.StatusInternalServerError
	}
}

// callChecked calls a method, and applies checkResponse even if it panics.
func (c *Invoker) callChecked(ctx context.Context, r *RequestCtx, in any, call grpc.UnaryHandler) (out any, err error) {
	defer func() {
		p := recover()
		if p != nil {
			RouteCallOf(ctx).abandon(ctx)
		}
		err = checkKey(ctx, err, p != nil)
		if p == nil {
			return
		}
		if err == nil { // no earlier attempt is known, so the panic stands
			panic(p)
		}
		_ = c.failures.mapper.Panicked(ctx, r.Target.Name, p) // only to log it
	}()
	return call(ctx, in)
}

// isForeignCommit reports whether err says that a request has committed, although neither its write nor an earlier one
// with its key has. Clients take such an error for a success, so that of another service must not be passed on.
func (o *requestOptions) isForeignCommit(ctx context.Context, err error) bool {
	if o.effects.committed.Load() || !outcome.IsCommitted(rpcstatus.Of(err)) {
		return false
	}
	stored := txnctx.RequestOf(ctx).Outcome()
	return stored == nil || !outcome.IsCommitted(rpcstatus.Of(stored))
}

func asksForRetry(err error) bool {
	st := rpcstatus.Of(err)
	_, requested := outcome.RetryDelay(st)
	return requested && !outcome.IsUnknown(st)
}

// dropHeaders drops the trailers and all but the first n headers of a request that its stored outcome has ended. The
// method may have put a session into them, and even their number could show whether a password was right.
func (r *RequestCtx) dropHeaders(n int) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.ended {
		r.ResponseHeader = r.ResponseHeader[:n:n]
		r.Trailer = nil
	}
}

// headerCount returns the number of response headers so far.
func (r *RequestCtx) headerCount() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.ResponseHeader)
}
