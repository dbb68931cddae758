package admin

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// itemWait is how long a bulk request or a redrive waits for the response of one transaction, once that is due.
const itemWait = 5 * time.Second

// CancelTransactions implements adminv1.PlatformServiceServer.
func (s *transactionAPI) CancelTransactions(ctx context.Context, in *adminv1.BulkRequest) (*adminv1.BulkResponse, error) {
	eligible := func(w *adminv1.WaitingTransaction) bool {
		return w.GetState() != logreader.StateStuck && w.GetReason() == "" // with a reason, its saga is being undone already
	}
	return s.bulk(ctx, in, "cancel", eligible, (*platformLog).cancel)
}

// RetryTransactions implements adminv1.PlatformServiceServer.
func (s *transactionAPI) RetryTransactions(ctx context.Context, in *adminv1.BulkRequest) (*adminv1.BulkResponse, error) {
	return s.bulk(ctx, in, "retry", func(w *adminv1.WaitingTransaction) bool { return w.GetState() == logreader.StateStuck },
		(*platformLog).retry)
}

func (s *transactionAPI) bulk(
	ctx context.Context, in *adminv1.BulkRequest, action string, eligible func(*adminv1.WaitingTransaction) bool,
	do transactionFunc,
) (*adminv1.BulkResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	// A scheduled call is part of its instance's state, however long it has waited. Without its expiry, for example, an
	// order would keep its funds forever.
	sparesScheduled := action == "cancel" && in.GetFilter().GetScheduledCall() == ""
	limit := int(in.GetLimit())
	if limit == 0 {
		limit = defaultBulk
	}
	out := &adminv1.BulkResponse{}
	var found []*adminv1.WaitingTransaction
	var err error
	switch {
	case action != "cancel": // a stored call cannot be stuck
		found, err = s.listWaits(ctx, in.GetFilter())
	case sparesScheduled: // they are only counted
		found, err = s.withCalls(ctx, in.GetFilter(), MaxPage, false)
	default: // one more shows that the limit is too low
		found, err = s.withCalls(ctx, in.GetFilter(), limit+1, true)
	}
	if errors.Is(err, errNoCalls) {
		out.Warning = choose(sparesScheduled, "", err.Error())
	} else if err != nil {
		return nil, err
	}
	found = slices.DeleteFunc(found, func(w *adminv1.WaitingTransaction) bool { return !eligible(w) })
	seen := map[string]bool{}
	for _, w := range found {
		if seen[w.GetTxnId()] {
			continue
		}
		seen[w.GetTxnId()] = true
		if sparesScheduled && wasScheduled(w) {
			out.ScheduledCallsSkipped++
			continue
		}
		out.More = len(out.Items) == limit
		if out.More {
			break
		}
		out.Items = append(out.Items, &adminv1.BulkItem{TxnId: w.GetTxnId(), State: statusState(w.GetState())})
	}
	if in.GetDryRun() || len(out.GetItems()) == 0 {
		return out, nil
	}
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	log.maxWait = itemWait
	op, err := s.audit.Begin(ctx, in.GetReason(), action, fmt.Sprintf("%d transactions: %s",
		len(out.GetItems()), filterText(in.GetFilter())), nil)
	if err != nil {
		return nil, err
	}
	out.AuditId = op.GetId()
	failed := 0
	for i, item := range out.GetItems() {
		if ctx.Err() != nil { // interrupted: return the items done so far
			out.Items, out.More = out.Items[:i], true
			break
		}
		item.State, err = log.bulkItem(ctx, item.GetTxnId(), do)
		if err != nil {
			failed++
			item.Error = txnstate.ErrorToProto(txn.AsError(err))
		}
	}
	return out, s.audit.End(ctx, op, fmt.Sprintf("%d done, %d failed", len(out.GetItems())-failed, failed))
}

// bulkItem calls the function do for one transaction of a bulk request. If the transaction does not
// end within maxWait, for example because its partition is paused, bulkItem returns its current
// state so that the remaining transactions are not delayed.
func (l *platformLog) bulkItem(ctx context.Context, id string, do transactionFunc) (adminv1.TransactionStatus_State, error) {
	parsed, err := txn.ParseID(id)
	if err != nil {
		return 0, err
	}
	t, err := do(l, ctx, parsed)
	if err != nil {
		return 0, err
	}
	return statusState(t.State()), nil
}
