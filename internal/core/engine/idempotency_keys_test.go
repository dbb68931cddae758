package engine

import (
	"cmp"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// runKeyed runs a request with the given idempotency key to completion.
func (x *table) runKeyed(key string) *simTxn {
	s := x.submitAs(request{key: key, print: "a"}, "alpha/k0 Append")
	x.restAll()
	return s
}

// evictKeys moves all completed records from memory to the database.
func (x *table) evictKeys() {
	x.t.Helper()
	x.flushKeys()
	x.now = x.now.Add(recentTime + time.Second)
	x.restAll()
	x.wantIdempotencyRecords(0)
}

func TestRetryFindsEvictedRecord(t *testing.T) {
	for _, skew := range []time.Duration{0, -10 * time.Minute, 10 * time.Second, 72 * time.Hour} {
		for _, takeOver := range []bool{false, true} {
			x := newTable(t)
			for _, key := range []string{"order-1", datedKey(x.now.Add(skew), 1)} {
				first := x.runKeyed(key)
				wantCode(t, first, 0)
				x.evictKeys()
				if takeOver {
					x.takeOver("alpha")
				}
				wantRepeat(t, x.runKeyed(key), first)
				other := x.submitAs(request{key: key, print: "b"}, "alpha/k0 Append")
				x.restAll()
				wantCode(t, other, errcode.InvalidArgument)
			}
		}
	}
}

func TestNewKeysDoNotNeedTheDatabase(t *testing.T) {
	x := newTable(t)
	old := []string{"order-1", datedKey(x.now, 1), datedKey(x.now.Add(72*time.Hour), 2)}
	var first []*simTxn
	for _, key := range old {
		first = append(first, x.runKeyed(key))
	}
	x.evictKeys()
	x.idempotency.down = true
	wantCode(t, x.runKeyed("order-2"), 0)
	wantCode(t, x.runKeyed(datedKey(x.now, 3)), 0) // succeeds although another key has a timestamp in the future

	// The new owner cannot rebuild its filter, so only a UUIDv7 is provably new.
	x.takeOver("alpha")
	x.now = x.now.Add(time.Second)
	wantCode(t, x.runKeyed(datedKey(x.now, 4)), 0)
	for _, key := range append(old, "order-3") {
		s := x.runKeyed(key)
		wantCode(t, s, errcode.Unavailable)
		x.wantPaths(s, 0, "alpha/k0")
	}

	x.idempotency.down = false
	for i, key := range old {
		wantRepeat(t, x.runKeyed(key), first[i])
	}
	wantCode(t, x.runKeyed("order-3"), 0)
}

// A processor's clock cannot expire a record that has not reached the database.
func TestUnflushedRecordOutlivesTheWindow(t *testing.T) {
	x := newTable(t)
	first := x.runKeyed("order-1")
	x.now = x.now.Add(30 * 24 * time.Hour)
	x.takeOver("alpha")
	wantRepeat(t, x.runKeyed("order-1"), first)
}

func TestExpiredUUIDv7IsRejected(t *testing.T) {
	x := newTable(t)
	key := datedKey(x.now, 1)
	wantCode(t, x.runKeyed(key), 0)
	x.forget()
	retry := x.runKeyed(key)
	wantCode(t, retry, errcode.FailedPrecondition)
	x.wantPaths(retry, 0, "alpha/k0")
	if got := retry.response.GetError().GetDetails()[errdetail.Outcome]; got != errdetail.OutcomeUnknown {
		t.Errorf("outcome = %q, want %q", got, errdetail.OutcomeUnknown)
	}
	wantCode(t, x.runKeyed("ship-"+key), 0) // a key that merely contains an old UUIDv7 has no timestamp
}

// A partition keeps accepting new keys after their total size exceeds its memory limit, because it
// evicts the records that the database has stored.
func TestKeysDoNotRunOut(t *testing.T) {
	const limit, rounds, perRound = 128 << 10, 60, 100
	x := newTable(t)
	e, p := x.engines["alpha"].engine, x.part("alpha")
	e.env.cfg.IdempotencyBytes = limit
	submit := func(key string) *simTxn { return x.submitAs(request{key: key}, "alpha/k0 Look") }
	firstKey := datedKey(x.now, 0)
	first := submit(firstKey)
	for round := range rounds {
		x.now = x.now.Add(10 * time.Millisecond)
		var all []*simTxn
		for i := range perRound {
			all = append(all, submit(datedKey(x.now, round*perRound+i+1)))
		}
		x.rest()
		x.flushKeys()
		for _, s := range all {
			wantCode(t, s, 0)
		}
		if size := p.keys.completed.Bytes(); size > limit/2 || liveState(p) > 0 || t.Failed() {
			t.Fatalf("round %d: %d bytes and %d state records", round, size, liveState(p))
		}
	}
	if e.env.stats.KeyLookups != 0 {
		t.Errorf("%d new keys were looked up", e.env.stats.KeyLookups)
	}
	retry := submit(firstKey)
	x.rest()
	wantRepeat(t, retry, first)
	if got := e.env.stats.KeyLookups; got != 1 {
		t.Errorf("the retry made %d lookups, want 1", got)
	}
}

// A request that may only repeat leaves its key unused, and gets the record of a used one, wherever the records are.
func TestRepeatOnlyNeverRuns(t *testing.T) {
	for name, settle := range map[string]func(*table){
		"in memory":        func(*table) {},
		"after a takeover": func(x *table) { x.takeOver("alpha") },
		"in the database":  (*table).evictKeys,
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			read := func(r request) *simTxn {
				r.key, r.print = "read", "a"
				s := x.submitAs(r, "alpha/k0 Look")
				x.restAll()
				settle(x)
				return s
			}
			wantCode(t, read(request{repeatOnly: true}), errcode.Aborted)
			first := read(request{})
			if first.response.GetOriginalTxnId() != nil {
				t.Errorf("the transaction has not run: %v", first.response)
			}
			wantRepeat(t, read(request{repeatOnly: true}), first)
		})
	}
}

// The first attempt was delayed until another one had been answered without a write.
func TestClosedKeyStopsLateAttempt(t *testing.T) {
	for name, settle := range map[string]func(*table){
		"in memory":        func(*table) {},
		"after a takeover": func(x *table) { x.takeOver("alpha") },
		"in the database":  (*table).evictKeys,
	} {
		t.Run(name, func(t *testing.T) {
			x := newTable(t)
			send := func(r request) *simTxn {
				r.key, r.print = "key", cmp.Or(r.print, "a")
				s := x.submitAs(r, "alpha/k0 Append")
				x.rest()
				settle(x)
				return s
			}
			closing := send(request{repeatOnly: true, closes: true})
			late := send(request{})
			wantRepeat(t, late, closing)
			x.wantPaths(late, 0, "alpha/k0")
			for _, s := range []*simTxn{closing, send(request{repeatOnly: true, closes: true, print: "b"})} {
				if !isClosing(s) {
					t.Errorf("got %v, want a closed key", s.response)
				}
			}
			// An operator's redrive is a new decision.
			redrive := send(request{redrive: &rkcyv1.RedriveAttempt{Number: 1, SinceMs: x.now.UnixMilli()}})
			x.wantPaths(redrive, 1, "alpha/k0")
			wantRepeat(t, send(request{repeatOnly: true, closes: true}), redrive)
		})
	}
}
