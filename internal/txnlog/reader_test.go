package txnlog_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// An interrupted scan must not look like a scan that found nothing.
func TestInterruptedScanFails(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.respond(id, committed)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := (txnlog.Reader{Log: l}).Outcomes(ctx, []txn.ID{id}, time.Time{}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}

func TestOnlyOwnMalformedResponseIsAnError(t *testing.T) {
	l, good, bad := newLog(), txn.NewID(), txn.NewID()
	l.appendRaw(responses, string(bad[:]), 0, []byte{0xff})
	l.respond(good, committed)
	reader := txnlog.Reader{Log: l}
	if found, err := reader.Outcomes(t.Context(), []txn.ID{good}, time.Time{}); err != nil || found[good].Rank() != txnlog.RankCommitted {
		t.Errorf("got %v, %v; want a commit", found, err)
	}
	if _, err := reader.Outcomes(t.Context(), []txn.ID{bad}, time.Time{}); err == nil {
		t.Error("Outcomes ignored a malformed response")
	}
	if _, err := reader.Lookup(t.Context(), bad); err == nil {
		t.Error("Lookup ignored a malformed response")
	}
}

func TestResponsesRetained(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.now = id.Time().Add(-2 * txnlog.ClockSkew)
	l.respond(txn.NewID(), committed)
	l.respond(txn.NewID(), committed)
	l.now = id.Time()
	l.respond(txn.NewID(), committed)
	for start, want := range []bool{true, true, false, false} {
		l.start[responses] = int64(start)
		if got, err := (txnlog.Reader{Log: l}).ResponsesRetained(t.Context(), id.Time()); err != nil || got != want {
			t.Errorf("log starts at %d: got %v, %v; want %v", start, got, err, want)
		}
	}
}

// Await ignores other transactions and responses that do not change the outcome.
func TestAwaitReturnsWhenOutcomeChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l, id := newLog(), txn.NewID()
		l.now = id.Time()
		l.respond(id, stuck)
		lookup, err := txnlog.Reader{Log: l}.Lookup(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- lookup.Await(t.Context()) }()
		l.respond(txn.NewID(), committed)
		l.respond(id, rejected)
		if synctest.Wait(); len(done) > 0 {
			t.Fatal("Await returned before the outcome changed")
		}
		l.respond(id, compensated)
		if err := <-done; err != nil || txnlog.RankOf(lookup.Outcome().Response) != txnlog.RankAborted {
			t.Errorf("outcome %v, %v", lookup.Outcome(), err)
		}
	})
}

func TestRefreshReadsNewResponses(t *testing.T) {
	l, id := newLog(), txn.NewID()
	lookup, err := txnlog.Reader{Log: l}.Lookup(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	l.respond(id, committed)
	if err := lookup.Refresh(t.Context()); err != nil || lookup.Outcome().Response == nil {
		t.Errorf("outcome %v, %v", lookup.Outcome(), err)
	}
}
