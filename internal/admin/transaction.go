package admin

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// TransactionService implements adminv1.TransactionServiceServer. It is safe for concurrent use.
type TransactionService struct {
	adminv1.UnimplementedTransactionServiceServer
	// Platform provides the configuration and the audit log.
	Platform *Service
	// Cache, if not nil, is consulted before the log.
	Cache ResponseCache
	// Steps, if not nil, returns the steps of a committed transaction with their results, or nil if
	// they are no longer in the log.
	Steps func(context.Context, txn.ID) ([]*edgev1.EventStep, error)
	// Rules decides what end users see of a response.
	Rules *access.Rules
	// Submitted, if not nil, reports whether the process and response topics show that the end user in the context
	// has submitted a transaction.
	Submitted func(context.Context, txn.ID) (bool, error)

	endUsers endUserLookups
}

// ResponseCache finds the final response of a transaction without reading the log.
type ResponseCache interface {
	// Find returns nil if the response is not cached.
	Find(ctx context.Context, id txn.ID) *rkcyv1.Response
	// Wait waits for the response to arrive in the cache. It may call fallback as another way to
	// wait. If fallback returns first, Wait returns a nil response and fallback's error. Wait never
	// returns while fallback is still running.
	Wait(ctx context.Context, id txn.ID, fallback func(context.Context) error) (*rkcyv1.Response, error)
}

// GetTransaction implements adminv1.TransactionServiceServer. It consults the cache, the log and the
// history, in that order.
func (s *TransactionService) GetTransaction(ctx context.Context, in *adminv1.GetTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in, throughStuckRepeat(func(id txn.ID) (*txnlog.Transaction, error) { return s.find(ctx, id) }))
}

// throughStuckRepeat makes find return the original saga for a repeat whose response says that the saga is stuck. The
// repeat gets no further response when an operator lets the saga continue.
func throughStuckRepeat(find func(txn.ID) (*txnlog.Transaction, error)) func(txn.ID) (*txnlog.Transaction, error) {
	return func(id txn.ID) (*txnlog.Transaction, error) {
		t, err := find(id)
		if err != nil || t.Outcome.Rank() != txnlog.RankStuck || len(t.Outcome.Response.GetOriginalTxnId()) != len(id) {
			return t, err
		}
		return find(txn.ID(t.Outcome.Response.GetOriginalTxnId()))
	}
}

func (s *TransactionService) find(ctx context.Context, id txn.ID) (*txnlog.Transaction, error) {
	if s.Cache != nil {
		if response := s.Cache.Find(ctx, id); response != nil {
			return endedWith(id, response), nil
		}
	}
	return s.withLog(ctx, id, (*platformLog).find)
}

// WaitTransaction implements adminv1.TransactionServiceServer. It does not consult the history.
func (s *TransactionService) WaitTransaction(ctx context.Context, in *adminv1.WaitTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in, throughStuckRepeat(func(id txn.ID) (t *txnlog.Transaction, err error) {
		if s.Cache == nil {
			return s.withLog(ctx, id, (*platformLog).await)
		}
		response, err := s.Cache.Wait(ctx, id, func(ctx context.Context) (err error) {
			t, err = s.withLog(ctx, id, (*platformLog).await)
			return err
		})
		if response != nil {
			return endedWith(id, response), nil
		}
		return t, err
	}))
}

// CancelTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) CancelTransaction(ctx context.Context, in *adminv1.CancelTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in, func(id txn.ID) (*txnlog.Transaction, error) {
		if in.GetForce() {
			return s.audited(ctx, id, in, "abandon", (*platformLog).abandon)
		}
		return s.audited(ctx, id, in, "cancel", (*platformLog).cancel)
	})
}

// RetryTransaction implements adminv1.TransactionServiceServer.
func (s *TransactionService) RetryTransaction(ctx context.Context, in *adminv1.RetryTransactionRequest) (*adminv1.TransactionStatus, error) {
	return s.serve(ctx, in, func(id txn.ID) (*txnlog.Transaction, error) {
		return s.audited(ctx, id, in, "retry", (*platformLog).retry)
	})
}

// transactionRequest is any request of the TransactionService.
type transactionRequest interface {
	GetId() string
	GetSteps() bool
}

// serve calls find with the request's transaction ID, and converts the result to a status. If the
// request asks for the steps but they are unavailable, the status omits them.
func (s *TransactionService) serve(ctx context.Context, in transactionRequest, find func(txn.ID) (*txnlog.Transaction, error)) (*adminv1.TransactionStatus, error) {
	id, err := txn.ParseID(in.GetId())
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
		Id: id.String(), State: statusState(t.State()), Error: response.GetError(), Attempts: response.GetAttempts(),
		At: s.Platform.Types.describeWaits(slices.Collect(maps.Values(t.Waits))),
	}
	out.Function = response.GetFunction()
	for _, w := range t.Waits {
		out.Function = cmp.Or(out.GetFunction(), w.Record.GetSuspendedVisit().GetVisit().GetTxn().GetCall().GetFunction())
	}
	for _, at := range out.GetAt() {
		out.Attempts = max(out.GetAttempts(), at.GetAttempt())
	}
	switch out.GetState() {
	case adminv1.TransactionStatus_STATE_COMMITTED:
		out.Response, out.Version = txnlog.Typed(s.Platform.Types.ResultName(txnlog.CallOf(response)), response.GetValue()), response.GetVersion()
		if in.GetSteps() && s.Steps != nil {
			out.Steps, _ = s.Steps(ctx, id) // the outcome is useful without them
		}
	case adminv1.TransactionStatus_STATE_RUNNING, adminv1.TransactionStatus_STATE_DELAYED,
		adminv1.TransactionStatus_STATE_SLEEPING, adminv1.TransactionStatus_STATE_AWAITING:
		out.Error = nil // the saga was stuck, but has continued
	default:
	}
	return out, nil
}

// transactionFunc looks up or acts on a transaction, and returns its state afterwards.
type transactionFunc func(*platformLog, context.Context, txn.ID) (*txnlog.Transaction, error)

func (s *TransactionService) withLog(ctx context.Context, id txn.ID, fn transactionFunc) (*txnlog.Transaction, error) {
	if access.CallerFrom(ctx).EndUser {
		leave, err := s.endUsers.enter(ctx)
		if err != nil {
			return nil, err
		}
		defer leave()
	}
	log, err := s.Platform.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	return fn(log, ctx, id)
}

// audited runs fn and records it in the audit log.
func (s *TransactionService) audited(ctx context.Context, id txn.ID, in interface{ GetReason() string }, action string, fn transactionFunc) (*txnlog.Transaction, error) {
	if err := checkReasonLength(in); err != nil {
		return nil, err
	}
	op, err := s.Platform.Begin(ctx, in.GetReason(), action, "transaction "+id.String(), nil)
	if err != nil {
		return nil, err
	}
	t, err := s.withLog(ctx, id, fn)
	if err != nil {
		_ = s.Platform.End(ctx, op, err.Error()) // return the original error, even if End fails too
		return nil, err
	}
	return t, s.Platform.End(ctx, op, "it is "+StateText(statusState(t.State())))
}

// endedWith builds a finished transaction from its final response alone.
func endedWith(id txn.ID, response *rkcyv1.Response) *txnlog.Transaction {
	t := &txnlog.Transaction{ID: id}
	t.Apply(&txnlog.Entry{ID: id, Response: response})
	return t
}

// statusState converts the state of a transaction or a wait to the coarser states of a
// TransactionStatus.
func statusState(state string) adminv1.TransactionStatus_State {
	switch state {
	case txnlog.StateUnknown:
		return adminv1.TransactionStatus_STATE_UNKNOWN
	case txnlog.StateDelayed:
		return adminv1.TransactionStatus_STATE_DELAYED
	case txnlog.StateSleeping:
		return adminv1.TransactionStatus_STATE_SLEEPING
	case txnlog.StateAwaiting:
		return adminv1.TransactionStatus_STATE_AWAITING
	case txnlog.StateStuck:
		return adminv1.TransactionStatus_STATE_STUCK
	case txnlog.StateCommitted:
		return adminv1.TransactionStatus_STATE_COMMITTED
	case txnlog.StateAborted:
		return adminv1.TransactionStatus_STATE_ABORTED
	}
	return adminv1.TransactionStatus_STATE_RUNNING
}

// StateText returns the name of a state in lower case, without its prefix.
func StateText(s adminv1.TransactionStatus_State) string {
	return strings.ToLower(strings.TrimPrefix(s.String(), "STATE_"))
}
