package admin

import (
	"context"
	"math"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// longLog behaves like a log that takes a minute to read, without taking that time.
type longLog struct{ logreader.Log }

func (l longLog) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	if at, ok := ctx.Deadline(); ok && time.Until(at) < time.Minute {
		return context.DeadlineExceeded
	}
	return l.Log.Read(ctx, from, until, fn)
}

// newStuckFixture returns a platform with one stuck transaction. No processor runs, so no response arrives.
func newStuckFixture(t *testing.T) (*fixture, txn.ID) {
	t.Helper()
	l, id := newFixture(t), txn.NewID()
	l.write(l.names.Of("thing", topology.KindState, 1), 1, func(int) (string, proto.Message) {
		return "v", &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{
			Stuck: true, Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:]}},
		}}}
	})
	return l, id
}

// A transaction that does not respond must not use up the deadline of the whole request.
func TestBulkRequestLimitsWaitPerItem(t *testing.T) {
	l, id := newStuckFixture(t)
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	out, err := l.RetryTransactions(ctx, &adminv1.BulkRequest{All: true, Reason: "test"})
	want := &adminv1.BulkItem{TxnId: id.String(), State: adminv1.TransactionStatus_STATE_STUCK}
	if err != nil || len(out.GetItems()) != 1 || !proto.Equal(out.GetItems()[0], want) {
		t.Errorf("got %v, %v; want %v", out, err, want)
	}
	if at, _ := ctx.Deadline(); time.Until(at) < time.Minute {
		t.Error("the wait for a response was not limited")
	}
}

// The limit on the wait for one transaction must not interrupt the reads of the state topics. Otherwise no saga can be
// retried while those are long.
func TestBulkItemOutlastsSlowRead(t *testing.T) {
	l, id := newStuckFixture(t)
	log, err := l.openLog()
	if err != nil {
		t.Fatal(err)
	}
	defer log.close()
	log.reader.Log, log.maxWait = longLog{log.topics}, 100*time.Millisecond
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	for name, do := range map[string]transactionFunc{"retry": (*platformLog).retry, "cancel": (*platformLog).cancel} {
		if state, err := log.bulkItem(ctx, id.String(), do); err != nil || state != adminv1.TransactionStatus_STATE_STUCK {
			t.Errorf("%s: got %v, %v; want the current state", name, state, err)
		}
	}
	if at, _ := ctx.Deadline(); time.Until(at) < time.Minute {
		t.Error("the wait for a response was not limited")
	}
	ends, err := log.topics.End(ctx, log.topics.Layout().Partitions(logreader.KindProcess))
	if end := ends[logrecord.TopicPartition{Topic: l.names.Of("thing", topology.KindProcess, 1)}]; err != nil || end != 2 {
		t.Errorf("the process partition has %d records, want the retry and the cancel (%v)", end, err)
	}
}

func TestCancelAllSparesScheduledCallsUnlessNamed(t *testing.T) {
	l, ordinary := newFixture(t), txn.NewID()
	scheduled, _ := txnstate.Derive(nil, "call")
	saga, _ := txnstate.Derive(nil, "saga")
	stuck, _ := txnstate.Derive(nil, "stuck")
	started := func(id txn.ID) *rkcyv1.StateRecord {
		v := &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:], Mode: rkcyv1.Mode_MODE_SAGA, Call: &rkcyv1.Step{Function: "Settle"}}}
		s := &rkcyv1.SuspendedVisit{Visit: v, DueMs: 1, Stuck: id == stuck}
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: s}}
	}
	lock := func(id txn.ID) *rkcyv1.StateRecord {
		return &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{TxnId: id[:], Key: "account"}}}
	}
	holder := &rkcyv1.SuspendedVisit{Key: "order", DueMs: 1, Visit: &rkcyv1.Visit{
		Visit: txnstate.HolderVisit, Txn: &rkcyv1.Transaction{Id: scheduled[:], Scheduled: &rkcyv1.Scheduled{Name: "expiry"}},
	}}
	state := []*rkcyv1.StateRecord{lock(scheduled), lock(ordinary), {Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: holder}}}
	state = append(state, started(saga), started(stuck))
	l.write(l.names.Of("thing", topology.KindState, 1), len(state), func(i int) (string, proto.Message) { return "abcde"[i:], state[i] })
	for _, c := range []struct {
		filter  *adminv1.ListTransactionsRequest
		want    txn.ID
		skipped int32
	}{
		{&adminv1.ListTransactionsRequest{OlderThanMs: 1000}, ordinary, 2},
		{&adminv1.ListTransactionsRequest{States: []string{logreader.StatePrepared}}, ordinary, 1},
		{&adminv1.ListTransactionsRequest{ScheduledCall: "expiry"}, scheduled, 0},
		{&adminv1.ListTransactionsRequest{ScheduledCall: "*", Function: "Settle"}, saga, 0},
		{&adminv1.ListTransactionsRequest{ScheduledCall: "*", States: []string{logreader.StatePrepared}}, scheduled, 0},
	} {
		out, err := l.CancelTransactions(t.Context(), &adminv1.BulkRequest{Filter: c.filter, DryRun: true})
		items := out.GetItems()
		if err != nil || len(items) != 1 || items[0].GetTxnId() != c.want.String() || out.GetScheduledCallsSkipped() != c.skipped {
			t.Errorf("%v: got %v, %v; want only %v, and %d skipped", c.filter, out, err, c.want, c.skipped)
		}
	}
	if out, err := l.RetryTransactions(t.Context(), &adminv1.BulkRequest{All: true, DryRun: true}); len(out.GetItems()) != 1 {
		t.Errorf("got %v, %v; want a retry of the scheduled saga that is stuck", out, err)
	}
}

// allAborted is a history in which every transaction has aborted.
type allAborted struct{}

func (allAborted) AddResponses(_ context.Context, outcomes map[txn.ID]*logreader.Outcome) error {
	for id, o := range outcomes {
		o.Add(&rkcyv1.Response{TxnId: id[:], Attempts: 1, Error: &rkcyv1.Error{Code: rkcyv1.Code_CODE_INTERNAL}}, time.Now())
	}
	return nil
}

// Otherwise "txn resolve" would wait for "txn cancel" to remove the holder, and that for the release of the lock.
func TestLostScheduledCallCanBeResolvedDespiteItsHolder(t *testing.T) {
	l := newFixture(t)
	id, _ := txnstate.Derive(nil, "call")
	holder := &rkcyv1.Visit{Visit: txnstate.HolderVisit, Txn: &rkcyv1.Transaction{Id: id[:], Scheduled: &rkcyv1.Scheduled{Key: "k"}}}
	state := []*rkcyv1.StateRecord{
		{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{TxnId: id[:], Key: "k", Attempt: 1}}},
		{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: &rkcyv1.SuspendedVisit{Visit: holder, Key: "k", DueMs: math.MaxInt64}}},
	}
	l.write(l.names.Of("thing", topology.KindState, 1), len(state), func(i int) (string, proto.Message) { return "ab"[i:], state[i] })
	out, err := l.ResolveTransaction(t.Context(), &adminv1.ResolveTransactionRequest{Id: id.String(), DryRun: true})
	if err == nil { // a real choice would first wait for a processor
		err = (&resolution{service: l.transactionAPI, id: id, waits: out.GetAt()}).checkChoice(false)
	}
	if err != nil || len(out.GetAt()) != 1 {
		t.Errorf("got %v, %v; want one lock that can be aborted", out, err)
	}
}

// The holder of such a call may still block the later calls of its instance.
func TestCancelOfAbortedScheduledCallReachesPartitions(t *testing.T) {
	l := newFixture(t)
	log, err := l.openLog()
	if err != nil {
		t.Fatal(err)
	}
	defer log.close()
	log.reader.History = allAborted{}
	scheduled, _ := txnstate.Derive(nil, "call")
	for cancels, id := range []txn.ID{txn.NewID(), scheduled} {
		if got, err := log.cancel(t.Context(), id); err != nil || got.State() != logreader.StateAborted {
			t.Fatalf("got %v, %v; want an aborted transaction", got, err)
		}
		ends, err := log.topics.End(t.Context(), log.topics.Layout().Partitions(logreader.KindProcess))
		if end := ends[logrecord.TopicPartition{Topic: l.names.Of("thing", topology.KindProcess, 1)}]; err != nil || end != int64(cancels) {
			t.Errorf("the process partition has %d records, want %d (%v)", end, cancels, err)
		}
	}
}
