package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// On the real clock, a busy machine can let the warm-up pass before any caller has run.
func TestLoadExcludesWarmUp(t *testing.T) { synctest.Test(t, loadExcludesWarmUp) }

func loadExcludesWarmUp(t *testing.T) {
	var done, first, last atomic.Int64
	m, err := load(t.Context(), 3, 1, 5*time.Millisecond, 20*time.Millisecond, func(end bool) error {
		choose(end, &last, &first).Store(done.Load())
		return nil
	}, func(context.Context, int, *rand.Rand) error {
		time.Sleep(time.Millisecond)
		done.Add(1)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	if m.Ops == 0 || int64(m.Ops) >= done.Load() || m.Seconds <= 0 || m.P50 > m.P99 || m.P99 > m.Max {
		t.Errorf("%+v of %d operations, %d of them in the warm-up", m, done.Load(), first.Load())
	}
	if first.Load() == 0 || last.Load() <= first.Load() {
		t.Errorf("between saw %d and then %d operations", first.Load(), last.Load())
	}
}

func TestLoadStopsAtFirstError(t *testing.T) {
	broken := errors.New("broken")
	var calls atomic.Int64
	_, err := load(t.Context(), 4, 1, time.Hour, time.Hour, nil, func(ctx context.Context, caller int, _ *rand.Rand) error {
		if caller == 2 && calls.Add(1) == 3 {
			return broken
		}
		return ctx.Err()
	})
	if !errors.Is(err, broken) {
		t.Errorf("%v, want %v", err, broken)
	}
}

func TestLoadFailsIfNoOperationCompletes(t *testing.T) {
	over := make(chan struct{})
	_, err := load(t.Context(), 1, 1, 0, time.Millisecond, func(last bool) error {
		if last {
			close(over)
		}
		return nil
	}, func(context.Context, int, *rand.Rand) error {
		<-over // block until the measurement has ended
		return nil
	})
	if !errors.Is(err, errNothingDone) {
		t.Errorf("%v, want %v", err, errNothingDone)
	}
}

func TestLoadIsRepeatable(t *testing.T) {
	draw := func() (out [8][2]int) {
		rnd := rand.New(rand.NewPCG(7, 3))
		for i := range out {
			out[i][0], out[i][1] = pair(rnd, 5)
			if out[i][0] == out[i][1] {
				t.Fatal("a character trades with itself")
			}
		}
		return out
	}
	if one, two := draw(), draw(); one != two {
		t.Errorf("%v and %v", one, two)
	}
}

func TestAllReportsAnError(t *testing.T) {
	broken := errors.New("broken")
	err := all(t.Context(), 1000, 4, func(_ context.Context, i int) error {
		if i == 17 {
			return broken
		}
		return nil
	})
	if !errors.Is(err, broken) {
		t.Errorf("%v, want %v", err, broken)
	}
	var n atomic.Int64
	if err := all(t.Context(), 100, 4, func(context.Context, int) error { n.Add(1); return nil }); err != nil || n.Load() != 100 {
		t.Errorf("%d of 100 calls, %v", n.Load(), err)
	}
}

func TestOptionsReportEveryError(t *testing.T) {
	_, err := parseOptions([]string{"-workloads", "sale,nope", "-broker", "rabbit", "-bursts", "warm,x", "-out", t.TempDir()})
	for _, want := range []string{`"nope"`, `"rabbit"`, `"x"`} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v does not name %s", err, want)
		}
	}
	o, err := parseOptions([]string{"-quick", "-out", t.TempDir()})
	if err != nil || o.Duration != 2*time.Second || len(o.Workloads) != len(knownWorkloads()) || o.Rounds != 1 {
		t.Errorf("%+v, %v", o, err)
	}
}

// A stall delays the calls that were due during it, although each of them is fast.
func TestOpenLoadCountsTimeFromWhenCallsAreDue(t *testing.T) {
	release := make(chan struct{})
	open := sync.OnceFunc(func() { time.AfterFunc(300*time.Millisecond, func() { close(release) }) })
	m, err := openLoad(t.Context(), 100*maxOutstanding, maxOutstanding, 1, 30*time.Millisecond,
		func(context.Context, int, *rand.Rand) error {
			open()
			<-release
			return nil
		})
	if err != nil || m.Ops < 2*maxOutstanding || m.P50 < 100*time.Millisecond {
		t.Errorf("got %+v, %v; want a median near 300 ms", m, err)
	}
}

func TestInterruptionComparesRatesAroundGap(t *testing.T) {
	const step, at, gap = 10 * time.Millisecond, 2 * time.Second, 2500 * time.Millisecond
	var samples []timed
	for end := step; end <= at; end += step {
		samples = append(samples, timed{at: end, took: step})
	}
	samples[0].took = time.Hour // precedes the interruption
	samples = append(samples, timed{at: at + gap, took: gap})
	for end := 4 * step; end <= 3*time.Second; end += 4 * step {
		samples = append(samples, timed{at: at + gap + end, took: step})
	}
	// The slowest request was sent before the process had exited, so it does not count as the first write.
	want := interruption{firstWrite: gap + 4*step, longest: gap, share: 0.25}
	if got := evaluateInterruption(samples, at, at+step); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}
