package activity

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// When records of several transactions share an offset, each trace shows only its own.
func TestTraceOfAggregatedRecord(t *testing.T) {
	_, s, log, router := newJournal(t, Config{})
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	var visits, answers []record.Record
	for n := range 3 {
		own := transaction(time.Now(), n, fmt.Sprint("k", n))
		own.Call, own.Hints = own.GetHints()[0], nil
		own.Call.Payload = fmt.Append(nil, "paid by ", n)
		visits = append(visits, record.Record{Topic: router.Names().ProcessTopic("account"), Key: own.GetId(), Value: marshal(visitRecord(own, 1)), Aggregatable: true})
		answers = append(answers, record.Record{Topic: router.Names().ResponseTopic(), Key: own.GetId(), Aggregatable: true,
			Value: marshal(&rkcyv1.Response{TxnId: own.GetId(), Value: fmt.Append(nil, "given to ", n), Version: 1})})
	}
	last, err := producer.Deliver(t.Context(), record.Aggregate(append(visits, answers...))).Wait(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for tp, offset := range last {
		if offset != 0 {
			t.Fatalf("%v goes up to %d: not all are in one pack", tp, offset)
		}
	}
	list, err := s.ListActivity(t.Context(), &adminv1.ListActivityRequest{})
	if err != nil || len(list.GetTransactions()) != 3 {
		t.Fatalf("%v, %v", list, err)
	}
	for _, a := range list.GetTransactions() {
		got, err := s.TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: a.GetTxnId()})
		if err != nil {
			t.Fatal(err)
		}
		if len(got.GetRecords()) != 2 || len(got.GetSteps()) != 1 || got.GetSteps()[0].GetKey() != a.GetSteps()[0].GetKey() {
			t.Errorf("%s has %d records, and the steps %v", a.GetSteps()[0].GetKey(), len(got.GetRecords()), got.GetSteps())
		}
		for _, r := range got.GetRecords() {
			if r.GetTxnId() != a.GetTxnId() {
				t.Errorf("%s: a record of another transaction: %s %s", a.GetTxnId(), r.GetWhat(), r.GetTxnId())
			}
		}
	}
}

// A transaction whose response was skipped is reported as unknown, not running. While the journal
// is loading, a trace fails instead of reporting an unknown state.
func TestTraceWithoutResponse(t *testing.T) {
	j, s, log, router := newJournal(t, Config{MaxRecords: 5})
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	send := func(topic string, key, value []byte) {
		t.Helper()
		if err := producer.Send(t.Context(), topic, 0, key, value); err != nil {
			t.Fatal(err)
		}
	}
	lost := transaction(time.Now().Add(-time.Minute), 0, "lost")
	send(router.Names().ProcessTopic("account"), lost.GetId(), marshal(visitRecord(lost, 1)))
	for n := range 10 {
		own := id(time.Now(), n)
		send(router.Names().ResponseTopic(), own[:], marshal(&rkcyv1.Response{TxnId: own[:]}))
	}
	own, _ := protocol.IDFromBytes(lost.GetId())
	in := &adminv1.TraceTransactionRequest{Id: own.String()}
	var got *adminv1.TransactionTrace
	for got == nil {
		if got, err = s.TraceTransaction(t.Context(), in); err != nil && txn.CodeOf(err) != errcode.Unavailable {
			t.Fatal(err)
		}
	}
	if got.GetState() != txnlog.StateUnknown || got.GetFunction() != "Pay" {
		t.Errorf("%v", got)
	}
	// The summary describes a pending external call.
	calls := transaction(time.Now(), 20, "calls")
	waits := suspendedRecord(calls, func(p *rkcyv1.SuspendedVisit) {
		p.DueMs, p.Call = 1, &rkcyv1.CallState{SinceMs: 1, Failed: 2, Error: "busy"}
	})
	send(router.Names().StateTopic("account"), []byte("t-calls"), marshal(waits))
	own, _ = protocol.IDFromBytes(calls.GetId())
	for in.Id, got = own.String(), nil; got.GetState() != txnlog.StateCalling; {
		if got, err = s.TraceTransaction(t.Context(), in); err != nil && txn.CodeOf(err) != errcode.Unavailable {
			t.Fatal(err)
		}
	}
	if !strings.HasSuffix(got.GetSummary(), "since 1970-01-01T00:00:00Z, 2 calls have failed, most recently with: busy.") {
		t.Errorf("%q", got.GetSummary())
	}
	idle, err := NewJournal(j.cfg) // never run
	if err != nil {
		t.Fatal(err)
	}
	loading := &Service{}
	loading.Start(ServiceConfig{Journal: idle})
	if got, err := loading.TraceTransaction(t.Context(), in); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("while it loads: %v, %v", got, err)
	}
}

func TestSagaChangesAreAttributedToSteps(t *testing.T) {
	const none = -1
	for name, c := range map[string]struct {
		// The versions that the steps report, and the versions of the saga's changes in log order.
		steps, changes []uint64
		// want has the index of each step's change.
		want []int
	}{
		"two steps, both undone":    {[]uint64{2, 5}, []uint64{2, 5, 6, 7}, []int{0, 1}},
		"a step changes nothing":    {[]uint64{2, 2}, []uint64{2}, []int{0, none}},
		"a record is missing":       {[]uint64{2, 3}, []uint64{3, 4}, []int{none, 0}},
		"a compensation recreates":  {[]uint64{1, 0}, []uint64{1, 0, 1}, []int{none, 1}},
		"two steps share a version": {[]uint64{1, 0, 1}, []uint64{0, 1}, []int{none, 0, none}},
	} {
		var writes []write
		for _, version := range c.steps {
			writes = append(writes, write{&adminv1.TracedStep{}, version})
		}
		var changes []*change
		for i, version := range c.changes { // the previous version identifies the change
			changes = append(changes, &change{before: &rkcyv1.Instance{Version: uint64(i + 1)}, after: &rkcyv1.Instance{Version: version}})
		}
		(&tracer{cfg: &ServiceConfig{}}).attribute(slices.Clone(writes), changes)
		for i, w := range writes {
			if got := int(w.call.GetBeforeVersion()) - 1; got != c.want[i] {
				t.Errorf("%s: step %d has change %d, want %d", name, i+1, got, c.want[i])
			}
		}
	}
}

// A transaction that is evicted while it runs gets a new entry from its response. Its trace must still have the
// earlier records.
func TestTraceAfterEviction(t *testing.T) {
	_, s, log, router := newJournal(t, Config{MaxTransactions: 1})
	producer, err := kafka.NewProducer(log)
	if err != nil {
		t.Fatal(err)
	}
	defer producer.Close()
	// send writes a record of a transaction, and waits until the journal lists that transaction in the given state.
	send := func(topic string, of *rkcyv1.Transaction, value []byte, state string) string {
		t.Helper()
		if err := producer.Send(t.Context(), topic, 0, of.GetId(), value); err != nil {
			t.Fatal(err)
		}
		own, _ := protocol.IDFromBytes(of.GetId())
		for deadline := time.Now().Add(time.Minute); ; time.Sleep(10 * time.Millisecond) {
			list, err := s.ListActivity(t.Context(), &adminv1.ListActivityRequest{})
			if listed := list.GetTransactions(); len(listed) == 1 && listed[0].GetTxnId() == own.String() && listed[0].GetState() == state {
				return own.String()
			}
			if time.Now().After(deadline) {
				t.Fatalf("the journal lists %v, %v; want %v as %s", list, err, own, state)
			}
		}
	}
	process, responses := router.Names().ProcessTopic("account"), router.Names().ResponseTopic()
	slow, fast := transaction(time.Now().Add(-time.Second), 0, "slow"), transaction(time.Now(), 1, "fast")
	send(process, slow, marshal(visitRecord(slow, 1)), txnlog.StateRunning)
	send(process, fast, marshal(visitRecord(fast, 1)), txnlog.StateRunning)
	send(responses, fast, marshal(&rkcyv1.Response{TxnId: fast.GetId()}), txnlog.StateCommitted)
	slowID := send(responses, slow, marshal(&rkcyv1.Response{TxnId: slow.GetId()}), txnlog.StateCommitted)

	got, err := s.TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: slowID})
	if err != nil || got.GetState() != txnlog.StateCommitted || got.GetFunction() != "Pay" || len(got.GetRecords()) != 2 {
		t.Errorf("got %v, %v; want a committed call of Pay with 2 records", got, err)
	}
}
