package admin

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/storage/kafkalog"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// waitingStates returns the states that ListTransactions reports.
func waitingStates() []string {
	return []string{
		logreader.StatePrepared, logreader.StateWaiting, logreader.StateRestarting, logreader.StateDelayed,
		logreader.StateSleeping, logreader.StateAwaiting,
		logreader.StateCalling, logreader.StateStuck,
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

// queuedWait converts a wait, or returns nil if lists omit it.
func (t Types) queuedWait(w *logreader.Wait) *queuedWait {
	if !slices.Contains(waitingStates(), w.State) { // the states of idempotency keys would list a transaction once more
		return nil
	}
	return &queuedWait{t.describeWait(w), w.Record.GetSuspendedVisit().GetSequence()}
}

// waitCacheIdle is the time without requests after which a waitCache frees its memory.
const waitCacheIdle = 5 * time.Minute

// waitCache keeps the waits between requests, because clients poll them. The zero value is ready to use, and safe for
// concurrent use.
type waitCache[T any] struct {
	mu      sync.Mutex
	current *logreader.WaitView[T]
	// published is the configuration whose topics the current view reads.
	published *rkcyv1.PlatformConfig
	idle      *time.Timer
}

// view returns the view of the published topics. Every call must pass the same function.
func (c *waitCache[T]) view(cfg *Config, convert func(*logreader.Wait) *T) *logreader.WaitView[T] {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.idle == nil {
		c.idle = time.AfterFunc(waitCacheIdle, c.drop)
	}
	c.idle.Reset(waitCacheIdle)
	if p := cfg.Router.Config(); c.current == nil || p != c.published {
		c.published = p
		c.current = logreader.NewWaitView(kafkalog.LayoutOf(p), convert)
	}
	return c.current
}

func (c *waitCache[T]) drop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.current = nil
}

// ListTransactions implements adminv1.PlatformServiceServer.
func (s *transactionAPI) ListTransactions(
	ctx context.Context, in *adminv1.ListTransactionsRequest,
) (*adminv1.ListTransactionsResponse, error) {
	// The waits in the state topics come first. A token has either an index among them, or the position of a stored call.
	token := in.GetPageToken()
	at, amongCalls := parseCallToken(token)
	if amongCalls {
		token = ""
	}
	from, to, err := pageBounds(in.GetPageSize(), token)
	if err != nil {
		return nil, err
	}
	found, err := s.listWaits(ctx, in)
	if err != nil {
		return nil, err
	}
	// The waits at one instance are shown as a queue, from its head. Any other list begins with the newest.
	if in.GetKey() == "" {
		slices.Reverse(found)
	}
	out := &adminv1.ListTransactionsResponse{}
	if !amongCalls {
		out.Transactions = found[min(from, len(found)):min(to, len(found))]
	}

	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	calls, err := log.openCalls(ctx, in, found, at)
	var stored []*adminv1.WaitingTransaction
	if !amongCalls && to < len(found) {
		out.NextPageToken = strconv.Itoa(to)
	} else if err == nil {
		stored, err = calls.read(ctx, to-from-len(out.GetTransactions()))
		out.NextPageToken = calls.token()
	}
	out.Transactions = append(out.Transactions, stored...)
	out.Total = int64(len(found) + max(calls.estimate, len(stored)))
	if errors.Is(err, errNoCalls) {
		out.Warning, err = err.Error(), nil
	}
	return out, err
}

// listWaits returns the locks and suspended visits that match a filter, oldest transaction first.
// The waiters for one instance are in queue order. A visit that is in transit between partitions
// has no state record and is not listed, nor is a stored call; see callList. Requests share the messages, so the caller
// must not modify them.
func (s *transactionAPI) listWaits(ctx context.Context, in *adminv1.ListTransactionsRequest) ([]*adminv1.WaitingTransaction, error) {
	if err := firstError(Check(in), s.catalog.checkConcern(in.GetConcern())); err != nil {
		return nil, err
	}
	nowMs := time.Now().UnixMilli()
	log, err := s.openLog()
	if err != nil {
		return nil, err
	}
	defer log.close()
	found, err := s.waits.view(s.Config, s.Types.queuedWait).Read(ctx, log.reader, in.GetConcern(), in.GetKey())
	if err != nil {
		return nil, err
	}
	return sortWaits(slices.DeleteFunc(found, func(w *queuedWait) bool { return !matchesWait(in, w.WaitingTransaction, nowMs) })), nil
}

// matchesWait reports whether w passes a filter, apart from its Concern.
func matchesWait(filter *adminv1.ListTransactionsRequest, w *adminv1.WaitingTransaction, nowMs int64) bool {
	hasState := len(filter.GetStates()) == 0 || slices.Contains(filter.GetStates(), w.GetState())
	// A WaitView uses the key only to choose partitions, which hold other instances too.
	hasKey := filter.GetKey() == "" || filter.GetKey() == w.GetKey()
	hasFunction := filter.GetFunction() == "" || isFunction(w.GetFunction(), filter.GetFunction())
	name := filter.GetScheduledCall()
	hasName := name == "" || name == w.GetScheduledCall() || (name == "*" && wasScheduled(w))
	// Without a minimum age, a transaction matches even if its edge's clock is ahead of ours.
	oldEnough := filter.GetOlderThanMs() == 0 || w.GetSubmittedMs() < nowMs-filter.GetOlderThanMs()
	failures := strings.ToLower(w.GetReason() + "\n" + w.GetCause())
	hasError := strings.Contains(failures, strings.ToLower(filter.GetError()))
	return hasState && hasKey && hasFunction && hasName && oldEnough && hasError
}

// wasScheduled reports whether w belongs to a scheduled call, or to the saga that one has started.
func wasScheduled(w *adminv1.WaitingTransaction) bool {
	id, err := txn.ParseID(w.GetTxnId())
	return err == nil && txnstate.WasScheduled(id)
}

// sortWaits returns waits in the order that listWaits describes.
func sortWaits(waits []*queuedWait) []*adminv1.WaitingTransaction {
	// The ties are broken so that the pages of a list fit together.
	slices.SortFunc(waits, func(a, b *queuedWait) int {
		if byAge := cmp.Compare(a.GetSubmittedMs(), b.GetSubmittedMs()); byAge != 0 {
			return byAge // cmp.Or would compare the strings too, which is slow with many timers
		}
		return cmp.Or(cmp.Compare(a.GetTxnId(), b.GetTxnId()),
			cmp.Compare(a.GetConcern(), b.GetConcern()), cmp.Compare(a.GetKey(), b.GetKey()), cmp.Compare(a.GetState(), b.GetState()))
	})
	// The order of a queue can contradict the ages, so one comparison for both would not be transitive. Instead, the
	// waiters for each instance are rearranged among the positions that their ages have given them.
	out := make([]*adminv1.WaitingTransaction, len(waits))
	queues := map[instance][]int{}
	for i, w := range waits {
		out[i] = w.WaitingTransaction
		if w.GetState() == logreader.StateWaiting {
			at := instance{w.GetConcern(), w.GetKey()}
			queues[at] = append(queues[at], i)
		}
	}
	byArrival := func(i, j int) int { return cmp.Compare(waits[i].sequence, waits[j].sequence) }
	for _, positions := range queues {
		for n, from := range slices.SortedFunc(slices.Values(positions), byArrival) {
			out[positions[n]] = waits[from].WaitingTransaction
		}
	}
	return out
}

// describeWait converts a lock or suspended visit to its API representation.
func (t Types) describeWait(w *logreader.Wait) *adminv1.WaitingTransaction {
	out := &adminv1.WaitingTransaction{TxnId: w.ID.String(), State: w.State, Concern: w.Concern, Partition: w.Key.Partition}
	switch k := w.Record.GetKind().(type) {
	case *rkcyv1.StateRecord_Lock:
		t.describeLock(out, k.Lock)
	case *rkcyv1.StateRecord_SuspendedVisit:
		describeSuspended(out, k.SuspendedVisit)
	case *rkcyv1.StateRecord_IdempotencyRecord:
		out.Key = k.IdempotencyRecord.GetKey()
		out.SubmittedMs = quantity.FloorUnixMs(w.ID.Time())
	}
	return out
}

// describeLock completes the result of describeWait for a lock.
func (t Types) describeLock(out *adminv1.WaitingTransaction, lock *rkcyv1.Lock) {
	out.Key = lock.GetKey()
	out.Access = accessText(lock.GetAccess())
	out.SubmittedMs = lock.GetSubmitTimeMs()
	out.Attempt = lock.GetAttempt()
	// A saga's attempt number also counts its steps, which would look like restarts. Resolving the lock needs the real
	// number, because a marker must match it.
	if lock.GetSaga() {
		out.Attempt = 1
		out.SagaAttempt = lock.GetAttempt()
	}
	if intent := lock.GetIntent(); intent != nil {
		out.Intent = Tree(t.Value(out.GetConcern(), intent))
	}
}

// describeSuspended completes the result of describeWait for a suspended visit.
func describeSuspended(out *adminv1.WaitingTransaction, suspended *rkcyv1.SuspendedVisit) {
	v := suspended.GetVisit()
	call := v.GetTxn().GetCall()
	out.Function = cmp.Or(call.GetFunction(), call.GetConcern()+"."+call.GetCommand())
	out.SubmittedMs = v.GetTxn().GetSubmitTimeMs()
	out.ScheduledCall = v.GetTxn().GetScheduled().GetName()
	out.Reason = txnstate.StaffMessage(v.GetSaga().GetUndo())
	out.Cause = v.GetSaga().GetCause()
	out.Calls = CallsText(suspended)
	out.CallingSinceMs = suspended.GetCall().GetSinceMs()
	out.Attempt = v.GetAttempt()
	if txnstate.IsSaga(v.GetTxn()) { // as in describeLock
		out.Attempt = 1
	}
	if v.GetSaga().GetUndo() == nil { // compensations ignore the deadline
		out.DeadlineMs = v.GetTxn().GetDeadlineMs()
	}

	// Every timer is stored under a key, which may serve only to select a partition. Showing such a key would suggest
	// that the transaction waits for that instance.
	isTimer := suspended.GetDueMs() > 0 || suspended.GetStuck()
	atInstance := txnstate.UsesInstance(v) && out.GetState() != logreader.StateSleeping
	atIdempotencyKey := v.GetCheckIdempotency()
	if !isTimer || atInstance || atIdempotencyKey {
		out.Key = suspended.GetKey()
		out.Access = accessText(suspended.GetAccess())
	}

	switch {
	case out.GetState() == logreader.StateAwaiting:
		// The saga neither holds a lock nor waits for one. Its timer can be due before the timeout, to read the
		// instance again.
		out.Access = ""
		out.DueMs = txnstate.Unit(v).GetWait().GetUntilMs()
	case txnstate.IsHolder(v):
		// The timer is never due again once its scheduled call has started, so show the time of the call.
		out.DueMs = v.GetTxn().GetNotBeforeMs()
	default:
		out.DueMs = suspended.GetDueMs()
	}
}

// describeWaits converts the waits of one transaction, and sorts them by Concern, partition and key.
func (t Types) describeWaits(waits []*logreader.Wait) (out []*adminv1.WaitingTransaction) {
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
	text := "since " + timeText(c.GetSinceMs())
	// The record comes from the log unchecked, and only a valid visit is certain to have a current step.
	valid := txnstate.CheckVisit(v) == nil
	if valid && txnstate.IsCommand(v) {
		text = txnstate.Unit(v).GetCommand() + " " + text
	}
	if c.GetFailed() > 0 {
		text += fmt.Sprintf(", %s, most recently with: %s",
			choose(c.GetFailed() == 1, "1 call has failed", fmt.Sprint(c.GetFailed(), " calls have failed")), c.GetError())
	}
	return text
}
