package admin

import (
	"context"
	"fmt"
	"slices"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// records is a fake watch stream that counts the records sent to it, by kind of topic.
type records struct {
	grpc.ServerStreamingServer[adminv1.WatchedRecord]
	ctx   context.Context
	kinds map[string]int
}

func (r records) Context() context.Context     { return r.ctx }
func (r records) SendHeader(metadata.MD) error { return nil }

func (r records) Send(e *adminv1.WatchedRecord) error {
	r.kinds[e.GetKind()]++
	return nil
}

// Duplicate and out-of-order records are shown once, and are not mistaken for the current state.
func TestDuplicateAndLateRecordsAreShownOnce(t *testing.T) {
	l := newFixture(t)
	write := func(topic string, numbers []uint64, rec func(number uint64) (key string, m proto.Message)) {
		t.Helper()
		var records []logrecord.Record
		for _, n := range numbers {
			key, m := rec(n)
			r := logrecord.Record{Topic: topic, Key: []byte(key), Sequence: n}
			if m != nil {
				r.Value = marshal(t, m)
			}
			records = append(records, r)
		}
		if _, err := l.producer.Deliver(t.Context(), records).Wait(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	ids := []txn.ID{txn.NewID(), txn.NewID(), txn.NewID(), txn.NewID(), txn.NewID(), txn.NewID()}
	id := func(n uint64) []byte { return ids[n][:] }
	write(l.names.StorageTopic("thing"), []uint64{1, 2, 4, 3, 4, 5, 1, 2}, func(n uint64) (string, proto.Message) {
		return "k", &rkcyv1.Change{Key: "k", TxnId: id(n), After: &rkcyv1.Instance{Version: n, Value: entry(t, fmt.Sprint(n))}}
	})
	versions := func(h *adminv1.InstanceHistoryResponse) (out []uint64) {
		for _, c := range h.GetChanges() {
			out = append(out, c.GetVersion())
		}
		return out
	}
	h, err := l.InstanceHistory(t.Context(), &adminv1.InstanceHistoryRequest{Concern: "thing", Key: "k", PageSize: 10})
	if err != nil || !slices.Equal(versions(h), []uint64{5, 4, 3, 2, 1}) || h.GetIncomplete() {
		t.Fatalf("history: %+v, %v", h, err)
	}
	for i, c := range h.GetChanges()[:4] {
		if len(c.GetChanges()) != 2 { // the version changes too
			t.Errorf("change %d: %q", i, c.GetChanges())
		}
	}
	if h, err = l.InstanceHistory(t.Context(),
		&adminv1.InstanceHistoryRequest{Concern: "thing", Key: "k", PageSize: 2}); err != nil ||
		!slices.Equal(versions(h), []uint64{5, 4}) || h.GetNextPageToken() == "" || len(h.GetChanges()[1].GetChanges()) != 2 {
		t.Errorf("a short history: %+v, %v", h, err)
	}
	if last, err := l.feed.lastChange(t.Context(), "thing", "k", kafka.OffsetBeginning); err != nil ||
		last.instance.GetVersion() != 5 || last.offset != 5 {
		t.Errorf("the last change is %+v, %v", last, err)
	}

	write(l.names.DeadLetterTopic("thing"), []uint64{1, 2, 1, 2, 3}, func(n uint64) (string, proto.Message) {
		return "k", &rkcyv1.DeadLetter{Topic: "t", Offset: int64(n), TxnId: id(n), Reason: "trouble"}
	})
	list, err := l.ListDeadLetters(t.Context(), &adminv1.ListDeadLettersRequest{Concern: "thing"})
	if err != nil || len(list.GetDeadLetters()) != 3 {
		t.Errorf("dead letters: %v, %v", list, err)
	}

	// The record with sequence number 3 releases a's lock. Record 2 arrives after it, and must not
	// restore the lock.
	write(l.names.StateTopic("thing"), []uint64{1, 3, 2, 4}, func(n uint64) (string, proto.Message) {
		switch n {
		case 3:
			return "a", nil
		case 4:
			return "b", &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{Key: "b", TxnId: id(n)}}}
		}
		return "a", &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Lock{Lock: &rkcyv1.Lock{Key: "a", TxnId: id(1)}}}
	})
	waiting, err := l.ListTransactions(t.Context(), &adminv1.ListTransactionsRequest{})
	if err != nil || len(waiting.GetTransactions()) != 1 || waiting.GetTransactions()[0].GetKey() != "b" {
		t.Errorf("waiting: %+v, %v", waiting, err)
	}
	for n, want := range map[uint64]int{1: 0, 4: 1} {
		if s, err := (&TransactionService{Platform: l.Service}).GetTransaction(t.Context(),
			&adminv1.GetTransactionRequest{Id: ids[n].String()}); err != nil || len(s.GetAt()) != want {
			t.Errorf("transaction %d is at %v, %v", n, s.GetAt(), err)
		}
	}

	seen := records{ctx: t.Context(), kinds: map[string]int{}}
	if err := l.WatchRecords(&adminv1.WatchRecordsRequest{SinceMs: 1, Once: true, Bookkeeping: true}, seen); err != nil {
		t.Fatal(err)
	}
	if seen.kinds["storage"] != 5 || seen.kinds["dead-letter"] != 3 || seen.kinds["state"] != 4 {
		t.Errorf("watched %v", seen.kinds)
	}
}
