package meter

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// watchdog implements engine.Watchdog. It does the work that the watchdog of package processor does on the worker's
// goroutine, and must follow changes to that. Nobody reads what it records.
type watchdog struct {
	now func() time.Time

	running runningCode
	calls   uint64
	active  atomic.Uint64

	mu          sync.Mutex
	run         runningHandler
	runTimedOut atomic.Bool
}

// runningCode is a call of a handler, or a run of a function.
type runningCode struct {
	visit    *rkcyv1.Visit
	step     *rkcyv1.Step
	sequence uint64
}

func (d *watchdog) BeginRun(v *rkcyv1.Visit, s *rkcyv1.Step) uint64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.calls++
	d.run = runningHandler{id: txn.ID(v.GetTxn().GetId()), function: s.GetFunction(), sequence: d.calls}
	d.runTimedOut.Store(false)
	return d.calls
}

func (d *watchdog) EndRun(sequence uint64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.run.sequence == sequence {
		d.run.sequence = 0
	}
}

func (d *watchdog) TimedOut() bool { return d.runTimedOut.Load() }

func (d *watchdog) Now() time.Time { return d.now() }

func (d *watchdog) Begin(v *rkcyv1.Visit, s *rkcyv1.Step) uint64 {
	d.calls++
	d.running = runningCode{v, s, d.calls}
	d.active.Store(d.calls)
	return d.calls
}

func (d *watchdog) End(sequence uint64) {
	ended := d.active.CompareAndSwap(sequence, 0)
	if !ended {
		panic("meter: the engine has ended code that was not the last to begin")
	}
}

type runningHandler struct {
	id                     txn.ID
	concern, key, function string
	sequence               uint64
}
