package activity

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/txnlog"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// follower returns a function that polls a watcher of the given states. The function returns the
// events as "KEY STATE" and the number missed.
func follower(t *testing.T, m *memory, states ...string) func() (words []string, missed int32) {
	t.Helper()
	w, err := newWatcher(&adminv1.WatchActivityRequest{States: states, SinceMs: 1}, start.Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	return func() (words []string, missed int32) {
		for _, a := range w.next(m) {
			words = append(words, a.GetSteps()[0].GetKey()+" "+a.GetState())
			missed += a.GetMissed()
		}
		return words, missed
	}
}

// A watcher gets each state of each transaction once, even for transactions evicted between two
// polls.
func TestWatch(t *testing.T) {
	const most = 100
	l, m := newLogbook(), newMemory(testLayout, most, start.Add(-time.Hour), nil)
	nextOffset := 0
	take := func() {
		for _, r := range l.records[nextOffset:] {
			m.take(r)
		}
		nextOffset = len(l.records)
	}
	next := follower(t, m, txnlog.StateCommitted, txnlog.StateAborted, txnlog.StateWaiting)
	first := transaction(l.now, 1, "first")
	l.visit(first, 0, 1)
	l.answer(first, nil)
	take()
	if words, _ := next(); !slices.Equal(words, []string{"first committed"}) {
		t.Errorf("at first: %q", words)
	}
	other := follower(t, m)

	waits := transaction(l.now, 2, "waits")
	l.visit(waits, 0, 1)
	l.state(0, "w", suspendedRecord(waits, nil))
	var want []string
	for n := range 5 * most {
		own := transaction(l.now, 3+n, fmt.Sprint("k", n))
		l.visit(own, 0, 1)
		l.answer(own, nil)
		want = append(want, fmt.Sprint("k", n, " committed"))
	}
	take()
	if words, missed := next(); missed != 0 || !slices.Equal(words, append([]string{"waits waiting"}, want...)) {
		t.Errorf("then: missed %d, %d: %q", missed, len(words), words)
	}
	if words, _ := other(); len(words) == 0 || words[0] == "first running" {
		t.Errorf("second watcher: %q", words)
	}

	l.state(0, "w", nil)
	l.answer(waits, &rkcyv1.Error{Code: rkcyv1.Code_CODE_ABORTED})
	take()
	if words, _ := next(); !slices.Equal(words, []string{"waits aborted"}) {
		t.Errorf("its end: %q", words)
	}
	if words, _ := next(); len(words) > 0 {
		t.Errorf("nothing has happened: %q", words)
	}

	// Overflow the watcher's buffer.
	for n := range 11 * most {
		own := transaction(l.now, 1000+n, "late")
		l.visit(own, 0, 1)
		l.answer(own, nil)
	}
	take()
	if words, missed := next(); missed != 10*most || len(words) < most {
		t.Errorf("missed %d, delivered %d", missed, len(words))
	}
}

// A response that is read before the first visit is held back until the steps are known.
func TestWatchWaitsForSteps(t *testing.T) {
	l, m := newLogbook(), newMemory(testLayout, 100, start.Add(-time.Hour), nil)
	next := follower(t, m, txnlog.StateCommitted)
	next()
	own := transaction(l.now, 1, "a")
	l.visit(own, 0, 1)
	l.answer(own, nil)
	slices.SortStableFunc(l.records, func(a, b record.Record) int { return -strings.Compare(a.Topic, b.Topic) })
	for i, want := range [][]string{nil, {"a committed"}} {
		m.take(l.records[i])
		if words, _ := next(); !slices.Equal(words, want) {
			t.Errorf("after record %d: %q, want %q", i, words, want)
		}
	}
}
