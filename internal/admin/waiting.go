package admin

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// waitingStates returns the states that ListTransactions reports.
func waitingStates() []string {
	return []string{
		txnlog.StatePrepared, txnlog.StateWaiting, txnlog.StateRestarting, txnlog.StateDelayed, txnlog.StateSleeping, txnlog.StateAwaiting,
		txnlog.StateCalling, txnlog.StateStuck,
	}
}

// queuedWait is one lock or suspended visit of a transaction, which may have several. A suspended visit is
// stored in its partition until it can continue, for example while it waits for a lock, a timer or an
// external call.
type queuedWait struct {
	*adminv1.WaitingTransaction
	// sequence is the order in which suspended visits arrived at their partition.
	sequence uint64
}

// ListTransactions implements adminv1.PlatformServiceServer.
func (s *transactionAPI) ListTransactions(
	ctx context.Context, in *adminv1.ListTransactionsRequest,
) (*adminv1.ListTransactionsResponse, error) {
	found, err := s.listWaits(ctx, in)
	if err != nil {
		return nil, err
	}
	if in.GetKey() == "" {
		slices.Reverse(found)
	}
	out := &adminv1.ListTransactionsResponse{Total: int64(len(found))}
	out.Transactions, out.NextPageToken, err = page(found, in.GetPageSize(), in.GetPageToken())
	return out, err
}

// listWaits returns the locks and suspended visits that match a filter, oldest transaction first.
// The waiters for one instance are in queue order. A visit that is in transit between partitions
// has no state record and is not listed.
func (s *transactionAPI) listWaits(ctx context.Context, in *adminv1.ListTransactionsRequest) ([]*adminv1.WaitingTransaction, error) {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	before, reason := time.Now().UnixMilli()-in.GetOlderThanMs(), strings.ToLower(in.GetError())
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	states := in.GetStates()
	if len(states) == 0 {
		states = waitingStates()
	}
	found, err := txnlog.Waits(ctx, log.reader, in.GetConcern(), in.GetKey(), func(wait *txnlog.Wait) *queuedWait {
		if !slices.Contains(states, wait.State) {
			return nil
		}
		w := s.Types.describeWait(wait)
		if in.GetKey() != "" && in.GetKey() != w.GetKey() || in.GetFunction() != "" && !isFunction(w.GetFunction(), in.GetFunction()) ||
			in.GetOlderThanMs() > 0 && w.GetSubmittedMs() >= before ||
			!strings.Contains(strings.ToLower(w.GetReason()+"\n"+w.GetCause()), reason) {
			return nil
		}
		return &queuedWait{w, wait.Record.GetSuspendedVisit().GetSequence()}
	})
	if err != nil {
		return nil, err
	}
	slices.SortFunc(found, func(a, b *queuedWait) int {
		if a.GetConcern() == b.GetConcern() && a.GetKey() == b.GetKey() && a.GetState() == txnlog.StateWaiting &&
			b.GetState() == txnlog.StateWaiting {
			return cmp.Compare(a.sequence, b.sequence)
		}
		return cmp.Or(cmp.Compare(a.GetSubmittedMs(), b.GetSubmittedMs()), cmp.Compare(a.GetTxnId(), b.GetTxnId()),
			cmp.Compare(a.GetConcern(), b.GetConcern()),
			cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetState(), b.GetState()))
	})
	out := make([]*adminv1.WaitingTransaction, len(found))
	for i, w := range found {
		out[i] = w.WaitingTransaction
	}
	return out, nil
}

// describeWait converts a lock or suspended visit to its API representation.
func (t Types) describeWait(w *txnlog.Wait) *adminv1.WaitingTransaction {
	out := &adminv1.WaitingTransaction{TxnId: w.ID.String(), State: w.State, Concern: w.Concern, Partition: w.Key.Partition}
	switch k := w.Record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		out.Key, out.Access, out.SubmittedMs, out.Attempt = k.Lock.GetKey(), accessText(k.Lock.GetAccess()),
			k.Lock.GetSubmitTimeMs(), k.Lock.GetAttempt()
		if k.Lock.GetSaga() {
			out.Attempt, out.SagaAttempt = 1, k.Lock.GetAttempt()
		}
		if intent := k.Lock.GetIntent(); intent != nil {
			out.Intent = Tree(t.Value(w.Concern, intent))
		}
	case *rkcyv1.StateRecord_SuspendedVisit:
		suspended, v := k.SuspendedVisit, k.SuspendedVisit.GetVisit()
		out.Key, out.Access, out.SubmittedMs, out.Attempt = suspended.GetKey(), accessText(suspended.GetAccess()),
			v.GetTxn().GetSubmitTimeMs(), v.GetAttempt()
		out.DueMs, out.Reason, out.Calls = suspended.GetDueMs(), v.GetSaga().GetUndo().GetMessage(), CallsText(suspended)
		out.CallingSinceMs = suspended.GetCall().GetSinceMs()
		if protocol.IsSaga(v.GetTxn()) { // its attempt number counts steps too
			out.Attempt = 1
		}
		if v.GetSaga().GetUndo() == nil {
			out.DeadlineMs = v.GetTxn().GetDeadlineMs()
		}
		call := v.GetTxn().GetCall()
		out.Function, out.Cause = cmp.Or(call.GetFunction(), call.GetConcern()+"."+call.GetCommand()), v.GetSaga().GetCause()
		// Omit the key if the timer does not use its instance, which then only selects a partition.
		if timer := suspended.GetDueMs() > 0 || suspended.GetStuck(); timer && !v.GetCheckIdempotency() &&
			(!protocol.UsesInstance(v) || w.State == txnlog.StateSleeping) {
			out.Key, out.Access = "", ""
		}
		if protocol.IsHolder(v) { // it is never due again once its call has started
			out.DueMs = v.GetTxn().GetNotBeforeMs()
		}
		if w.State == txnlog.StateAwaiting { // the saga holds no lock
			out.Access, out.DueMs = "", protocol.Unit(v).GetWait().GetUntilMs()
		}
	case *rkcyv1.StateRecord_IdempotencyRecord:
		out.Key, out.SubmittedMs = k.IdempotencyRecord.GetKey(), w.ID.Time().UnixMilli()
	}
	return out
}

// describeWaits converts the waits of one transaction, and sorts them by Concern, partition and key.
func (t Types) describeWaits(waits []*txnlog.Wait) (out []*adminv1.WaitingTransaction) {
	for _, w := range waits {
		out = append(out, t.describeWait(w))
	}
	slices.SortFunc(out, func(a, b *adminv1.WaitingTransaction) int {
		return cmp.Or(cmp.Compare(a.GetConcern(), b.GetConcern()), cmp.Compare(a.GetPartition(), b.GetPartition()),
			cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetState(), b.GetState()))
	})
	return out
}

// CallsText describes the progress of a visit's external call, or returns "" if it makes none.
func CallsText(p *rkcyv1.SuspendedVisit) string {
	c := p.GetCall()
	if c == nil {
		return ""
	}
	v := p.GetVisit()
	text := "since " + time.UnixMilli(c.GetSinceMs()).UTC().Format(time.RFC3339)
	if protocol.CheckVisit(v) == nil && protocol.IsCommand(v) {
		text = protocol.Unit(v).GetCommand() + " " + text
	}
	if c.GetFailed() > 0 {
		text += fmt.Sprintf(", %s, most recently with: %s",
			choose(c.GetFailed() == 1, "1 call has failed", fmt.Sprint(c.GetFailed(), " calls have failed")), c.GetError())
	}
	return text
}
