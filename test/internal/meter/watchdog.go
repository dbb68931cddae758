package meter

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/watch"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// watchdog implements engine.Watchdog. It does the work that the watchdog of package processor does on the worker's
// goroutine, and must follow changes to that. Nobody reads what it records.
type watchdog struct {
	now func() time.Time

	gauge watch.Gauge

	mu          sync.Mutex
	run         runningHandler
	runs        uint64
	runTimedOut atomic.Bool
}

// newWatchdog returns a watchdog that has just ticked.
func newWatchdog() *watchdog {
	d := &watchdog{now: time.Now}
	d.gauge.SetHorizon(d.now().Add(2 * time.Second).UnixMilli())
	return d
}

func (d *watchdog) BeginRun(v *rkcyv1.Visit, s *rkcyv1.Step) uint64 {
	d.mu.Lock()
	d.runs++
	d.run = runningHandler{id: txn.ID(v.GetTxn().GetId()), function: s.GetFunction(), sequence: d.runs}
	d.runTimedOut.Store(false)
	d.mu.Unlock()
	return d.runs
}

func (d *watchdog) EndRun(sequence uint64) {
	d.mu.Lock()
	if d.run.sequence == sequence {
		d.run.sequence = 0
	}
	d.mu.Unlock()
}

func (d *watchdog) TimedOut() bool { return d.runTimedOut.Load() }

func (d *watchdog) Gauge() *watch.Gauge { return &d.gauge }

func (d *watchdog) Now() time.Time { return d.now() }

type runningHandler struct {
	id       txn.ID
	function string
	sequence uint64
}
