package txnlog_test

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/record"
	"github.com/rocketcycle/rocketcycle/internal/core/record/order"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// reduce applies all records of a transaction, interleaving the partitions at random.
func reduce(l *memoryLog, id txn.ID, seed uint64) *txnlog.Transaction {
	random := rand.New(rand.NewPCG(seed, 0)) //nolint:gosec // test data needs no secure randomness
	t, decoder := &txnlog.Transaction{ID: id}, txnlog.NewDecoder(layout)
	outcomes, _, _ := txnlog.Reader{Log: l}.Outcomes(context.Background(), []txn.ID{id}, time.Time{})
	t.Outcome = *outcomes[id]
	left := maps.Clone(l.records)
	for tps := layout.Partitions(); len(left) > 0; {
		tp := tps[random.IntN(len(tps))]
		if len(left[tp]) == 0 {
			delete(left, tp)
			continue
		}
		decoder.Decode(&left[tp][0], func(e *txnlog.Entry) {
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
		"no records":                 {nil, nil, txnlog.StateUnknown},
		"lock":                       {[]string{txnlog.StatePrepared}, nil, txnlog.StateRunning},
		"running idempotency record": {[]string{txnlog.StateKeyRunning}, nil, txnlog.StateRunning},
		"retry waiting for original": {[]string{txnlog.StateKeyWaiting}, nil, txnlog.StateRunning},
		"lock and waiter":            {[]string{txnlog.StatePrepared, txnlog.StateWaiting}, nil, txnlog.StateWaiting},
		"restart placeholder":        {[]string{txnlog.StateRestarting}, nil, txnlog.StateWaiting},
		"timer and idempotency key":  {[]string{txnlog.StateDelayed, txnlog.StateKeyRunning}, nil, txnlog.StateDelayed},
		"sleep and idempotency key":  {[]string{txnlog.StateSleeping, txnlog.StateKeyRunning}, nil, txnlog.StateSleeping},
		"await after being stuck":    {[]string{txnlog.StateAwaiting}, list{stuck}, txnlog.StateAwaiting},
		"timer and leftover lock":    {[]string{txnlog.StateDelayed, txnlog.StatePrepared}, nil, txnlog.StateDelayed},
		"call and leftover timer":    {[]string{txnlog.StateCalling, txnlog.StateDelayed}, nil, txnlog.StateCalling},
		"commit with leftover lock":  {[]string{txnlog.StatePrepared}, list{committed}, txnlog.StateCommitted},
		"canceled timer":             {[]string{txnlog.StateDelayed}, list{rejected}, txnlog.StateAborted},
		"commit, then duplicate":     {nil, list{committed, rejected}, txnlog.StateCommitted},
		"stuck":                      {[]string{txnlog.StateStuck}, list{stuck}, txnlog.StateStuck},
		"stuck, response expired":    {[]string{txnlog.StateStuck}, nil, txnlog.StateStuck},
		"stuck, then duplicate":      {[]string{txnlog.StateStuck}, list{stuck, rejected}, txnlog.StateStuck},
		"stuck, then retried":        {nil, list{stuck}, txnlog.StateRunning},
		"stuck, then compensated":    {[]string{txnlog.StateStuck}, list{stuck, compensated}, txnlog.StateAborted},
		"repeat of a stuck saga":     {nil, list{stuckRepeat}, txnlog.StateStuck},
	} {
		l, id := newLog(), txn.NewID()
		l.append(state0, "other", 0, stateRecord(txn.NewID(), txnlog.StateStuck))
		for i, state := range c.waits {
			l.append([]record.TopicPartition{state0, state1}[i], "key", 0, stateRecord(id, state))
		}
		for _, r := range c.responses {
			l.respond(id, r)
		}
		for seed := range uint64(20) {
			if got := reduce(l, id, seed).State(); got != c.want {
				t.Fatalf("%s, seed %d: %s, want %s", name, seed, got, c.want)
			}
		}
		lookup, err := txnlog.Reader{Log: l}.Lookup(t.Context(), id)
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
	waiter, key := stateRecord(id, txnlog.StateWaiting), stateRecord(id, txnlog.StateKeyRunning)
	finished := stateRecord(id, txnlog.StateKeyRunning)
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
		waits, err := txnlog.Reader{Log: l}.WaitsOf(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		for _, live := range [][]*txnlog.Wait{waits, slices.Collect(maps.Values(reduce(l, id, 0).Waits))} {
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
	decoder, n := txnlog.NewDecoder(layout), 0
	for i := range l.records[process] {
		decoder.Decode(&l.records[process][i], func(*txnlog.Entry) { n++ })
	}
	if n != 1 {
		t.Errorf("%d entries, want 1", n)
	}
}

func TestLookupSeesResponseWrittenAfterItsStart(t *testing.T) {
	for want, response := range map[string]*rkcyv1.Response{txnlog.StateStuck: stuck, txnlog.StateCommitted: committed} {
		id, l := txn.NewID(), newLog()
		lookup, err := txnlog.Reader{Log: l}.Lookup(t.Context(), id)
		if err != nil {
			t.Fatal(err)
		}
		l.respond(id, response)
		if want == txnlog.StateStuck {
			l.append(state0, "a", 1, stateRecord(id, txnlog.StateStuck))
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
