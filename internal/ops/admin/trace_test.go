package admin

import (
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// firstVisit returns the first visit of a new transaction that runs one command on the given thing.
func firstVisit(key string) *rkcyv1.Visit {
	id := txn.NewID()
	return &rkcyv1.Visit{
		Attempt: 1, Txn: &rkcyv1.Transaction{Id: id[:], Call: &rkcyv1.Step{Concern: "thing", Key: key, Command: "Transfer"}},
	}
}

func traceOf(t *testing.T, s *Service, v *rkcyv1.Visit) *adminv1.TransactionTrace {
	t.Helper()
	got, err := s.TraceTransaction(t.Context(), &adminv1.TraceTransactionRequest{Id: idText(v.GetTxn().GetId())})
	if err != nil {
		t.Fatal(err)
	}
	return got
}

// When records of several transactions share an offset, each trace shows only its own. Records alone do not show that
// a transaction is running, because its outcome may have expired.
func TestTraceOfAggregatedRecord(t *testing.T) {
	l := newFixture(t)
	visits := []*rkcyv1.Visit{firstVisit("k0"), firstVisit("k1"), firstVisit("k2")}
	var records []logrecord.Record
	for _, v := range visits {
		value := marshal(t, &rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}})
		records = append(records, logrecord.Record{
			Topic: l.names.ProcessTopic("thing"), Key: v.GetTxn().GetId(), Value: value, Aggregatable: true,
		})
	}
	last, err := l.producer.Deliver(t.Context(), logrecord.Aggregate(records)).Wait(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	for tp, offset := range last {
		if offset != 0 {
			t.Fatalf("%v goes up to %d: not all are in one pack", tp, offset)
		}
	}
	for _, v := range visits {
		got := traceOf(t, l.Service, v)
		if len(got.GetRecords()) != 1 || got.GetRecords()[0].GetTxnId() != got.GetTxnId() || got.GetState() != logreader.StateUnknown ||
			len(got.GetSteps()) != 1 || got.GetSteps()[0].GetKey() != v.GetTxn().GetCall().GetKey() {
			t.Errorf("the trace of %s is %v", v.GetTxn().GetCall().GetKey(), got)
		}
	}
}

// A trace reads a limited part of the log, and says so. It still describes what the transaction is waiting for.
func TestTraceOfWaitingTransactionInBusyLog(t *testing.T) {
	l, v := newFixture(t), firstVisit("k")
	topic := l.names.StateTopic("thing")
	records := slices.Repeat([]logrecord.Record{{Topic: topic, Key: []byte("other")}}, traceOffsets)
	suspended := &rkcyv1.SuspendedVisit{Visit: v, Key: "k", DueMs: 1, Call: &rkcyv1.CallState{SinceMs: 1, Failed: 2, Error: "busy"}}
	value := marshal(t, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_SuspendedVisit{SuspendedVisit: suspended}})
	records = append(records, logrecord.Record{Topic: topic, Key: []byte("t-calls"), Value: value})
	if _, err := l.producer.Deliver(t.Context(), records).Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	got := traceOf(t, l.Service, v)
	if got.GetState() != logreader.StateCalling || !got.GetTruncated() || len(got.GetRecords()) > 0 ||
		!strings.HasSuffix(got.GetSummary(), "since 1970-01-01T00:00:00Z, 2 calls have failed, most recently with: busy.") {
		t.Errorf("%v", got)
	}
}

func TestTraceID(t *testing.T) {
	const id = "0af7651916cd43dd8448eb211c80319c"
	for parent, want := range map[string]string{
		"00-" + id + "-b7ad6b7169203331-01": id, "": "", "00-xyz-b7-01": "", "00-00000000000000000000000000000000-b7ad6b7169203331-01": "",
	} {
		if got := traceID(parent); got != want {
			t.Errorf("traceID(%q) = %q, want %q", parent, got, want)
		}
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
		var changes []*tracedChange
		for i, version := range c.changes { // the previous version identifies the change
			changes = append(changes, &tracedChange{
				before: &rkcyv1.Instance{Version: uint64(i + 1)}, after: &rkcyv1.Instance{Version: version},
			})
		}
		(&tracer{cfg: &Config{}}).attribute(slices.Clone(writes), changes)
		for i, w := range writes {
			if got := int(w.call.GetBeforeVersion()) - 1; got != c.want[i] {
				t.Errorf("%s: step %d has change %d, want %d", name, i+1, got, c.want[i])
			}
		}
	}
}
