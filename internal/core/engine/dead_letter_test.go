package engine

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// deadLetters returns the records in the dead-letter topic of a Concern.
func (x *table) deadLetters(concern string) (out []*rkcyv1.DeadLetter) {
	x.t.Helper()
	for _, r := range x.brokers.read(logrecord.TopicPartition{Topic: x.served[processTopic(concern)].Topics.DeadLetter}, 0) {
		q := &rkcyv1.DeadLetter{}
		if err := proto.Unmarshal(r.Value, q); err != nil {
			x.t.Fatal(err)
		}
		out = append(out, q)
	}
	return out
}

func (x *table) wantDispositions(concern string, want ...rkcyv1.Disposition) []*rkcyv1.DeadLetter {
	x.t.Helper()
	all := x.deadLetters(concern)
	var got []rkcyv1.Disposition
	for _, q := range all {
		got = append(got, q.GetDisposition())
	}
	if !slices.Equal(got, want) {
		x.t.Fatalf("the dead letters of %s have dispositions %v, want %v", concern, got, want)
	}
	return all
}

// After a panic in accepted work, the dead letter has the whole transaction. It is safe to redrive because nothing
// took effect. A transaction whose client gets the error cannot be redriven.
func TestDeadLetterKeepsOnlyTransactionWithoutClient(t *testing.T) {
	x := newTable(t)
	x.send(time.Hour, "alpha/k0 Panic")
	x.restAll()
	if q := x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_RETURNED)[0]; q.GetTxn() != nil {
		t.Errorf("the dead letter of a client's request has %v", q.GetTxn())
	}
	s := x.submitAs(request{accepted: true}, "alpha/k0 Append", "beta/k0 Panic", "alpha/k1 Append <0")
	x.restAll()
	wantCode(t, s, errcode.Internal)
	q := x.wantDispositions("beta", rkcyv1.Disposition_DISPOSITION_ABORTED)[0]
	if id, err := txnstate.IDFromBytes(q.GetTxn().GetId()); err != nil || id != s.id ||
		q.GetTxn().GetCall().GetFunction() != scriptName || len(q.GetTxn().GetCall().GetPayload()) == 0 {
		t.Errorf("the record has %v", q.GetTxn())
	}
	if err := txnstate.CheckVisit(txnstate.FirstVisit(q.GetTxn(), "", x)); err != nil {
		t.Errorf("the transaction cannot be redriven: %v", err)
	}
	x.wantPaths(s, 0, "alpha/k0", "alpha/k1")
	x.wantFree()
}

// The dead letter of a saga with effects omits the transaction, so that a redrive cannot repeat
// them.
func TestDeadLettersOfSagas(t *testing.T) {
	x := newTable(t)
	first := x.submitAs(request{saga: true, accepted: true}, "alpha/k0 Panic noundo")
	x.restAll()
	wantCode(t, first, errcode.Internal)
	x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Panic noundo")
	x.restAll()
	x.submitAs(request{saga: true}, "alpha/k0 Append noundo", "beta/k0 Panic noundo")
	x.restAll()
	if q := x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_ABORTED)[0]; q.GetTxn() == nil {
		t.Error("the dead letter of a saga without effects lacks its transaction")
	}
	for _, q := range x.wantDispositions("beta", rkcyv1.Disposition_DISPOSITION_UNDOING, rkcyv1.Disposition_DISPOSITION_UNFINISHED) {
		if q.GetTxn() != nil {
			t.Errorf("the dead letter of a saga with effects includes %v", q.GetTxn())
		}
	}
	// The compensation panics on every try.
	x.submitAs(request{saga: true}, "alpha/k1 Append undo=Panic", "beta/k0 Refuse")
	x.restAll()
	all := x.deadLetters("alpha")[1:]
	if len(all) < 2 {
		t.Fatalf("%d panics of a compensation", len(all))
	}
	for _, q := range all {
		if q.GetDisposition() != rkcyv1.Disposition_DISPOSITION_UNFINISHED || q.GetTxn() != nil {
			t.Errorf("a compensation that panics: %v", q)
		}
	}
}

func TestDeadLettersOfRecords(t *testing.T) {
	x := newTable(t)
	topic := processTopic("alpha")
	x.brokers.append([]logrecord.Record{
		{Topic: topic, Value: []byte("\xff no message")},
	})
	x.send(time.Hour, "beta/k0 Append")
	v := proto.CloneOf(x.lastVisit("beta"))
	x.brokers.append([]logrecord.Record{{
		Topic: topic, Value: x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}),
	}})
	x.restAll()
	x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_UNREADABLE, rkcyv1.Disposition_DISPOSITION_RETURNED)
}

// elsewhere is a router that maps the instances of beta to a partition without an owner.
type elsewhere struct{ fixedRoute }

func (e elsewhere) Route(concern, key string) (string, int32, error) {
	topic, partition, err := e.fixedRoute.Route(concern, key)
	if concern == "beta" {
		partition = 5
	}
	return topic, partition, err
}

// A step or a compensation that arrives at the wrong partition is routed again. The saga is neither undone nor
// abandoned for that.
func TestMisplacedSagaIsRoutedAgain(t *testing.T) {
	for _, undoing := range []bool{false, true} {
		x := newTable(t)
		steps, want, paths := []string{"alpha/k0 Append", "beta/k0 Append"}, errcode.Code(0), 1
		if undoing {
			steps, want, paths = []string{"beta/k0 Append", "alpha/k0 Refuse <0"}, errcode.FailedPrecondition, 0
		}
		s := x.submitAs(request{saga: true}, steps...)
		x.work("beta")
		x.work("alpha")
		cfg := &x.engines["beta"].engine.env.cfg
		right := cfg.Router
		cfg.Router = elsewhere{}
		x.work("beta")
		cfg.Router = right
		if s.responses != 0 {
			t.Fatalf("unexpected response: %v", s.response)
		}
		x.wantDispositions("beta", rkcyv1.Disposition_DISPOSITION_UNFINISHED)
		// Move the visit from the partition that the wrong router chose.
		for _, r := range x.brokers.read(logrecord.TopicPartition{Topic: processTopic("beta"), Partition: 5}, 0) {
			r.Partition = 0
			x.brokers.append([]logrecord.Record{r})
		}
		x.restAll()
		wantCode(t, s, want)
		x.wantPaths(s, paths, "alpha/k0", "beta/k0")
		x.wantFree()
	}
}

// The engine acts on the markers of an outcome, so a malformed one would stop every owner of the partition.
func TestOutcomeWithInvalidMarkerIsDeadLettered(t *testing.T) {
	x, id := newTable(t), make([]byte, 16)
	for i, c := range []*rkcyv1.SentMarker{
		{To: &rkcyv1.Participant{Topic: processTopic("alpha")}, Marker: &rkcyv1.Marker{TxnId: id[:3]}},
		{To: &rkcyv1.Participant{Topic: processTopic("beta"), Partition: -1}, Marker: &rkcyv1.Marker{TxnId: id}},
	} {
		outcome := outcomeRecord("key", &rkcyv1.Response{TxnId: id}, []*rkcyv1.SentMarker{c})
		x.brokers.append([]logrecord.Record{{Topic: processTopic("alpha"), Value: x.marshal(outcome)}})
		x.rest()
		if got := len(x.deadLetters("alpha")); got != i+1 {
			t.Errorf("%d dead letters after %v, want %d", got, c, i+1)
		}
	}
}
