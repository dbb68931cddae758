package logreader_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An interrupted scan must not look like a scan that found nothing.
func TestInterruptedScanFails(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.respond(id, committed)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if _, _, err := (logreader.Reader{Log: l}).Outcomes(ctx, []txn.ID{id}, time.Time{}); txn.CodeOf(err) != errcode.Unavailable {
		t.Errorf("got %v, want Unavailable", err)
	}
}

// A corrupt block may hold the wanted record, so it must not look like a missing outcome.
func TestCorruptBlockIsAnError(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.append(storage, "\x00", 0, &rkcyv1.Change{Outcomes: &rkcyv1.OutcomeBlock{Entries: []byte{0xff}}})
	reader := logreader.Reader{Log: l}
	if _, _, err := reader.Outcomes(t.Context(), []txn.ID{id}, time.Time{}); err == nil {
		t.Error("Outcomes ignored a corrupt block")
	}
	if _, err := reader.Lookup(t.Context(), id); err == nil {
		t.Error("Lookup ignored a corrupt block")
	}
}

// stoppedDatabase is a history that cannot be read.
type stoppedDatabase struct{}

func (stoppedDatabase) AddResponses(context.Context, map[txn.ID]*logreader.Outcome) error {
	return errors.New("connection refused")
}

func TestOutcomeIsFoundWhileDatabaseIsStopped(t *testing.T) {
	for _, c := range []struct {
		name    string
		age     time.Duration
		applied int64
		want    logreader.Rank
	}{
		{"recent, and in the database", time.Minute, 1, logreader.RankCommitted},
		{"old, and not in the database", 5 * time.Hour, 0, logreader.RankCommitted},
		{"old, and in the database", 5 * time.Hour, 1, logreader.RankNone},
	} {
		synctest.Test(t, func(t *testing.T) {
			l, id := newLog(), txn.NewID()
			l.now = id.Time()
			l.respond(id, committed)
			l.applied = c.applied
			time.Sleep(time.Until(id.Time().Add(c.age)))
			reader := logreader.Reader{Log: l, History: stoppedDatabase{}}
			lookup, err := reader.Lookup(t.Context(), id)
			if err != nil || logreader.RankOf(lookup.Outcome().Response) != c.want {
				t.Errorf("%s: Lookup found %v, %v", c.name, lookup.Outcome(), err)
			}
			found, historyErr, err := reader.Outcomes(t.Context(), []txn.ID{id}, id.Time())
			if err != nil || historyErr == nil || found[id].Rank() != logreader.RankCommitted {
				t.Errorf("%s: Outcomes = %v, %v, %v", c.name, found, historyErr, err)
			}
		})
	}
}

func TestOutcomesRetained(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.now = id.Time().Add(-2 * logreader.ClockSkew)
	l.respond(txn.NewID(), committed)
	l.respond(txn.NewID(), committed)
	l.now = id.Time()
	l.respond(txn.NewID(), committed)
	for start, want := range []bool{true, true, false, false} {
		l.start[storage] = int64(start)
		if got, err := (logreader.Reader{Log: l}).OutcomesRetained(t.Context(), id.Time()); err != nil || got != want {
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
		lookup, err := logreader.Reader{Log: l}.Lookup(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		done := make(chan error, 1)
		go func() { done <- lookup.Await(t.Context()) }()
		l.respond(txn.NewID(), committed)
		l.respond(id, rejected)
		synctest.Wait()
		if len(done) > 0 {
			t.Fatal("Await returned before the outcome changed")
		}
		l.respond(id, compensated)
		if err := <-done; err != nil || logreader.RankOf(lookup.Outcome().Response) != logreader.RankAborted {
			t.Errorf("outcome %v, %v", lookup.Outcome(), err)
		}
	})
}

func TestRefreshReadsNewResponses(t *testing.T) {
	l, id := newLog(), txn.NewID()
	lookup, err := logreader.Reader{Log: l}.Lookup(t.Context(), id)
	if err != nil {
		t.Fatal(err)
	}
	l.respond(id, committed)
	if err := lookup.Refresh(t.Context()); err != nil || lookup.Outcome().Response == nil {
		t.Errorf("outcome %v, %v", lookup.Outcome(), err)
	}
}
