package txnclient

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// probePause is the pause before Client.verify asks again for an idempotency record that does not
// exist yet.
const probePause = 50 * time.Millisecond

// writes reports whether a transaction may have an effect.
func writes(t *rkcyv1.Transaction) bool { return t.GetCall().GetAccess() != rkcyv1.Access_ACCESS_READ }

// exchangeKeyed submits t, the transaction of s, whose request has an idempotency key, and returns its response, or nil if
// the wait specified by w ends first. It attaches an idempotency record to t, runs the request's write
// transactions one at a time, and fails if a retry has diverged from the original request. See txnctx.Request for
// the rules.
func (c *Client) exchangeKeyed(
	ctx context.Context, request *txnctx.Request, s *txn.Step, t *rkcyv1.Transaction, w waitMode,
) (*rkcyv1.Response, error) {
	var err error
	if !writes(t) {
		t.Idempotency, err = request.Read(t)
		if err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "idempotency: %w", err)
		}
		return c.exchange(ctx, t, s, w)
	}
	if !request.Lock(ctx) {
		return nil, notSubmitted(ctx.Err())
	}
	defer request.Unlock()
	if err := request.Stopped(); err != nil {
		return nil, err
	}
	if err := c.verify(ctx, request, t); err != nil {
		return nil, err
	}
	t.Idempotency, err = request.Write(t, s.Final)
	if err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "idempotency: %w", err)
	}
	record := t.GetIdempotency()
	if original := request.Substituted(record); original != nil {
		return nil, stop(request, errDiverged(original))
	}
	r, err := c.exchange(ctx, t, s, w)
	switch {
	case err != nil, protocol.MayRunAgain(r.GetError()):
		request.Failed(record)
		return r, err
	case r == nil:
		contested := request.Contested(record)
		request.Pass(record)
		if contested { // an earlier, failed transaction may own the idempotency record, in which case t may have been dropped
			err = c.verify(ctx, request, t)
		}
		if err != nil && request.Stopped() == nil {
			err = txn.Errorf(errcode.Unavailable, "transaction %v was submitted, "+
				"but could not be verified against its idempotency key; its outcome is unknown", txn.ID(t.GetId())).
				With(errdetail.TxnID, txn.ID(t.GetId()).String()).With(errdetail.Outcome, errdetail.OutcomeUnknown)
			request.Stop(err)
		}
		return nil, err
	case keyReused(r):
		request.Stop(errorOf(txn.ID(t.GetId()), r))
		return r, nil
	case len(r.GetOriginalTxnId()) == 0, request.Matches(record, r):
		request.Pass(nil)
		return r, nil
	case failedPrecondition(r):
		request.Pass(nil)
		return nil, mismatchError(r)
	default:
		return nil, stop(request, mismatchError(r))
	}
}

// failedPrecondition reports whether r is the response to a transaction that a precondition has kept from any effect.
func failedPrecondition(r *rkcyv1.Response) bool {
	return r.GetError().GetDetails()[errdetail.Precondition] != "" && !errdetail.KeptEffects(r.GetError().GetDetails())
}

// mismatchError returns the error of a transaction whose idempotency record belongs to a different one, with the given
// response.
func mismatchError(original *rkcyv1.Response) *txn.Error {
	if !failedPrecondition(original) {
		return errDiverged(original)
	}
	// The original request probably went on to submit another transaction. Report the same failure, so that this
	// request takes the same path.
	return txn.Errorf(errcode.FailedPrecondition,
		"an earlier request with this idempotency key failed a precondition in the corresponding transaction; nothing was done").
		With(errdetail.Precondition, original.GetError().GetDetails()[errdetail.Precondition])
}

// verify checks that the request's previous write transaction matches the idempotency record stored for it.
// The check is needed only if the client did not wait for that transaction's response.
//
// It prevents a double effect when a retry diverges. Suppose that the original request ran A, and the retry
// submits B and then A. B gets the idempotency key of the original A, and is dropped as a duplicate. Without
// the check, A would then run again under the next key.
//
// To read the record, verify sends a probe: a copy of the upcoming transaction, next, that only looks up an
// idempotency key and never runs its steps.
func (c *Client) verify(ctx context.Context, request *txnctx.Request, next *rkcyv1.Transaction) error {
	record := request.Unverified()
	if record == nil {
		return nil
	}
	probe := proto.CloneOf(next)
	probe.Idempotency = proto.CloneOf(record)
	probe.Idempotency.Probe, probe.Accepted, probe.NotBeforeMs = true, false, 0
	for {
		id := txn.NewID()
		probe.Id = id[:]
		r, err := c.exchange(ctx, probe, &txn.Step{Access: rkcyv1.Access_ACCESS_READ}, waitMode{})
		switch {
		case ctx.Err() != nil:
			return notSubmitted(ctx.Err())
		case err != nil:
			return txn.Errorf(errcode.Unavailable, "the transaction was not submitted: "+
				"cannot check the idempotency record of the previous transaction in this request: %w", err)
		case keyReused(r):
			return stop(request, errorOf(id, r))
		case r.GetError() != nil && r.GetError().GetCode() != errcode.NotFound:
			return errorOf(id, r)
		case len(r.GetOriginalTxnId()) == 0: // the probe arrived before the transaction's idempotency record was written; ask again
		case request.Matches(record, r):
			return nil
		default:
			return stop(request, errDiverged(r))
		}
		if supervise.Sleep(ctx, probePause) != nil {
			return notSubmitted(ctx.Err())
		}
	}
}

func stop(request *txnctx.Request, err *txn.Error) error {
	request.Stop(err)
	return err
}

// keyReused reports whether r rejects a transaction because its idempotency key was already used for a different
// request.
func keyReused(r *rkcyv1.Response) bool {
	return r.GetError().GetDetails()[errdetail.Field] == "idempotency_key" && len(r.GetOriginalTxnId()) == 0
}

// errDiverged returns the error for a retry that has diverged: it runs a different transaction than
// the original request did.
func errDiverged(original *rkcyv1.Response) *txn.Error {
	id, _ := protocol.IDFromBytes(original.GetOriginalTxnId()) // the coordinator has validated it
	outcome := "took effect"
	switch failure := original.GetError(); {
	case failure != nil:
		outcome = "failed with " + errcode.Name(failure.GetCode())
	case original.GetAttempts() == 0: // the response to a probe
		outcome = "was accepted"
	}
	return txn.Errorf(errcode.AlreadyExists,
		"an earlier request with this idempotency key ran a different transaction, %v, which %s; "+
			"this retry makes no further changes; look up the result by that id",
		id, outcome).With(errdetail.OriginalTxnID, id.String())
}
