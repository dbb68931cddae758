package txnsubmit

import (
	"context"
	"errors"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// sendError returns the error of transaction id, whose first record could not be sent.
func sendError(id txn.ID, err error) error {
	// With an id, clients would take a permanent error for the outcome of the idempotency key, and stop doubting
	// their earlier attempts.
	if !txnstate.MayRunAgain(txnstate.ErrorToProto(txn.AsError(err))) {
		return err
	}
	return txn.AsError(err).With(errdetail.TxnID, id.String())
}

// NotSubmitted returns the error of a caller that has stopped waiting before Start. cause is the error of its context.
func NotSubmitted(cause error) error {
	if errors.Is(cause, context.Canceled) {
		return txn.Errorf(errcode.Cancelled, "the caller stopped waiting before the transaction was submitted")
	}
	return txn.Errorf(errcode.DeadlineExceeded, "the deadline passed before the transaction was submitted")
}

// unknownOutcome is like NotSubmitted for the time after Start.
func unknownOutcome(cause error, id txn.ID) error {
	code, what := errcode.DeadlineExceeded, "no response before the deadline"
	if errors.Is(cause, context.Canceled) {
		code, what = errcode.Cancelled, "the caller stopped waiting"
	}
	return txn.Errorf(code, "%s; transaction %v may have taken effect", what, id).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
}

func shuttingDown(id txn.ID) error {
	return txn.Errorf(errcode.Unavailable, "the edge is shutting down; transaction %v may still take effect", id).
		With(errdetail.TxnID, id.String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
}

// ErrSecondWrite returns the error for a step that writes, in a request that already has such a transaction. It has
// errcode.Internal because the application is at fault, and because clients must not conclude that nothing took effect.
func ErrSecondWrite(s txn.Step) error {
	return txn.Errorf(errcode.Internal, "%s was not submitted: a request can run only one transaction that writes; "+
		"make the changes in one transaction function, or use a saga; "+
		"a function counts as a write unless it has the option (rkcy.v1.function).read_only", s.String())
}
