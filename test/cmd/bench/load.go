package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
)

// operation performs one benchmarked request. caller identifies the calling goroutine, counting
// from 0, and rnd is that goroutine's own random number generator. Returning an error stops the
// load.
type operation func(ctx context.Context, caller int, rnd *rand.Rand) error

// measured holds the throughput and latency of a load.
type measured struct {
	Ops     int           `json:"ops"`
	Seconds float64       `json:"seconds"`
	Rate    float64       `json:"per_second"`
	P50     time.Duration `json:"p50_ns"`
	P99     time.Duration `json:"p99_ns"`
	Max     time.Duration `json:"max_ns"`

	all int // number of operations, including those that ended before or after the measurement
	// took holds the response times of an open-loop load, in the order of its calls.
	took []time.Duration
}

// timed records when an operation ended, and how long it took.
type timed struct{ at, took time.Duration }

// errNothingDone reports that no operation completed during the measurement.
var errNothingDone = errors.New("no operation completed during the measurement")

// load starts inFlight goroutines that each call op repeatedly, one call at a time. It ignores the
// calls during the warm-up period, and then measures for the duration d. The optional callback
// "between" is called at the start and at the end of the measurement, while the goroutines keep
// running. The first error stops the load and is returned.
func load(
	ctx context.Context, inFlight int, seed uint64, warm, d time.Duration, between func(last bool) error, op operation,
) (measured, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var wg sync.WaitGroup
	samples := make([][]timed, inFlight)
	began := time.Now()
	end := make(chan struct{})
	for caller := range inFlight {
		wg.Go(func() {
			rnd := rand.New(rand.NewPCG(seed, uint64(caller))) //nolint:gosec // a fixed seed makes the run reproducible
			for {
				select {
				case <-end:
					return
				case <-ctx.Done():
					return
				default:
				}
				t := time.Now()
				if err := op(ctx, caller, rnd); err != nil {
					cancel(err)
					return
				}
				now := time.Now()
				samples[caller] = append(samples[caller], timed{now.Sub(began), now.Sub(t)})
			}
		})
	}
	var err error
	from, to := time.Duration(0), time.Duration(0)
	sleep(ctx, warm)
	if between != nil {
		err = between(false)
	}
	from = time.Since(began)
	if err == nil {
		sleep(ctx, d)
		to = time.Since(began)
		if between != nil {
			err = between(true)
		}
	}
	close(end)
	wg.Wait()
	if cause := context.Cause(ctx); cause != nil {
		err = errors.Join(err, cause)
	}
	if err != nil {
		return measured{}, err
	}
	var took []time.Duration
	total := 0
	for _, s := range samples {
		total += len(s)
		for _, one := range s {
			if one.at >= from && one.at < to {
				took = append(took, one.took)
			}
		}
	}
	m, err := summary(took, to-from)
	m.all = total
	return m, err
}

func summary(took []time.Duration, d time.Duration) (measured, error) {
	if len(took) == 0 {
		return measured{}, errNothingDone
	}
	slices.Sort(took)
	m := measured{Ops: len(took), Seconds: d.Seconds(), P50: took[len(took)/2], P99: took[len(took)*99/100], Max: took[len(took)-1]}
	m.all = m.Ops
	m.Rate = float64(m.Ops) / m.Seconds
	return m, nil
}

func sleep(ctx context.Context, d time.Duration) {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
	case <-ctx.Done():
	}
}

// all calls op once for each i from 0 to n-1, with up to inFlight concurrent calls. It stops at the
// first error.
func all(ctx context.Context, n, inFlight int, op func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	next := make(chan int)
	var wg sync.WaitGroup
	for range min(n, inFlight) {
		wg.Go(func() {
			for i := range next {
				if err := op(ctx, i); err != nil {
					cancel(err)
				}
			}
		})
	}
	for i := 0; i < n && ctx.Err() == nil; i++ {
		select {
		case next <- i:
		case <-ctx.Done():
		}
	}
	close(next)
	wg.Wait()
	return context.Cause(ctx)
}

// pair returns two distinct random numbers below n.
func pair(rnd *rand.Rand, n int) (int, int) {
	a, b := rnd.IntN(n), rnd.IntN(n-1)
	if b >= a {
		b++
	}
	return a, b
}

// maxOutstanding limits the unanswered requests of an open-loop load.
const maxOutstanding = 2048

// openLoad calls op at a fixed rate per second for the duration d, while fewer than outstanding calls are unanswered. A response
// time counts from when the call was due, so it includes any delay in starting the call.
func openLoad(ctx context.Context, rate, outstanding int, seed uint64, d time.Duration, op operation) (measured, error) {
	timer, err := newPreciseTimer() // a late start would count as part of the response time
	if err != nil {
		return measured{}, err
	}
	defer timer.close()
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(outstanding)
	interval, began := time.Second/time.Duration(rate), time.Now()
	took := make([]time.Duration, d/interval)
	for i := 0; i < len(took) && ctx.Err() == nil; i++ {
		due := began.Add(time.Duration(i) * interval)
		if err := timer.sleepUntil(due); err != nil {
			return measured{}, errors.Join(err, calls.Wait())
		}
		calls.Go(func() error {
			err := op(ctx, i, rand.New(rand.NewPCG(seed, uint64(i)))) //nolint:gosec // a fixed seed makes the run reproducible
			took[i] = time.Since(due)
			return err
		})
	}
	if err := calls.Wait(); err != nil {
		return measured{}, err
	}
	m, err := summary(slices.Clone(took), time.Since(began))
	m.took = took
	return m, err
}
