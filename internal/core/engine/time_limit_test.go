package engine

import (
	"fmt"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/watch"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// steppedWatchdog times runs on the clock of a table.
type steppedWatchdog struct {
	x     *table
	began time.Time
	gauge watch.Gauge
}

const steppedTimeout = 30 * time.Second

func (d *steppedWatchdog) BeginRun(*rkcyv1.Visit, *rkcyv1.Step) uint64 {
	d.began = d.x.now
	return 1
}

func (d *steppedWatchdog) TimedOut() bool      { return d.x.now.Sub(d.began) >= steppedTimeout }
func (d *steppedWatchdog) Now() time.Time      { return d.x.now }
func (*steppedWatchdog) EndRun(uint64)         {}
func (d *steppedWatchdog) Gauge() *watch.Gauge { return &d.gauge }

// abandon abandons the code that is running.
func (d *steppedWatchdog) abandon() { d.gauge.Inspect(func(watch.Code) bool { return true }) }

// running describes the code that is running: its number, and the name of its function or command.
func (d *steppedWatchdog) running() (code string) {
	d.gauge.Inspect(func(c watch.Code) bool {
		code = fmt.Sprint(c.Sequence, " ", c.Step.GetFunction(), c.Step.GetCommand())
		return false
	})
	return code
}

// watchWith replaces the Watchdog of an engine.
func (e *Engine) watchWith(d Watchdog) {
	e.env.cfg.Watchdog, e.executor.runner.gauge = d, d.Gauge()
}

// newTimedTable returns a table in which each call of alpha's command Do takes 100 ms, and the number of those calls.
func newTimedTable(t *testing.T) (x *table, calls *int) {
	x, calls = newTable(t), new(int)
	x.withCommand(false, func(ctx concern.Context, l *list) (proto.Message, error) {
		*calls++
		x.now, l.Paths = x.now.Add(100*time.Millisecond), []string{ctx.TxnID().String()}
		return l, nil
	})
	x.engines["alpha"].engine.watchWith(&steppedWatchdog{x: x})
	return x, calls
}

// slowCalls returns a function that makes n calls of Do, and ignores their errors.
func slowCalls(n int) body {
	return func(tx txn.Tx) (proto.Message, error) {
		for range n {
			txn.Call(tx, parseLine(tx.ID(), "alpha/k0 Do").WithoutCompensation())
		}
		return &list{}, nil
	}
}

func TestRunEndsAtItsDeadline(t *testing.T) {
	x, calls := newTimedTable(t)
	s := x.submitFunc(request{timeout: 2 * time.Second}, slowCalls(2000))
	x.rest()
	wantFailure(t, s, errcode.DeadlineExceeded, `alpha "k0" Do`)
	if *calls > 21 {
		t.Errorf("%d calls have run", *calls)
	}
	x.wantPaths(s, 0, "alpha/k0")
	x.wantDispositions("alpha")
	x.wantFree()
}

func TestAcceptedRunThatMissesItsDeadlineIsRetried(t *testing.T) {
	x, calls := newTimedTable(t)
	s := x.submitFunc(request{timeout: 2 * time.Second, accepted: true}, slowCalls(50))
	x.rest()
	x.advance(time.Minute)
	wantCode(t, s, 0)
	if *calls <= 50 {
		t.Errorf("%d calls have run, so the first attempt was not stopped", *calls)
	}
}

func TestRunEndsAtTheTimeLimit(t *testing.T) {
	x, calls := newTimedTable(t)
	s := x.submitFunc(request{}, slowCalls(2000))
	x.rest()
	wantFunctionError(t, s, errcode.Internal, "handler timeout")
	if *calls != 300 {
		t.Errorf("%d calls have run", *calls)
	}
	x.wantPaths(s, 0, "alpha/k0")
	x.wantDispositions("alpha", rkcyv1.Disposition_DISPOSITION_RETURNED)
	x.wantFree()
}

func TestLongSagaLetsOtherWorkRun(t *testing.T) {
	x, calls := newTimedTable(t)
	s := x.submitFunc(request{saga: true}, slowCalls(50))
	x.work("alpha")
	if *calls > 11 {
		t.Errorf("%d steps have run in one batch", *calls)
	}
	x.rest()
	wantCode(t, s, 0)
	if *calls != 50 {
		t.Errorf("%d steps have run", *calls)
	}
}
