package admin

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/base/semaphore"
	"github.com/rocketcycle/rocketcycle/internal/protocol/access"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

const (
	// maxEndUserLookups limits the concurrent searches of the log for end users, each of which opens Kafka clients.
	maxEndUserLookups = 32
	// maxLookupsPerUser keeps one user from holding all those slots by waiting for transactions that do not exist.
	maxLookupsPerUser = 4
)

// endUserLookups is a semaphore with maxEndUserLookups slots, of which each user gets at most maxLookupsPerUser. The
// zero value is ready to use.
type endUserLookups struct {
	once  sync.Once
	slots chan struct{}
	users semaphore.Keyed[txn.Caller]
}

// enter waits for a slot for the end user in ctx. If it succeeds, the caller must call leave.
func (l *endUserLookups) enter(ctx context.Context) (leave func(), err error) {
	l.once.Do(func() { l.slots, l.users.Slots = make(chan struct{}, maxEndUserLookups), maxLookupsPerUser })
	if release, err := l.users.Acquire(ctx, access.CallerFrom(ctx)); err == nil {
		select {
		case l.slots <- struct{}{}:
			return func() {
				<-l.slots
				release()
			}, nil
		case <-ctx.Done():
			release()
		}
	}
	return nil, txn.Errorf(errcode.Unavailable, "too many transactions are being looked up for end users; try again later")
}

// checkSubmitter returns an error unless the end user in ctx has submitted a transaction, whose current state is t. The
// error is the same as for a transaction that does not exist.
func (s *TransactionService) checkSubmitter(ctx context.Context, id txn.ID, t *txnlog.Transaction) error {
	caller, response := access.CallerFrom(ctx), t.Outcome.Response
	if access.SeesResponse(caller, response) {
		return nil
	}
	for _, w := range t.Waits {
		if access.SeesTransaction(caller, w.Record.GetSuspendedVisit().GetVisit().GetTxn()) {
			return nil
		}
	}
	// The transaction may be in transit, or only hold locks, which name no caller.
	if len(response.GetSubmitter()) == 0 && s.Submitted != nil {
		if own, err := s.Submitted(ctx, id); own || err != nil {
			return err
		}
	}
	return txn.Errorf(errcode.NotFound, "transaction %s not found (it may have expired)", id)
}

// endUserStatus returns the status that the end user in ctx gets for t.
func (s *TransactionService) endUserStatus(ctx context.Context, id txn.ID, t *txnlog.Transaction) (*adminv1.TransactionStatus, error) {
	if err := s.checkSubmitter(ctx, id, t); err != nil {
		return nil, err
	}
	out, response := &adminv1.TransactionStatus{Id: id.String(), State: statusState(t.State())}, t.Outcome.Response
	switch out.GetState() {
	case adminv1.TransactionStatus_STATE_COMMITTED:
		value := txnlog.Typed(s.Platform.Types.ResultName(txnlog.CallOf(response)), response.GetValue())
		out.Response = txnlog.EndUserValue(s.Rules, access.CallerFrom(ctx), response, value)
	case adminv1.TransactionStatus_STATE_ABORTED, adminv1.TransactionStatus_STATE_STUCK:
		out.Error = txnlog.EndUserError(response)
	default:
	}
	return out, nil
}
