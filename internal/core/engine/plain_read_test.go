package engine

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// submitReader submits a function as read-only.
func (x *table) submitReader(r request, run body) *simTxn {
	call := x.function(run).Step
	call.Access = rkcyv1.Access_ACCESS_READ
	return x.submitCall(r, call)
}

// create commits instances, which leaves them in the cache.
func (x *table) create(instances ...string) {
	for _, at := range instances {
		x.send(0, at+" Append")
		x.rest()
	}
}

func TestPlainReadsSkipTheHandlerAndTakeNoLock(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0", "alpha/k1")
	d := &steppedWatchdog{x: x}
	x.engines["alpha"].engine.watchWith(d)
	before := x.stats("alpha")
	s := x.submitReader(request{}, lines("alpha/k0 read", "alpha/k1 read"))
	x.rest()
	wantCode(t, s, 0)
	if n := d.gauge.Exited().Sequence; n != 3 { // the function begins, and resumes after each call
		t.Errorf("code has begun %d times, so a read has gone through the model", n)
	}
	if after := x.stats("alpha"); after.Visits-before.Visits != 2 || after.Cache.Hits-before.Cache.Hits != 2 {
		t.Errorf("got %d visits and %d hits, want 2 of each", after.Visits-before.Visits, after.Cache.Hits-before.Cache.Hits)
	}
}

func TestPlainReadSeesTheWritesOfItsTransaction(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0", "beta/k0")
	var seen []int
	s := x.submitCall(request{}, x.function(func(tx txn.Tx) (proto.Message, error) {
		seen = nil
		// The last read finds the write in the lock of the first visit.
		for _, line := range []string{"alpha/k0 read", "alpha/k0 Append", "alpha/k0 read", "beta/k0 read", "alpha/k0 read"} {
			l, err := txn.Call(tx, parseLine(tx.ID(), line)).Get()
			if err != nil {
				return nil, err
			}
			if line == "alpha/k0 read" {
				seen = append(seen, len(l.GetPaths()))
			}
		}
		return &list{}, nil
	}).Step)
	x.rest()
	wantCode(t, s, 0)
	if want := []int{1, 2, 2}; !slices.Equal(seen, want) {
		t.Errorf("the reads have seen %v writes, want %v", seen, want)
	}
}

func TestPlainReadsAreLockedWhenTheRunIsSuspended(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0", "alpha/k1", "beta/k0")
	s := x.submitReader(request{}, lines("alpha/k0 read", "alpha/k1 read", "alpha/k0 read", "beta/k0 read"))
	x.work("alpha")
	x.wantLock(s, "alpha/k0", "shared")
	x.wantLock(s, "alpha/k1", "shared")
	x.rest()
	wantCode(t, s, 0)
	x.wantFree()
}

// A lock's state record is named by its visit number. If two locks had the same one, the next owner would restore only one.
func TestLocksOfPlainAndOtherReadsSurviveATakeover(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0", "alpha/k1", "beta/k0")
	s := x.submitReader(request{}, func(tx txn.Tx) (proto.Message, error) {
		checked := parseLine(tx.ID(), "alpha/k1 read")
		checked.Precondition = &txn.Precondition{Exists: true} // so that it is not a plain read
		txn.Call(tx, parseLine(tx.ID(), "alpha/k0 read"))
		txn.Call(tx, checked)
		return txn.Call(tx, parseLine(tx.ID(), "beta/k0 read")).Get()
	})
	x.work("alpha")
	x.takeOver("alpha")
	x.wantLock(s, "alpha/k0", "shared")
	x.wantLock(s, "alpha/k1", "shared")
	x.rest()
	wantCode(t, s, 0)
	x.wantFree()
}

func TestPlainReadWaitsForAWriteIntent(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0", "alpha/k1", "beta/k0")
	writer := x.send(0, "alpha/k1 Append", "beta/k0 Append")
	x.work("alpha")
	x.wantLock(writer, "alpha/k1", "intent")
	var seen int
	s := x.submitReader(request{}, func(tx txn.Tx) (proto.Message, error) {
		txn.Call(tx, parseLine(tx.ID(), "alpha/k0 read"))
		l, err := txn.Call(tx, parseLine(tx.ID(), "alpha/k1 read")).Get()
		seen = len(l.GetPaths())
		return &list{}, err
	})
	x.work("alpha")
	x.rest()
	wantCode(t, s, 0)
	if seen != 2 {
		t.Errorf("the reader has seen %d writes, want 2", seen)
	}
}

func TestPlainReadsEndAtTheDeadline(t *testing.T) {
	x := newTable(t)
	x.create("alpha/k0")
	x.engines["alpha"].engine.watchWith(&steppedWatchdog{x: x})
	var reads int
	s := x.submitReader(request{timeout: time.Second}, func(tx txn.Tx) (proto.Message, error) {
		for range 2000 {
			if _, err := txn.Call(tx, parseLine(tx.ID(), "alpha/k0 read")).Get(); err != nil {
				return nil, err
			}
			reads++
			x.now = x.now.Add(10 * time.Millisecond)
		}
		return &list{}, nil
	})
	x.rest()
	wantCode(t, s, errcode.DeadlineExceeded)
	if reads > 100+readsPerClock {
		t.Errorf("%d reads have run", reads)
	}
}
