package processor

import (
	"bytes"
	"context"
	"log/slog"
	"math"
	"runtime"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// lockedBuffer is written by the watchdog and read by the test.
type lockedBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

func TestWatchdogLogsSlowHandler(t *testing.T) {
	d, log := &watchdog{now: time.Now}, &lockedBuffer{}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { d.watch(ctx, slog.New(slog.NewTextHandler(log, nil)), 50*time.Millisecond, time.Hour, nil) })
	defer wg.Wait()
	defer cancel()
	until := func(what string, is func() bool) {
		t.Helper()
		for end := time.Now().Add(time.Minute); !is(); time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("timed out waiting until %s\n%s", what, log)
			}
		}
	}
	call := d.gauge.Begin(nil, &rkcyv1.Step{Concern: "c", Key: "slow", Command: "Sleep"})
	until("the handler is reported", d.blocked.Load)
	d.gauge.End(call)
	until("the report is cleared", func() bool { return !d.blocked.Load() })
	until("the return is logged", func() bool { return strings.Contains(log.String(), "has returned") })
	if !strings.Contains(log.String(), "is blocked") || !strings.Contains(log.String(), "key=slow command=Sleep") {
		t.Errorf("the log is %s", log)
	}
	d.gauge.Begin(nil, &rkcyv1.Step{Function: "bank.Pay"})
	until("the function is logged", func() bool { return strings.Contains(log.String(), "function=bank.Pay") })
}

// The calls of a function are all short, so only its run is slow.
func TestWatchdogReportsSlowRun(t *testing.T) {
	d := &watchdog{now: time.Now}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { d.watch(ctx, slog.New(slog.DiscardHandler), 20*time.Millisecond, 40*time.Millisecond, nil) })
	defer wg.Wait()
	defer cancel()
	run := d.BeginRun(nil, &rkcyv1.Step{Function: "bank.Payroll"})
	d.gauge.End(d.gauge.Begin(nil, &rkcyv1.Step{Concern: "c", Key: "k", Command: "Credit"}))
	testkit.Until(t, "the run has timed out", d.TimedOut)
	testkit.Until(t, "the engine asks for that", func() bool { return d.gauge.MayBeLate(math.MaxInt64) })
	if h, _, ok := d.blockedHandler(); !ok || h.name() != "function bank.Payroll" {
		t.Errorf("the status has %v, %v", h.name(), ok)
	}
	d.EndRun(run)
	d.BeginRun(nil, &rkcyv1.Step{Function: "bank.Pay"})
	if _, _, ok := d.blockedHandler(); ok || d.TimedOut() {
		t.Error("the next run inherits the time of its predecessor")
	}
}

func TestInspectionsDoNotDisturbCodeThatReturns(t *testing.T) {
	d := &watchdog{now: time.Now}
	var seen atomic.Int32
	var wg sync.WaitGroup
	wg.Go(func() {
		var code stopwatch
		for seen.Load() < 1000 {
			d.inspect(&code, time.Time{}, 0, time.Hour, nil)
			if h := code.seen; h.sequence != 0 {
				seen.Add(1)
				if h.key != strconv.FormatUint(h.sequence, 10) {
					t.Errorf("call %d is seen with the key of call %s", h.sequence, h.key)
				}
			}
			runtime.Gosched()
		}
	})
	wg.Go(func() {
		defer seen.Store(1000) // also if End ends the goroutine
		for n := 1; seen.Load() < 1000; n++ {
			call := d.gauge.Begin(nil, &rkcyv1.Step{Concern: "c", Key: strconv.Itoa(n), Command: "Credit"})
			runtime.Gosched()
			d.gauge.End(call)
		}
	})
	wg.Wait()
	if d.gauge.Abandoned() != 0 || !d.gauge.IsRunning(0) {
		t.Errorf("%d calls count as abandoned, or one as running", d.gauge.Abandoned())
	}
}

func TestOnlyANearDeadlineNeedsTheClock(t *testing.T) {
	now := time.Now()
	d := &watchdog{now: func() time.Time { return now }}
	if !d.gauge.MayBeLate(now.Add(time.Hour).UnixMilli()) {
		t.Error("a watchdog that has not ticked vouches for a deadline")
	}
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { d.watch(ctx, slog.New(slog.DiscardHandler), 100*time.Millisecond, time.Hour, nil) })
	defer wg.Wait()
	defer cancel()
	testkit.Until(t, "a far deadline is safe", func() bool { return !d.gauge.MayBeLate(now.Add(time.Second).UnixMilli()) })
	if !d.gauge.MayBeLate(now.Add(15 * time.Millisecond).UnixMilli()) {
		t.Error("a deadline just after the next tick counts as safe")
	}
}
