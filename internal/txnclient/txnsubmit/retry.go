package txnsubmit

import (
	"bytes"
	"context"
	"maps"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file runs the transactions of a request that has an idempotency key, and so may be a retry. See
// docs/design/outcomes.md#retries-of-hand-written-methods.

// Lookup returns a step that only asks for the record of the idempotency key in its context. If there is one, the step
// ends the request, and fails. It is a step so that it passes through any txn.Runner.
func Lookup() txn.Step {
	return txn.Step{Function: txnstate.LookupFunction, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{}}
}

// CloseKey is like Lookup for a request that is about to give its final answer without a write. If the step succeeds, no
// attempt of the request has written, or ever will.
func CloseKey() txn.Step {
	s := Lookup()
	s.Final = true
	return s
}

// awaitKeyed is like await for a step of the given request.
func (c *Client) awaitKeyed(ctx context.Context, keyed *txnctx.Request, b *blockedCall, s txn.Step, w waitMode) (*txn.Result, error) {
	if s.Function == txnstate.LookupFunction {
		return &txn.Result{}, c.lookUp(ctx, keyed, s, false)
	}
	if s.ReadOnly() {
		if err := keyed.BeginRead(); err != nil {
			return nil, err
		}
		return c.await(ctx, b, s, w)
	}
	// A caller that does not wait would never learn that it may not repeat the write. It gets no result, as if s were final.
	if !w.awaitsOutcome() && !keyed.MayRepeat(true) {
		if err := c.lookUp(ctx, keyed, Lookup(), true); err != nil {
			return nil, err
		}
	}
	w.keyed = keyed
	result, err := c.await(ctx, b, s, w)
	if isPending := result == nil && err == nil; isPending {
		keyed.MarkChecked()
		return result, err
	}
	r := b.received()
	if e, isStored := endingOf(r); isStored {
		if b.repeatsSameWrite(r) && keyed.Repeat(s.Final, e) {
			return result, err
		}
		keyed.End(e)
		return nil, e.Refusal
	}
	// Any other failure has come before the key's record, or has left none. The method may ignore it, and respond.
	if err == nil || hasUnknownOutcome(err) || r != nil && !txnstate.MayRunAgain(r.GetError()) {
		keyed.MarkChecked()
	}
	return result, err
}

// lookUp runs s, which is Lookup or CloseKey. It ends the request if its key has a record, and waits for a write that is
// running, unless that can take long. A closed key ends only a request that is about to write, or repeats nothing.
func (c *Client) lookUp(ctx context.Context, keyed *txnctx.Request, s txn.Step, beforeWrite bool) error {
	ctx = context.WithValue(ctx, submittedKey{}, nil) // a client that asks for the ids of its transactions must not get this one
	for {
		b := newBlockedCall()
		_, err := c.await(ctx, b, s, waitMode{keyed: keyed})
		r := b.received()
		// If an earlier attempt has closed the key, it has not written either, so this one may give its own answer.
		if txnstate.IsKeyClosed(r) && (!isRepeat(r) || !beforeWrite && !keyed.RepeatsNothing()) {
			keyed.MarkChecked()
			return nil
		}
		if e, isStored := endingOf(r); isStored {
			keyed.End(e)
			return e.Refusal
		}
		hasFreedKey := len(r.GetOriginalTxnId()) > 0 // the write has just failed without effect
		switch isFree := hasFreedKey || txnstate.IsNothingToRepeat(err); {
		case !isFree:
			return lookupError(err)
		case !s.Final:
			return nil
		case !hasFreedKey:
			return txn.Errorf(errcode.Unavailable, "the service is being upgraded%s",
				staffnote.New("the processor cannot close an idempotency key; upgrade processors before edges"))
		}
		// Yet another attempt may be in transit, so the key has to be closed all the same.
	}
}

func lookupError(err error) error {
	failure := *txn.AsError(err)
	failure.Message = "cannot find out whether an earlier request had this idempotency key: " + failure.Message
	failure.Details = maps.Clone(failure.Details)
	delete(failure.Details, errdetail.TxnID) // nobody can look up a lookup
	return &failure
}

func hasUnknownOutcome(err error) bool {
	return txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown
}

// isRepeat reports whether r, which may be nil, has the stored outcome of an earlier transaction. After a transient
// failure the key is free again, so it does not matter which transaction has failed.
func isRepeat(r *rkcyv1.Response) bool {
	return len(r.GetOriginalTxnId()) > 0 && !txnstate.MayRunAgain(r.GetError())
}

// repeatsSameWrite reports whether r is the stored outcome of the write that call has asked for.
func (call *Call) repeatsSameWrite(r *rkcyv1.Response) bool {
	return isRepeat(r) && bytes.Equal(call.signature[:], r.GetSignature())
}

// endingOf returns how a response, which may be nil, would end a retry. isStored is false unless the response comes
// from the record of an earlier request.
//
// The errors do not depend on what the retry has done. If they did, they would show which branch its method has taken,
// and so whether a password was right.
func endingOf(r *rkcyv1.Response) (_ txnctx.Ending, isStored bool) {
	failure := txnstate.ErrorFromProto(r.GetError())
	if !isRepeat(r) {
		isReused := r.GetError().GetCode() == errcode.InvalidArgument && failure.Details[errdetail.Field] == "idempotency_key"
		if !isReused {
			return txnctx.Ending{}, false
		}
		return txnctx.Ending{Outcome: failure, Refusal: failure}, true
	}
	id, _ := txnstate.IDFromBytes(r.GetOriginalTxnId()) // the coordinator has validated it
	if failure == nil {
		committed := txn.Errorf(errcode.FailedPrecondition,
			"an earlier request with this idempotency key has taken effect, in transaction %v, but its response cannot be "+
				"repeated; with a new key, the request would take effect again", id).
			With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeKept)
		return txnctx.Ending{Outcome: committed, Refusal: committed}, true
	}
	failure = failure.With(errdetail.TxnID, id.String())
	if failure.Details[errdetail.Outcome] != "" { // the write is still running, its response was too large to store, or the key is closed
		return txnctx.Ending{Outcome: failure, Refusal: failure}, true
	}
	// The method does not get the failure itself. It may go on after one such as ALREADY_EXISTS, which shows that the
	// caller once had a right, and nothing could stop its own I/O.
	refusal := txn.Errorf(errcode.FailedPrecondition,
		"an earlier request with this idempotency key ran transaction %v, which failed with %s", id, errcode.Name(failure.Code))
	for _, name := range []string{errdetail.TxnID, errdetail.Saga, errdetail.Kept} {
		if value := failure.Details[name]; value != "" {
			refusal = refusal.With(name, value)
		}
	}
	return txnctx.Ending{Outcome: failure, Refusal: refusal}, true
}
