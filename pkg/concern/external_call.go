package concern

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Call is the context of the handler of a command that has the option external, and so calls a service outside the
// platform. It is a context.Context, which is canceled when the call times out, or when the processor loses the
// instance's partition, in which case the new owner retries the call.
//
// The handler may block. It is retried, possibly by another process, until it returns a result or a permanent error.
// The permanent errors are errcode.InvalidArgument, NotFound, AlreadyExists, FailedPrecondition, PermissionDenied,
// Unauthenticated and Unimplemented, and their gRPC equivalents. A permanent error says nothing about earlier attempts,
// unless it has errdetail.StoredResponse.
type Call handlerctx.Call

func (c *Call) inputs() *handlerctx.CallInputs { return (*handlerctx.Call)(c).Inputs() }

// Step returns the [Context] of the saga's step that makes this call. Use it to read a config Concern, such as Fee, in
// the handler of an external command: FeeOf(call.Step(), id). Its Publish method has no effect.
func (c Call) Step() Context { return Context(c.inputs().Step) }

// TxnID returns the ID of the saga.
func (c Call) TxnID() txn.ID { return c.Step().TxnID() }

// Caller returns the authenticated client on whose behalf the saga runs.
func (c Call) Caller() txn.Caller { return c.Step().Caller() }

// Concern returns the name of the instance's Concern.
func (c Call) Concern() string { return c.Step().Concern() }

// Key returns the key of the instance.
func (c Call) Key() string { return c.Step().Key() }

// EffectiveTime returns the time of the saga's step.
func (c Call) EffectiveTime() time.Time { return c.Step().EffectiveTime() }

// IdempotencyKey returns a key with which the external service can recognize a repeated call. The
// key is unique to the step, and stays the same across retries, crashes and takeovers.
//
// It derives from txn.Saga.RequestKey, so it is also the same if the whole request runs again. The service
// then replays its response to a call that may have had other arguments, or may have been compensated
// since. Check a replayed response before you rely on it.
func (c Call) IdempotencyKey() string { return c.inputs().IdempotencyKey }

// Undoes returns the idempotency key of the step that this call compensates, or "" if it is not a compensation. Send it
// to the external service to say which call to reverse, as in payments.Cancel(call, call.Undoes()). The original call
// may have taken effect, may have failed, or may still be in flight.
func (c Call) Undoes() string { return c.inputs().Undoes }

// Attempt returns 1 plus the number of failed calls so far. After a takeover, the count does not
// include the call that was in flight.
func (c Call) Attempt() int { return c.inputs().Attempt }
