package txnsubmit

import (
	"bytes"
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file keeps the stored results of an end user's request from authorizing anything new in a retry. See
// docs/design/outcomes.md#retries-after-a-loss-of-rights.

// outcome is what Run returns for a transaction.
type outcome struct {
	result *txn.Result
	err    error
}

// isTransient reports whether o says nothing about the data or the caller's rights.
func (o outcome) isTransient() bool {
	return o.err != nil && txnstate.MayRunAgain(txnstate.ErrorToProto(txn.AsError(o.err)))
}

func (o outcome) equals(p outcome) bool {
	switch {
	case o.err == nil && p.err == nil:
		return o.result.Version == p.result.Version && bytes.Equal(o.result.Value, p.result.Value)
	case o.err == nil || p.err == nil:
		return false
	}
	a, b := txn.AsError(o.err), txn.AsError(p.err)
	return a.Code == b.Code && a.Message == b.Message // their details have different transaction ids
}

// IsRefusal reports whether a code may mean that the caller lacks a right. A hidden instance counts as missing.
func IsRefusal(code errcode.Code) bool {
	return code == errcode.PermissionDenied || code == errcode.NotFound
}

// recheck returns what the keyed request of an end user may learn of the outcome of s, which has run as the call b.
func (c *Client) recheck(ctx context.Context, b *blockedCall, s txn.Step, got outcome) (*txn.Result, error) {
	// A client that asks for the ids of its transactions must not get those of the checks.
	ctx = context.WithValue(ctx, submittedKey{}, nil)
	keyed := txnctx.RequestOf(ctx)
	neverRan := s.ReadOnly() && txnstate.IsNothingToRepeat(got.err)
	switch {
	case got.isTransient() && !neverRan:
		return nil, got.err
	case !b.isRepeat(got.result):
		return readAnew(keyed, got)
	case s.ReadOnly():
		return c.recheckRead(ctx, s, b.key, got)
	case s.Final && !keyed.HasReadAnew():
		// The method has promised only to return the outcome, so the write needs no dry run. If it breaks that promise, it
		// must not get new data.
		refusal := got.err
		if refusal == nil {
			refusal = errCommitted(got.result.ID)
		}
		keyed.Outdate(refusal)
		return got.result, got.err
	case got.err != nil:
		return nil, c.recheckFailure(ctx, s, got.err)
	}
	return c.recheckWrite(ctx, s, got.result)
}

// readAnew returns o, which no earlier attempt has stored, unless the request may no longer read anything new.
func readAnew(keyed *txnctx.Request, o outcome) (*txn.Result, error) {
	if err := keyed.ReadAnew(); err != nil {
		return nil, err
	}
	return o.result, o.err
}

// recheckRead runs a read again. Any change of its outcome can be a loss of rights, because the method may decide by
// the value. The stored outcome is therefore used only to get back to a write that has taken effect.
func (c *Client) recheckRead(ctx context.Context, s txn.Step, key string, stored outcome) (*txn.Result, error) {
	var now outcome
	now.result, now.err = c.Run(txnctx.WithoutIdempotency(ctx), s)
	if now.isTransient() {
		return nil, now.err
	}
	if now.equals(stored) {
		return stored.result, stored.err
	}
	committed, err := c.LookUpWrite(ctx)
	if err != nil {
		return nil, err
	}
	keyed := txnctx.RequestOf(ctx)
	if committed == nil {
		if err := keyed.ReadAnew(); err != nil {
			return nil, err
		}
		// This attempt may be the one that writes, and a further retry must then find what this one has seen.
		return c.await(ctx, newBlockedCall(), s, waitMode{replace: key})
	}
	// After a refusal the method must not go on at all, because nothing would stop its own I/O.
	if IsRefusal(txn.CodeOf(now.err)) {
		return nil, committed
	}
	// The current result is no substitute: the method could take its own write for a reason to refuse the request.
	if ok := keyed.Outdate(committed); !ok {
		return nil, committed
	}
	return stored.result, stored.err
}

// tryAgain makes a dry run of a write, which must not be a saga: that would stop before its first step, and so prove nothing.
func (c *Client) tryAgain(ctx context.Context, s txn.Step) (now outcome) {
	now.result, now.err = c.DryRun(ctx, s)
	return now
}

// errUnconfirmed returns the error for a dry run that has failed with the transient error err. The dry run has had no
// effect, but the transaction with the given id may have had one.
func errUnconfirmed(err error, id string) error {
	return txn.AsError(err).With(errdetail.Outcome, errdetail.OutcomeUnknown).With(errdetail.TxnID, id)
}

// recheckFailure is like recheckWrite for a write that has failed. Even an error, such as ALREADY_EXISTS, can show that the
// caller was authorized, and the method may go on after it.
func (c *Client) recheckFailure(ctx context.Context, s txn.Step, stored error) error {
	if !s.Saga {
		id := txn.AsError(stored).Details[errdetail.TxnID]
		switch now := c.tryAgain(ctx, s); {
		case now.err == nil, now.equals(outcome{err: stored}):
			return stored
		case now.isTransient():
			return errUnconfirmed(now.err, id)
		case IsRefusal(txn.CodeOf(now.err)):
			committed, err := c.LookUpWrite(ctx)
			if err != nil {
				return err
			}
			if committed != nil { // stored only says that the first attempt made another write, or that its response is lost
				return committed
			}
			return txn.AsError(now.err).With(errdetail.TxnID, id)
		}
	}
	// The method usually returns the error. If it responds with new data instead, txnctx.Request.CheckResponse stops that.
	txnctx.RequestOf(ctx).Outdate(stored)
	return stored
}

// recheckWrite finds out whether the caller could still make a write that has committed, because the method may rely on
// the write to check its caller.
func (c *Client) recheckWrite(ctx context.Context, s txn.Step, stored *txn.Result) (*txn.Result, error) {
	if !s.Saga {
		switch now := c.tryAgain(ctx, s); {
		case now.err == nil:
			return stored, nil
		case now.isTransient():
			return nil, errUnconfirmed(now.err, stored.ID.String())
		case IsRefusal(txn.CodeOf(now.err)):
			return nil, errCommitted(stored.ID)
		}
	}
	// Any other failure, such as ALREADY_EXISTS after the write's own effect, may have come before the check.
	if !txnctx.RequestOf(ctx).Outdate(errCommitted(stored.ID)) {
		return nil, errCommitted(stored.ID)
	}
	return stored, nil
}

// LookUpWrite asks for the record of the write of the keyed request in ctx. If the write has taken effect or is still
// running, committed is the error that says so. Otherwise it is nil.
func (c *Client) LookUpWrite(ctx context.Context) (committed *txn.Error, _ error) {
	ctx = context.WithValue(ctx, submittedKey{}, nil) // as in recheck
	b := newBlockedCall()
	lookup := txn.Step{Function: txnstate.LookupFunction, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{}}
	result, err := c.await(ctx, b, lookup, waitMode{})
	switch {
	case err == nil:
		return errCommitted(result.ID), nil
	case txnstate.IsNothingToRepeat(err):
		return nil, nil //nolint:nilnil,nilerr // there is no such write
	case !b.isRepeat(result):
		return nil, err
	}
	id, _ := txnstate.IDFromBytes(b.received().GetOriginalTxnId()) // the coordinator has validated it
	switch details := txn.AsError(err).Details; {
	case errdetail.KeptEffects(details):
		return errCommitted(id), nil
	case details[errdetail.Outcome] == errdetail.OutcomeUnknown:
		return errEarlierWrite(id, "may still take effect", changedSince, errdetail.OutcomeUnknown), nil
	}
	return nil, nil //nolint:nilnil,nilerr // the write has failed without effect
}

// errCommitted returns the error of a retry that cannot be completed, although its write has taken effect.
func errCommitted(id txn.ID) *txn.Error { return ErrCommitted(id, changedSince) }

const changedSince = "the caller's rights or the data have changed since"

// ErrCommitted is like errCommitted for any reason.
func ErrCommitted(id txn.ID, reason string) *txn.Error {
	return errEarlierWrite(id, "has committed", reason, errdetail.OutcomeKept)
}

func errEarlierWrite(id txn.ID, state, reason, outcome string) *txn.Error {
	return txn.Errorf(errcode.FailedPrecondition,
		"an earlier request with this idempotency key ran transaction %v, which %s; its response cannot be repeated, "+
			"because %s; with a new key, the request could take effect again", id, state, reason).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, outcome)
}
