package logreader_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord/order"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// reduce applies all records of a transaction, interleaving the partitions at random.
func reduce(l *memoryLog, id txn.ID, seed uint64) *logreader.Transaction {
	random := rand.New(rand.NewPCG(seed, 0))
	t, decoder := &logreader.Transaction{ID: id}, logreader.NewDecoder(layout)
	outcomes, _, _ := logreader.Reader{Log: l}.Outcomes(context.Background(), []txn.ID{id}, time.Time{})
	t.Outcome = *outcomes[id]
	left := maps.Clone(l.records)
	for tps := layout.Partitions(); len(left) > 0; {
		tp := tps[random.IntN(len(tps))]
		if len(left[tp]) == 0 {
			delete(left, tp)
			continue
		}
		decoder.Decode(&left[tp][0], func(e *logreader.Entry) {
			if e.ID == id {
				t.Apply(e)
			}
		})
		left[tp] = left[tp][1:]
	}
	return t
}

// A Lookup and a stream of records lead to the same state, however partitions are interleaved.
func TestState(t *testing.T) {
	type list = []*rkcyv1.Response
	stuckRepeat := &rkcyv1.Response{Attempts: 1, Error: stuck.GetError(), OriginalTxnId: []byte("other")}
	for name, c := range map[string]struct {
		waits     []string
		responses list
		want      string
	}{
		"no records":                 {nil, nil, logreader.StateUnknown},
		"lock":                       {[]string{logreader.StatePrepared}, nil, logreader.StateRunning},
		"running idempotency record": {[]string{logreader.StateKeyRunning}, nil, logreader.StateRunning},
		"retry waiting for original": {[]string{logreader.StateKeyWaiting}, nil, logreader.StateRunning},
		"lock and waiter":            {[]string{logreader.StatePrepared, logreader.StateWaiting}, nil, logreader.StateWaiting},
		"restart placeholder":        {[]string{logreader.StateRestarting}, nil, logreader.StateWaiting},
		"timer and idempotency key":  {[]string{logreader.StateDelayed, logreader.StateKeyRunning}, nil, logreader.StateDelayed},
		"sleep and idempotency key":  {[]string{logreader.StateSleeping, logreader.StateKeyRunning}, nil, logreader.StateSleeping},
		"await after being stuck":    {[]string{logreader.StateAwaiting}, list{stuck}, logreader.StateAwaiting},
		"timer and leftover lock":    {[]string{logreader.StateDelayed, logreader.StatePrepared}, nil, logreader.StateDelayed},
		"call and leftover timer":    {[]string{logreader.StateCalling, logreader.StateDelayed}, nil, logreader.StateCalling},
		"commit with leftover lock":  {[]string{logreader.StatePrepared}, list{committed}, logreader.StateCommitted},
		"canceled timer":             {[]string{logreader.StateDelayed}, list{rejected}, logreader.StateAborted},
		"commit, then duplicate":     {nil, list{committed, rejected}, logreader.StateCommitted},
		"stuck":                      {[]string{logreader.StateStuck}, list{stuck}, logreader.StateStuck},
		"stuck, response expired":    {[]string{logreader.StateStuck}, nil, logreader.StateStuck},
		"stuck, then duplicate":      {[]string{logreader.StateStuck}, list{stuck, rejected}, logreader.StateStuck},
		"stuck, then retried":        {nil, list{stuck}, logreader.StateRunning},
		"stuck, then compensated":    {[]string{logreader.StateStuck}, list{stuck, compensated}, logreader.StateAborted},
		"repeat of a stuck saga":     {nil, list{stuckRepeat}, logreader.StateStuck},
	} {
		l, id := newLog(), txn.NewID()
		l.append(state0, "other", 0, stateRecord(txn.NewID(), logreader.StateStuck))
		for i, state := range c.waits {
			l.append([]logrecord.TopicPartition{state0, state1}[i], "key", 0, stateRecord(id, state))
		}
		for _, r := range c.responses {
			l.respond(id, r)
		}
		for seed := range uint64(20) {
			if got := reduce(l, id, seed).State(); got != c.want {
				t.Fatalf("%s, seed %d: %s, want %s", name, seed, got, c.want)
			}
		}
		lookup, err := logreader.Reader{Log: l}.Lookup(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		found, err := lookup.Transaction(t.Context())
		if err != nil || found.State() != c.want {
			t.Errorf("%s: lookup returned %v, %v; want %s", name, found, err, c.want)
		}
	}
}

func TestDecoderReleasesWaits(t *testing.T) {
	id := txn.NewID()
	waiter, key := stateRecord(id, logreader.StateWaiting), stateRecord(id, logreader.StateKeyRunning)
	finished := stateRecord(id, logreader.StateKeyRunning)
	finished.GetIdempotencyRecord().Outcome = committed
	snapshot := &rkcyv1.StateRecord{Kind: &rkcyv1.StateRecord_Snapshot{Snapshot: &rkcyv1.Snapshot{Records: 1}}}
	type write struct {
		key     string
		version uint64
		record  *rkcyv1.StateRecord
	}
	for name, c := range map[string]struct {
		writes []write
		want   string
	}{
		"tombstone":           {[]write{{"a", 1, waiter}, {"b", 1, key}, {"a", 2, nil}}, "[b]"},
		"late record":         {[]write{{"a", 1, waiter}, {"a", 2, nil}, {"a", 1, waiter}}, "[]"},
		"outcome of a key":    {[]write{{"a", 1, key}, {"a", 2, finished}}, "[]"},
		"incomplete snapshot": {[]write{{"a", 1, waiter}, {"b", 1, key}, {order.SnapshotKey, 2, snapshot}}, "[a b]"},
		"complete snapshot":   {[]write{{"a", 1, waiter}, {"b", 1, key}, {order.SnapshotKey, 2, snapshot}, {"b", 2, key}}, "[b]"},
	} {
		l := newLog()
		for _, w := range c.writes {
			l.append(state0, w.key, w.version, w.record)
		}
		waits, err := logreader.Reader{Log: l}.WaitsOf(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		for _, live := range [][]*logreader.Wait{waits, slices.Collect(maps.Values(reduce(l, id, 0).Waits))} {
			var keys []string
			for _, w := range live {
				keys = append(keys, w.Key.Key)
			}
			slices.Sort(keys)
			if fmt.Sprint(keys) != c.want {
				t.Errorf("%s: live waits %v, want %s", name, keys, c.want)
			}
		}
	}
}

func TestDecoderSkipsDuplicateAndMalformedRecords(t *testing.T) {
	l, id := newLog(), txn.NewID()
	l.append(process, "k", 9, visitRecord(id))
	l.append(process, "k", 9, visitRecord(id))
	l.appendRaw(process, "k", 10, []byte{0xff})
	decoder, n := logreader.NewDecoder(layout), 0
	for i := range l.records[process] {
		decoder.Decode(&l.records[process][i], func(*logreader.Entry) { n++ })
	}
	if n != 1 {
		t.Errorf("%d entries, want 1", n)
	}
}

func TestLookupSeesResponseWrittenAfterItsStart(t *testing.T) {
	for want, response := range map[string]*rkcyv1.Response{logreader.StateStuck: stuck, logreader.StateCommitted: committed} {
		id, l := txn.NewID(), newLog()
		lookup, err := logreader.Reader{Log: l}.Lookup(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		l.respond(id, response)
		if want == logreader.StateStuck {
			l.append(state0, "a", 1, stateRecord(id, logreader.StateStuck))
		}
		got, err := lookup.Transaction(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		if got.State() != want || got.Outcome.Response == nil {
			t.Errorf("state %s with response %v, want %s with %v", got.State(), got.Outcome.Response, want, response)
		}
	}
}
