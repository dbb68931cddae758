package dispatch

import (
	"context"
	"sync/atomic"

	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// effects tracks the one transaction of a request that may write. A hand-written method can fail afterwards, and its
// error must then not claim that the request had no effect.
type effects struct {
	begun     atomic.Bool
	committed atomic.Bool
	unknown   atomic.Bool
	// refusal is the error of a read that the user's rights have refused. It ends the request, or the method could take a hidden
	// instance for an absent one.
	refusal atomic.Pointer[txn.Error]
}

// begin returns an error if step would be the request's second write. Otherwise the caller must call end.
func (e *effects) begin(step txn.Step) error {
	if refusal := e.refusal.Load(); refusal != nil {
		return refusal
	}
	if step.ReadOnly() {
		return nil
	}
	if second := e.begun.Swap(true); second {
		return txnsubmit.ErrSecondWrite(step)
	}
	e.unknown.Store(true) // the method may return while another of its goroutines still waits for the write
	return nil
}

// end notes the result of a transaction, unless it cannot have written.
func (e *effects) end(ctx context.Context, step txn.Step, err error) {
	if err != nil && staffnote.IsRefusedRead(txn.AsError(err).Message) {
		e.refusal.Store(txn.AsError(unrecorded(err)))
	}
	switch {
	case step.ReadOnly():
	case txnctx.Explaining(ctx):
		e.unknown.Store(false)
	case err == nil, errdetail.KeptEffects(txn.AsError(err).Details):
		e.committed.Store(true) // first, so that qualify never finds neither
		e.unknown.Store(false)
	case txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeUnknown:
		e.unknown.Store(true)
	case txnstate.MayRunAgain(txnstate.ErrorToProto(txn.AsError(err))):
		// The method may try again, and may build its step anew, for example with the current time.
		if keyed := txnctx.RequestOf(ctx); keyed != nil {
			keyed.ForgetWrite()
		}
		e.unknown.Store(false)
		e.begun.Store(false)
	default:
		// Any other failure is stored as the outcome of the idempotency key. It uses up the write even without a key,
		// because a method must behave the same in both cases.
		e.unknown.Store(false)
	}
}

// qualify returns the method's error as an UnfinishedError if the write has an unknown outcome, or if it has
// committed and the error invites a retry. ResourceExhausted does even without a delay, because it means "no effect".
func (e *effects) qualify(err error) error {
	st := rpcstatus.Of(err)
	invitesRetry := rpcstatus.Repeatable(st) || st.Code() == codes.ResourceExhausted && !errdetail.Final(txn.AsError(err).Details)
	if e.unknown.Load() || e.committed.Load() && invitesRetry {
		return rpcstatus.UnfinishedError{Err: err}
	}
	return err
}

// unrecorded returns the error of a read without the transaction ID, by which a client would take it for the outcome
// of its idempotency key. A retry may read other instances than the first attempt did, for example if its token names
// another caller, and then fails before it meets the record of that attempt's write.
func unrecorded(err error) error {
	aboutWrite := errdetail.KeptEffects(txn.AsError(err).Details) // it is the key's outcome
	if aboutWrite || !outcome.IsRecorded(rpcstatus.Of(err)) {
		return err
	}
	e := txn.AsError(err).With(errdetail.TxnID, "") // a copy
	delete(e.Details, errdetail.TxnID)
	return e
}

// responseError returns the error of a call of m that has succeeded, but whose response has failed with err, which may be nil.
func (m *Method) responseError(err error) error {
	if err == nil || m.ReadOnly || txn.AsError(err).Details[errdetail.Outcome] == errdetail.OutcomeKept {
		return err
	}
	return rpcstatus.UnfinishedError{Err: err}
}
