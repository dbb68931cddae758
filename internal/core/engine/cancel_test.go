package engine

import (
	"fmt"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A cancel reaches a transaction at any stage. The transaction ends exactly once: cancelled without
// effect, or committed if its commit point precedes the cancel in the log.
func TestCancel(t *testing.T) {
	two := []string{"alpha/k0 Append", "beta/k0 Append <0"}
	for name, c := range map[string]struct {
		// prepare advances a transaction to the stage under test and cancels it.
		prepare func(x *table) *simTxn
		want    errcode.Code
	}{
		"before it arrives": {func(x *table) *simTxn {
			s := x.send(time.Hour, two...)
			records := x.hide("alpha")
			x.cancel(s)
			x.show(records)
			return s
		}, errcode.Cancelled},
		"waiting for a lock": {func(x *table) *simTxn {
			x.send(time.Hour, "alpha/k0 Append", "beta/k1 Append <0")
			x.work("alpha")
			hidden := x.hide("beta")
			s := x.send(time.Hour, two...)
			x.work("alpha")
			x.show(hidden)
			x.cancel(s)
			return s
		}, errcode.Cancelled},
		"with a lock, in transit": {func(x *table) *simTxn {
			s := x.send(time.Hour, two...)
			x.work("alpha")
			next := x.hide("beta")
			x.cancel(s)
			x.show(next)
			return s
		}, errcode.Cancelled},
		"with a lock, waiting for another": {func(x *table) *simTxn {
			s := x.send(time.Hour, two...) // the older one
			x.work("alpha")
			next := x.hide("beta")
			x.send(time.Hour, "beta/k0 Append", "alpha/k1 Append <0")
			x.work("beta")
			x.show(next)
			hidden := x.hide("alpha")
			x.work("beta") // the older transaction waits for the lock
			x.cancel(s)
			x.show(hidden)
			return s
		}, errcode.Cancelled},
		"restart placeholder": {func(x *table) *simTxn {
			x.send(time.Hour, "beta/k0 Append", "alpha/k1 Append <0")
			x.work("beta")
			hidden := x.hide("alpha")
			s := x.send(time.Hour, two...) // the younger one
			x.work("alpha")
			x.work("beta")
			if x.engines["beta"].engine.env.stats.Restarts != 1 {
				x.t.Fatal("the younger transaction did not restart")
			}
			x.cancel(s)
			x.show(hidden)
			return s
		}, errcode.Cancelled},
		"its last visit came first": {func(x *table) *simTxn {
			s := x.send(time.Hour, two...)
			x.work("alpha")
			x.cancel(s)
			return s
		}, 0},
		"committed, marker in transit": {func(x *table) *simTxn {
			s := x.send(time.Hour, two...)
			x.work("alpha")
			x.work("beta")
			markers := x.hide("alpha")
			x.cancel(s)
			x.show(markers)
			return s
		}, 0},
		"already rejected": {func(x *table) *simTxn {
			s := x.send(time.Hour, "alpha/k0 Refuse")
			x.work("alpha")
			x.cancel(s)
			return s
		}, errcode.FailedPrecondition},
		"before its key check": {func(x *table) *simTxn {
			s := x.submitAs(keyed, two...)
			records := x.hide("alpha")
			x.cancel(s)
			x.show(records)
			return s
		}, errcode.Cancelled},
		"saga between visits": {func(x *table) *simTxn {
			s := x.submitAs(request{saga: true}, two...)
			x.work("alpha")
			next := x.hide("beta")
			x.cancel(s)
			x.show(next)
			return s
		}, errcode.Cancelled},
		"saga being undone": {func(x *table) *simTxn {
			s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
			x.work("alpha")
			x.work("beta")
			undo := x.hide("alpha")
			x.cancel(s)
			x.show(undo)
			return s
		}, errcode.FailedPrecondition},
		"saga retrying a compensation": {func(x *table) *simTxn {
			once := true
			x.rejectUndo = func(txn.ID) error {
				if once {
					once = false
					return txn.Errorf(errcode.FailedPrecondition, "not now")
				}
				return nil
			}
			s := x.submitAs(request{saga: true}, "alpha/k0 Append", "beta/k0 Refuse <0")
			x.rest()
			x.cancel(s)
			return s
		}, errcode.FailedPrecondition},
	} {
		for _, takeOver := range []string{"", "alpha", "beta"} {
			for _, twice := range []bool{false, true} {
				t.Run(fmt.Sprint(name, takeOver, twice), func(t *testing.T) {
					x := newTable(t)
					s := c.prepare(x)
					if twice {
						x.cancel(s)
					}
					if takeOver != "" {
						x.takeOver(takeOver)
						x.batchOf(takeOver, 1)
						x.takeOver(takeOver)
					}
					x.restAll()
					if twice {
						x.cancel(s)
					}
					x.restAll()
					wantCode(t, s, c.want)
					effect := 0
					if c.want == 0 {
						effect = 1
					}
					x.wantPaths(s, effect, "alpha/k0", "beta/k0")
					for _, other := range x.edge.txns {
						if other != s {
							wantCode(t, other, 0)
						}
					}
					x.forget()
					x.wantFree()
					wantCode(t, s, c.want)
				})
			}
		}
	}
}

// A cancel that arrives after its expiry is not stored.
func TestExpiredCancelIsNotStored(t *testing.T) {
	x := newTable(t)
	x.sendToBoth(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
		Cancel: &rkcyv1.Cancel{TxnId: make([]byte, 16), ExpiresMs: x.now.UnixMilli() - 1},
	}})
	x.rest()
	x.wantFree()
}

// A partition keeps only the latest maxCancels cancels, including after a takeover.
func TestCancelsAreBounded(t *testing.T) {
	x := newTable(t)
	s := x.send(time.Hour, "alpha/k0 Append")
	hidden := x.hide("alpha")
	x.cancel(s)
	for n := range maxCancels {
		id := txn.ID{0: 1, 14: byte(n >> 8), 15: byte(n)}
		x.brokers.append([]logrecord.Record{{
			Topic: processTopic("alpha"), Value: x.marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Cancel{
				Cancel: &rkcyv1.Cancel{TxnId: id[:], ExpiresMs: x.now.Add(2 * time.Hour).UnixMilli()},
			}}),
		}})
	}
	for range 2 { // they fill more than one batch
		x.work("alpha")
	}
	x.takeOver("alpha")
	if c := x.part("alpha").cancels; len(c.expiresMs) != maxCancels || len(c.order) != maxCancels {
		t.Errorf("%d cancels, %d in order", len(c.expiresMs), len(c.order))
	}
	x.show(hidden) // this transaction's cancel was the oldest, so it was dropped
	x.restAll()
	wantCode(t, s, 0)
	x.forget()
	x.wantFree()
}
