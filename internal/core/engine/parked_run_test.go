package engine

import (
	"fmt"
	"math"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/statelog"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// coldInstances are instances that are not cached. A function that calls them one after another is parked at the fifth.
var coldInstances = []string{"alpha/k2", "alpha/k3", "alpha/k4", "alpha/k5", "alpha/k6", "alpha/k7", "alpha/k8", "alpha/k9"}

// coldTable is a table whose loads take a batch each.
type coldTable struct {
	*table
	// began counts the runs of the functions from coldCalls, and ended receives a value at the end of each.
	began int
	ended chan struct{}
}

func newColdTable(t *testing.T) *coldTable {
	x := &coldTable{table: newTable(t), ended: make(chan struct{}, 100)}
	for _, at := range coldInstances {
		x.database.rows[at] = &rkcyv1.Instance{Value: x.marshal(&list{Value: []byte(at[len("alpha/"):])}), Version: 1}
	}
	x.database.late = true
	return x
}

func (x *coldTable) engine() *Engine { return x.engines["alpha"].engine }

// coldCalls returns a function that calls a command on each of the coldInstances, and then runs rest unless that is nil.
func (x *coldTable) coldCalls(command string, rest body) body {
	return func(tx txn.Tx) (proto.Message, error) {
		x.began++
		defer func() { x.ended <- struct{}{} }()
		for _, at := range coldInstances {
			if _, err := callLine(tx, at+" "+command).Get(); err != nil {
				return nil, err
			}
		}
		if rest == nil {
			return &list{}, nil
		}
		return rest(tx)
	}
}

// workUntilParked runs alpha until its runs have been parked n times.
func (x *coldTable) workUntilParked(n uint64) {
	x.t.Helper()
	for range 100 {
		if x.stats("alpha").Parked >= n {
			return
		}
		x.work("alpha")
	}
	x.t.Fatalf("runs were parked %d times, want %d", x.stats("alpha").Parked, n)
}

// wantClean checks that no lock, waiter or function is left.
func (x *coldTable) wantClean() {
	x.t.Helper()
	x.wantFree()
	if p := x.part("alpha"); p.loads.bytes != 0 || len(x.ended) != x.began {
		x.t.Errorf("%d bytes of waiters are left, and %d of %d runs have ended", p.loads.bytes, len(x.ended), x.began)
	}
}

func TestParkedRunIsNeitherReplayedNorLogged(t *testing.T) {
	x := newColdTable(t)
	s := x.submitFunc(request{}, x.coldCalls("Append", nil))
	x.began, x.ended = 0, make(chan struct{}, 100) // the table has run it to find its partition
	for parked := uint64(1); parked <= 4; parked++ {
		x.workUntilParked(parked)
		isLock := func(key string) bool { return key[0] == statelog.KindLock }
		if p := x.part("alpha"); liveState(p) != 1 || slices.ContainsFunc(p.state.Keys(), isLock) {
			t.Fatalf("the state log has %q, want only a load waiter", p.state.Keys())
		}
	}
	x.rest()
	wantCode(t, s, 0)
	const runs = 1 + maxReloads + 1 // a direct run, the reloads, and the parked run
	if x.began != runs || x.stats("alpha").Replays != 0 {
		t.Errorf("%d runs and %d replays, want %d and 0", x.began, x.stats("alpha").Replays, runs)
	}
	x.wantPaths(s, 1, coldInstances...)
	x.wantClean()
}

func TestParkedRunHoldsOthersBack(t *testing.T) {
	for _, c := range []struct {
		own, other string
		waits      bool
	}{{"Look", "Look", false}, {"Look", "Append", true}, {"Append", "Look", true}, {"Append", "Append", true}} {
		t.Run(c.own+" "+c.other, func(t *testing.T) {
			x := newColdTable(t)
			s := x.submitFunc(request{}, x.coldCalls(c.own, nil))
			x.workUntilParked(1)
			other := x.send(time.Hour, coldInstances[0]+" "+c.other)
			x.workUntilParked(3)
			if waits := other.responses == 0; waits != c.waits {
				t.Errorf("the other transaction waits: %v", waits)
			}
			x.rest()
			wantCode(t, s, 0)
			wantCode(t, other, 0)
			x.wantClean()
		})
	}
}

// A write after an earlier read makes the reservation exclusive. If the run is dropped, a shared lock of an earlier visit
// is shared again.
func TestParkedRunUpgrades(t *testing.T) {
	x := newColdTable(t)
	x.engine().env.cfg.keepAfter = 0
	s := x.submitFunc(request{}, lines("alpha/k0 Look", "beta/k0 Look", "alpha/k2 Look", "alpha/k0 Append", "alpha/k3 Look"))
	for x.part("alpha").locks.Exclusive("k0") == nil {
		if s.responses > 0 {
			t.Fatal("the instance was never reserved for writing")
		}
		x.work("beta")
		x.work("alpha")
	}
	for w := range x.part("alpha").loads.waiters {
		x.engine().executor.rewind(w)
	}
	if x.part("alpha").locks.Exclusive("k0") != nil {
		t.Error("the instance is still reserved")
	}
	x.wantLock(s, "alpha/k0", "shared")
	x.rest()
	wantCode(t, s, 0)
	x.wantPaths(s, 1, "alpha/k0")
	x.wantClean()
}

// The next owner finds only the visit from before the run. It needs no parking to finish it, like release 0.1.0.
func TestParkedRunStartsOverAfterTakeover(t *testing.T) {
	for _, isSaga := range []bool{false, true} {
		for parked := range uint64(4) {
			t.Run(fmt.Sprint(isSaga, parked), func(t *testing.T) {
				x := newColdTable(t)
				run := x.coldCalls("Append", nil)
				if isSaga {
					run = tied(parseLine(x.nextID(), "alpha/k0 Append"), x.function(run).WithoutCompensation())
				}
				s := x.submitFunc(request{saga: isSaga}, run)
				x.workUntilParked(parked + 1)
				x.engine().Discard()
				for range x.began {
					<-x.ended // Discard ends the function in the background
				}
				x.began = 0
				x.takeOver("alpha")
				x.engine().env.cfg.keepAfter = math.MaxUint32
				x.rest()
				wantCode(t, s, 0)
				x.wantPaths(s, 1, coldInstances...)
				x.wantClean()
			})
		}
	}
}

func TestParkedRunEndsEarly(t *testing.T) {
	for name, c := range map[string]struct {
		disturb func(*coldTable, *simTxn)
		rest    body
		want    errcode.Code
	}{
		"deadline after the load": {
			disturb: func(x *coldTable, _ *simTxn) { x.now = x.now.Add(time.Hour) }, want: errcode.DeadlineExceeded,
		},
		"deadline during the load": {
			disturb: func(x *coldTable, _ *simTxn) {
				x.database.held, x.now = true, x.now.Add(time.Hour)
			},
			want: errcode.DeadlineExceeded,
		},
		"cancellation": {
			disturb: func(x *coldTable, s *simTxn) {
				x.database.held = true
				x.cancel(s)
			},
			want: errcode.Cancelled,
		},
		"failed load": {disturb: func(x *coldTable, _ *simTxn) { x.database.unreadable = "alpha" }, want: errcode.Unavailable},
		"panic":       {rest: func(txn.Tx) (proto.Message, error) { panic("on purpose") }, want: errcode.Internal},
		"error":       {rest: lines("alpha/k0 Refuse"), want: errcode.FailedPrecondition},
	} {
		t.Run(name, func(t *testing.T) {
			x := newColdTable(t)
			s := x.submitFunc(request{timeout: time.Minute}, x.coldCalls("Append", c.rest))
			x.workUntilParked(2)
			if c.disturb != nil {
				c.disturb(x, s)
			}
			x.rest()
			wantCode(t, s, c.want)
			x.wantPaths(s, 0, coldInstances...)
			x.forget()
			x.wantClean()
		})
	}
}

func TestParkedRunContinuesOnAnotherWorker(t *testing.T) {
	x := newColdTable(t)
	s := x.submitFunc(request{}, x.coldCalls("Append", lines("beta/k0 Append")))
	for x.stats("alpha").Hops == 0 {
		x.work("alpha")
	}
	x.takeOver("alpha") // the reservations must have become locks
	x.wantLock(s, coldInstances[0], "intent")
	x.rest()
	wantCode(t, s, 0)
	x.wantPaths(s, 1, append(slices.Clone(coldInstances), "beta/k0")...)
	x.wantClean()
}

// The run loses its reservations in a partition that its engine gives up, so it must not continue. Those who wait for its
// reservations go first.
func TestParkedRunIsDroppedWithAnyOfItsPartitions(t *testing.T) {
	for i, dropped := range simConcerns {
		t.Run(dropped, func(t *testing.T) {
			x := newColdTable(t)
			// One worker has both partitions, and the other is about to get one.
			kept, both, next := simConcerns[1-i], x.engines["alpha"], x.engines["beta"]
			both.owns, next.owns = append(both.owns, next.owns...), nil
			x.takeOver("beta")
			x.takeOver("alpha")
			e, cold := x.engine(), x.coldCalls("Append", nil)
			e.env.cfg.keepAfter = 0
			s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				if _, err := lines("alpha/k0 Append", "beta/k0 Append")(tx); err != nil {
					return nil, err
				}
				return cold(tx)
			})
			x.workUntilParked(4)
			waiters := []*simTxn{x.send(time.Hour, "alpha/k0 Append"), x.send(time.Hour, "beta/k0 Append")}
			x.workUntilParked(6)
			x.wantWaiting(waiters...)

			tp := logrecord.TopicPartition{Topic: processTopic(dropped)}
			x.cluster.flush(both)
			x.cluster.writeCheckpoints(both, e.FinalCheckpoints([]logrecord.TopicPartition{tp}))
			e.Drop(tp)
			if p := e.env.sorted[0]; p.locks.Holders() > 0 || x.began == 0 || len(x.ended) != x.began || !e.Pending() {
				t.Errorf("%d holders are left, %d of %d runs have ended, and work is pending: %v",
					p.locks.Holders(), len(x.ended), x.began, e.Pending())
			}
			both.owns, next.owns = []logrecord.TopicPartition{{Topic: processTopic(kept)}}, []logrecord.TopicPartition{tp}
			x.engines[kept], x.engines[dropped] = both, next
			x.takeOver(dropped)
			x.rest()
			x.wantPaths(s, 1, append(slices.Clone(coldInstances), "alpha/k0", "beta/k0")...)
			x.wantPaths(waiters[0], 1, "alpha/k0")
			x.wantPaths(waiters[1], 1, "beta/k0")
			x.wantClean()
		})
	}
}

// A backfill must not begin while a run that has not maintained its index can still commit.
func TestParkedRunHoldsBackTheIndexRevision(t *testing.T) {
	x := newColdTable(t)
	x.submitFunc(request{}, x.coldCalls("Append", nil))
	x.workUntilParked(1)
	x.engine().SetIndexes(&modelapi.Indexes{Revision: 7})
	settled := func() uint64 {
		x.part("alpha").settleRevision()
		return x.part("alpha").reports.settled
	}
	x.workUntilParked(3)
	during := settled()
	x.rest()
	if after := settled(); during != 0 || after != 7 {
		t.Errorf("the revision is %d during the run and %d after it, want 0 and 7", during, after)
	}
}

// The memory limit counts only results, and a read-only command can have a small one for a large instance.
func TestParkedRunKeepsNoDecodedInstances(t *testing.T) {
	x := newColdTable(t)
	x.submitFunc(request{}, x.coldCalls("Look", nil))
	x.workUntilParked(3)
	run := x.part("alpha").loads.matching(func(w *loadWaiter) bool { return w.run != nil })[0].run
	for _, e := range run.opened {
		if e.Decoded != nil {
			t.Errorf("instance %s is still decoded", e.key)
		}
	}
	x.rest()
	x.wantClean()
}

// A function that is dropped must have no effect, whatever it makes of the error that ends its wait.
func TestDroppedFunctionHasNoEffect(t *testing.T) {
	for name, react := range map[string]func(txn.Tx){
		"it succeeds":    func(txn.Tx) {},
		"it panics":      func(txn.Tx) { panic("on purpose") },
		"it makes calls": func(tx txn.Tx) { _, _ = callLine(tx, "alpha/k0 Append").Get() },
		"it never gives up": func(tx txn.Tx) {
			defer func() { _ = recover() }()
			for {
				_, _ = callLine(tx, "alpha/k0 Look").Get()
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newColdTable(t)
			x.cache("alpha/k0")
			cold, reacts := x.coldCalls("Append", nil), false
			s := x.submitFunc(request{}, func(tx txn.Tx) (proto.Message, error) {
				if _, err := cold(tx); err != nil && reacts {
					react(tx)
				}
				return &list{}, nil
			})
			x.workUntilParked(2)
			reacts = true
			for w := range x.part("alpha").loads.waiters {
				x.engine().executor.rewind(w)
			}
			x.rest()
			wantCode(t, s, 0)
			x.wantPaths(s, 1, coldInstances...)
			x.wantPaths(s, 0, "alpha/k0")
			x.wantClean()
		})
	}
}

func TestRunIsNotParked(t *testing.T) {
	for name, configure := range map[string]func(*Engine){
		"beyond the memory limit": func(e *Engine) { e.env.cfg.waitingBytes = functionBytes },
		"under StrictReplay":      func(e *Engine) { e.env.cfg.StrictReplay = true },
		"after a crash that it may have caused": func(e *Engine) {
			suspect := candidateID{txn: txn.ID{15: 1}, visit: 1000} // the table's first transaction, at another visit
			e.env.sorted[0].crashHistory.list = []poisonCandidate{{candidateID: suspect, attempts: 1, lastMs: never}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			x := newColdTable(t)
			configure(x.engine())
			s := x.submitFunc(request{}, x.coldCalls("Append", nil))
			x.rest()
			wantCode(t, s, 0)
			if stats := x.stats("alpha"); stats.Parked > 0 || stats.Replays == 0 {
				t.Errorf("%d parked runs and %d replays, want only replays", stats.Parked, stats.Replays)
			}
			x.wantClean()
		})
	}
}

// Wherever a function that is kept in memory times out, its goroutine and that of the worker must end.
func TestKeptFunctionCanBeAbandoned(t *testing.T) {
	for _, isSaga := range []bool{false, true} {
		for _, next := range []string{"call", "Get", "return"} {
			t.Run(fmt.Sprint(isSaga, " ", next), func(t *testing.T) {
				x := newColdTable(t)
				d := &steppedWatchdog{x: x.table}
				x.engine().watchWith(d)
				x.engine().env.cfg.keepAfter = 0
				x.submitFunc(request{saga: isSaga}, x.coldCalls("Append", func(tx txn.Tx) (proto.Message, error) {
					outstanding := callLine(tx, "alpha/k1 Append")
					d.abandon()
					if next == "return" {
						return &list{}, nil
					}
					defer outstanding.Get()
					if next == "call" {
						callLine(tx, "alpha/k0 Append")
					}
					return outstanding.Get()
				}))
				exited := make(chan bool)
				go func() {
					returned := false
					defer func() { exited <- !returned }()
					x.rest()
					returned = true
				}()
				if abandoned := <-exited; !abandoned || len(x.ended) != x.began {
					t.Errorf("the worker was abandoned: %v; %d of %d runs have ended", abandoned, len(x.ended), x.began)
				}
			})
		}
	}
}

// A saga's function is kept from step to step, unless tests force replays, and never while the saga waits.
func TestSagaFunctionIsKeptUntilItWaits(t *testing.T) {
	for strict, want := range map[bool]int{false: maxReloads + 2, true: 22} {
		x := newTable(t)
		x.cache("alpha/k0")
		x.engines["alpha"].engine.env.cfg.StrictReplay = strict
		began, ended := 0, 0
		s := x.submitFunc(request{saga: true}, func(tx txn.Tx) (proto.Message, error) {
			began++
			defer func() { ended++ }()
			if _, err := lines(slices.Repeat([]string{"alpha/k0 Append"}, 20)...)(tx); err != nil {
				return nil, err
			}
			return &list{}, tx.(txn.Saga).Sleep(time.Second)
		})
		began, ended = 0, 0 // the table has run it to find its partition
		x.rest()
		if s.responses > 0 || ended != began {
			t.Errorf("%d responses during the sleep, and %d of %d runs have ended", s.responses, ended, began)
		}
		x.restAll()
		wantCode(t, s, 0)
		x.wantPaths(s, 20, "alpha/k0")
		if began != want {
			t.Errorf("StrictReplay %v: %d runs, want %d", strict, began, want)
		}
	}
}
