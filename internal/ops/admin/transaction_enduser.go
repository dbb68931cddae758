package admin

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// submittedBy reports whether the end user c is known to have submitted t. That is not known while t is in transit or
// only holds locks, which name no caller.
func submittedBy(c txn.Caller, t *logreader.Transaction) bool {
	for _, w := range t.Waits {
		if access.SeesTransaction(c, w.Record.GetSuspendedVisit().GetVisit().GetTxn()) {
			return true
		}
	}
	return access.SeesResponse(c, t.Outcome.Response)
}

// endUserStatus returns the status that the end user in ctx gets for t. Another user's transaction looks like one that does
// not exist.
func (s *TransactionService) endUserStatus(
	ctx context.Context, id txn.ID, t *logreader.Transaction,
) (_ *adminv1.TransactionStatus, err error) {
	c := access.CallerFrom(ctx)
	out, response := &adminv1.TransactionStatus{Id: id.String(), State: adminv1.TransactionStatus_STATE_UNKNOWN}, t.Outcome.Response
	if !submittedBy(c, t) {
		return out, nil
	}
	out.State, out.OriginalTxnId = statusState(t.State()), originalOf(response)
	switch out.GetState() {
	case adminv1.TransactionStatus_STATE_COMMITTED:
		value := logreader.Typed(s.Platform.Types.ResultName(logreader.CallOf(response)), response.GetValue())
		var resolve access.Resolver
		if s.Resolver != nil {
			resolve = s.Resolver(ctx)
		}
		out.Response, err = logreader.EndUserValue(s.Rules, c, resolve, response, value)
		if err != nil {
			return nil, err
		}
	case adminv1.TransactionStatus_STATE_ABORTED, adminv1.TransactionStatus_STATE_STUCK:
		out.Error = logreader.EndUserError(response)
	default:
	}
	return out, nil
}
