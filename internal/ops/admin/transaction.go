package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"

	"google.golang.org/protobuf/types/known/anypb"
)

// transactionAPI finds, traces, cancels, retries and resolves transactions. It owns the connection and the read permits
// that the lookups of single transactions share.
type transactionAPI struct {
	*Config
	catalog catalog
	audit   *AuditLog
	shared  sharedLog
	waits   waitCache[queuedWait]
}

// TransactionService implements adminv1.TransactionServiceServer. It is safe for concurrent use.
type TransactionService struct {
	adminv1.UnimplementedTransactionServiceServer
	// Platform provides the configuration and the audit log.
	Platform *Service
	// Rules decides what end users see of a response.
	Rules *access.Rules
	// Resolver, if not nil, returns the Resolver for the caller of a request, or nil.
	Resolver func(context.Context) access.Resolver
}

// GetTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) GetTransaction(ctx context.Context, in *adminv1.GetTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in.GetId(), throughStuckRepeat(func(id txn.ID) (*logreader.Transaction, error) {
		return s.Platform.withLog(ctx, id, (*platformLog).find)
	}))
}

// throughStuckRepeat makes find return the original saga for a repeat whose response says that the saga is stuck. The
// repeat gets no further response when an operator lets the saga continue.
func throughStuckRepeat(find func(txn.ID) (*logreader.Transaction, error)) func(txn.ID) (*logreader.Transaction, error) {
	return func(id txn.ID) (*logreader.Transaction, error) {
		t, err := find(id)
		if err != nil || t.Outcome.Rank() != logreader.RankStuck || len(t.Outcome.Response.GetOriginalTxnId()) != len(id) {
			return t, err
		}
		return find(txn.ID(t.Outcome.Response.GetOriginalTxnId()))
	}
}

// WaitTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) WaitTransaction(ctx context.Context, in *adminv1.WaitTransactionRequest) (*adminv1.TransactionStatus, error) {
	out, err := s.serve(ctx, in.GetId(), throughStuckRepeat(func(id txn.ID) (*logreader.Transaction, error) {
		return s.Platform.withLog(ctx, id, (*platformLog).await)
	}))
	// Clients repeat the call while the transaction is unknown, so tell them when to stop.
	if id, _ := txn.ParseID(in.GetId()); out.GetState() == adminv1.TransactionStatus_STATE_UNKNOWN && mayHaveExpired(id) {
		return nil, txn.Errorf(errcode.NotFound, "transaction %s was not found, and its ID is more than %v old: its outcome has expired, "+
			"it has not started yet, or it was never submitted; read its instances to see whether it took effect",
			id, logreader.OutcomeRetention)
	}
	return out, err
}

// CancelTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) CancelTransaction(
	ctx context.Context, in *adminv1.CancelTransactionRequest,
) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in.GetId(), func(id txn.ID) (*logreader.Transaction, error) {
		if in.GetForce() {
			return s.audited(ctx, id, in, "abandon", (*platformLog).abandon)
		}
		return s.audited(ctx, id, in, "cancel", (*platformLog).cancel)
	})
}

// RetryTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) RetryTransaction(
	ctx context.Context, in *adminv1.RetryTransactionRequest,
) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in.GetId(), func(id txn.ID) (*logreader.Transaction, error) {
		return s.audited(ctx, id, in, "retry", (*platformLog).retry)
	})
}

// serve calls find with the request's transaction ID, and converts the result to a status.
func (s *TransactionService) serve(
	ctx context.Context, rawID string, find func(txn.ID) (*logreader.Transaction, error),
) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(rawID)
	if err != nil {
		return nil, err
	}
	t, err := find(id)
	if err != nil {
		return nil, err
	}
	if access.CallerFrom(ctx).EndUser {
		return s.endUserStatus(ctx, id, t)
	}
	response := t.Outcome.Response
	out := &adminv1.TransactionStatus{
		Id: id.String(), State: statusState(t.State()), Error: txnstate.StaffError(response), Attempts: response.GetAttempts(),
		At: s.Platform.Types.describeWaits(slices.Collect(maps.Values(t.Waits))),
	}
	out.Function, out.OriginalTxnId = response.GetFunction(), originalOf(response)
	for _, w := range t.Waits {
		out.Function = cmp.Or(out.GetFunction(), w.Record.GetSuspendedVisit().GetVisit().GetTxn().GetCall().GetFunction())
	}
	for _, at := range out.GetAt() {
		out.Attempts = max(out.GetAttempts(), at.GetAttempt())
	}
	switch out.GetState() {
	case adminv1.TransactionStatus_STATE_COMMITTED:
		out.Response, out.Version = logreader.Typed(s.Platform.Types.ResultName(logreader.CallOf(response)), response.GetValue()),
			response.GetVersion()
		result := s.Platform.Types.result(logreader.CallOf(response))
		revealable := result != nil && !access.HasSecret(result.ProtoReflect().Descriptor())
		shown := revealable && (s.Platform.Types.For(ctx).revealed || isCallersOwn(ctx, response))
		if out.GetResponse() != nil && !shown {
			out.Response, _ = access.MaskSensitive(out.GetResponse()).(*anypb.Any)
		}
	case adminv1.TransactionStatus_STATE_RUNNING, adminv1.TransactionStatus_STATE_DELAYED,
		adminv1.TransactionStatus_STATE_SLEEPING, adminv1.TransactionStatus_STATE_AWAITING:
		out.Error = nil // the saga was stuck, but has continued
	default:
	}
	return out, nil
}

// isCallersOwn reports whether the caller, who is staff, would have got a response unmasked by waiting for it. It may be
// a new secret, which the caller has no other way to learn.
func isCallersOwn(ctx context.Context, r *rkcyv1.Response) bool {
	return access.IsOwnResponse(access.CallerFrom(ctx), r) && logreader.ReturnsUnmasked(r.GetFunction())
}

// originalOf returns the ID of the transaction whose idempotency key the transaction of r has repeated, or "".
func originalOf(r *rkcyv1.Response) string {
	if id, err := txnstate.IDFromBytes(r.GetOriginalTxnId()); err == nil {
		return id.String()
	}
	return ""
}

// transactionFunc looks up or acts on a transaction, and returns its state afterwards.
type transactionFunc func(*platformLog, context.Context, txn.ID) (*logreader.Transaction, error)

// withLog calls fn with the shared log.
func (s *transactionAPI) withLog(ctx context.Context, id txn.ID, fn transactionFunc) (*logreader.Transaction, error) {
	log, release, err := s.shared.acquire(s.Config)
	if err != nil {
		return nil, err
	}
	defer release()
	return fn(log, ctx, id)
}

// audited runs fn and records it in the audit log.
func (s *TransactionService) audited(
	ctx context.Context, id txn.ID, in interface{ GetReason() string }, action string, fn transactionFunc,
) (*logreader.Transaction, error) {
	if err := checkReasonLength(in); err != nil {
		return nil, err
	}
	var t *logreader.Transaction
	_, err := s.Platform.Run(ctx, in.GetReason(), action, "transaction "+id.String(), func() (_ string, err error) {
		if t, err = s.Platform.withLog(ctx, id, fn); err != nil {
			return "", err
		}
		return "it is " + StateText(statusState(t.State())), nil
	})
	return t, err
}

// statusState converts the state of a transaction or a wait to the coarser states of a
// TransactionStatus.
func statusState(state string) adminv1.TransactionStatus_State {
	switch state {
	case logreader.StateUnknown:
		return adminv1.TransactionStatus_STATE_UNKNOWN
	case logreader.StateDelayed:
		return adminv1.TransactionStatus_STATE_DELAYED
	case logreader.StateSleeping:
		return adminv1.TransactionStatus_STATE_SLEEPING
	case logreader.StateAwaiting:
		return adminv1.TransactionStatus_STATE_AWAITING
	case logreader.StateStuck:
		return adminv1.TransactionStatus_STATE_STUCK
	case logreader.StateCommitted:
		return adminv1.TransactionStatus_STATE_COMMITTED
	case logreader.StateAborted:
		return adminv1.TransactionStatus_STATE_ABORTED
	}
	return adminv1.TransactionStatus_STATE_RUNNING
}

// StateText returns the name of a state in lower case, without its prefix.
func StateText(s adminv1.TransactionStatus_State) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "STATE_"))
}
