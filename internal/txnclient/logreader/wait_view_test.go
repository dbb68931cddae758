package logreader_test

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestWaitViewDecodesEachRecordOnce(t *testing.T) {
	l, timer := newLog(), stateRecord(txn.NewID(), logreader.StateDelayed)
	first, timeOut := context.WithCancel(t.Context())
	defer timeOut()
	decoded := 0
	view := logreader.NewWaitView(layout, func(w *logreader.Wait) *string {
		decoded++
		timeOut()
		return &w.Key.Key
	})
	expect := func(when, concern, want string, wantDecoded int) {
		t.Helper()
		decoded = 0
		found, err := view.Read(t.Context(), logreader.Reader{Log: l}, concern, "")
		var keys []string
		for _, key := range found {
			keys = append(keys, *key)
		}
		slices.Sort(keys)
		if err != nil || strings.Join(keys, "") != want || decoded != wantDecoded {
			t.Errorf("%s: got %v after decoding %d waits (%v), want %q after %d", when, keys, decoded, err, want, wantDecoded)
		}
	}
	// Without a version, the decoder cannot tell that it has seen these records before.
	l.append(state0, "a", 0, timer)
	l.append(state1, "b", 0, timer)
	began := time.Now()
	if _, err := view.Read(first, logreader.Reader{Log: endlessLog{l}}, "", ""); err == nil {
		t.Error("an interrupted read has succeeded")
	}
	if took := time.Since(began); took < time.Second {
		t.Errorf("the request's timeout has ended the read after %v, before it could help other requests", took)
	}
	expect("after a timeout", "", "ab", 0)

	l.append(state0, "a", 1, nil)
	l.append(state0, "c", 1, timer)
	expect("another Concern", "other", "", 0)
	expect("after changes", "", "bc", 1)

	l.append(state0, "c", 2, nil)
	l.start[state0] = int64(len(l.records[state0]))
	l.append(state0, order.SnapshotKey, 3, &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: 1}}})
	l.append(state0, "d", 3, timer)
	expect("after an unread tombstone was deleted", "", "bd", 1)
}

// endlessLog does not end a read before its context is done.
type endlessLog struct{ logreader.Log }

func (l endlessLog) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	err := l.Log.Read(ctx, from, until, fn)
	<-ctx.Done()
	return err
}

// spiedLog calls before at the start of each read.
type spiedLog struct {
	logreader.Log
	before func(from, until logreader.Offsets)
}

func (l spiedLog) Read(ctx context.Context, from, until logreader.Offsets, fn func([]logrecord.Record) error) error {
	l.before(from, until)
	return l.Log.Read(ctx, from, until, fn)
}

func TestWaitsOfReadsOnlyItsOwnRecords(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.append(state0, "own", 1, stateRecord(id, logreader.StateDelayed))
	for range 1000 {
		other := txn.NewID()
		l.append(state0, other.String(), 1, stateRecord(other, logreader.StateDelayed))
	}
	var read int64
	counted := spiedLog{l, func(from, until logreader.Offsets) { read += until[state0] - from[state0] }}
	view := logreader.NewWaitView(layout, func(*logreader.Wait) *struct{} { return &struct{}{} })
	expect := func(when string, own logreader.Log, id txn.ID, want string, wantRead int64) {
		t.Helper()
		read = 0
		waits, err := view.WaitsOf(t.Context(), logreader.Reader{Log: own}, counted, id)
		var states []string
		for _, w := range waits {
			states = append(states, w.State)
		}
		if err != nil || strings.Join(states, " ") != want || read != wantRead {
			t.Errorf("%s: got %v after reading %d records (%v), want %q after %d", when, states, read, err, want, wantRead)
		}
	}
	expect("at first", counted, id, logreader.StateDelayed, 1002)
	expect("again", counted, id, logreader.StateDelayed, 1)
	expect("an unknown ID", counted, txn.NewID(), "", 0)

	l.append(state0, "own", 2, stateRecord(id, logreader.StateStuck))
	l.append(state0, "own", 1, stateRecord(id, logreader.StateDelayed))
	expect("after a change and a former owner's record", counted, id, logreader.StateStuck, 3)

	trim := sync.OnceFunc(func() {
		l.start[state0] = int64(len(l.records[state0]))
		l.append(state0, "own", 3, stateRecord(id, logreader.StateCalling))
	})
	expect("when the record is deleted meanwhile", spiedLog{l, func(_, _ logreader.Offsets) { trim() }}, id, logreader.StateCalling, 0)

	l.append(state0, "own", 4, nil)
	expect("after the end", counted, id, "", 2)
}
