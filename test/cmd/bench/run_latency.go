package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// firstRate is the lowest offered rate, in requests per second. Each further rate is twice the previous one.
	firstRate = 500
	// saturated is the median response time at which a system counts as unable to keep up.
	saturated = 200 * time.Millisecond
	// maxOutstanding limits the unanswered requests of an open-loop load.
	maxOutstanding = 2048
)

// latencyCell holds the response times at one offered rate.
type latencyCell struct {
	System  string `json:"system"`
	Offered int    `json:"offered_per_second"`
	measured
}

// String implements fmt.Stringer.
func (c latencyCell) String() string {
	return fmt.Sprintf("%s, %d trades/s offered: p50 %.1f ms, p99 %.1f ms", c.System, c.Offered, ms(c.P50), ms(c.P99))
}

// latency measures the response times of trades at rising rates, until each system is saturated.
func (r deployer) latency(ctx context.Context) error {
	c := trade(pair, r.o.Characters)
	return r.withService(ctx, wlLatency, characters(r.o.Characters), func(ours, theirs *deployment) error {
		if err := r.warmBroker(ctx, ours, c); err != nil {
			return err
		}
		running := []*deployment{ours, theirs}
		for _, d := range running {
			if err := d.warm(ctx, r.o.Warm, c); err != nil {
				return err
			}
		}
		for rate := firstRate; len(running) > 0; rate *= 2 {
			for _, d := range slices.Clone(running) {
				m, err := d.openCell(ctx, rate, c)
				if err != nil {
					return err
				}
				if m.P50 > saturated {
					running = slices.DeleteFunc(running, func(o *deployment) bool { return o == d })
				}
			}
		}
		return nil
	})
}

// openCell measures the response times of a call at a fixed rate, and adds them to the result.
func (d *deployment) openCell(ctx context.Context, rate int, c call) (measured, error) {
	m, err := d.openLoad(ctx, fmt.Sprintf("%d per second", rate), rate, maxOutstanding, d.operation(c))
	if err == nil {
		cell := latencyCell{d.system, rate, m}
		d.result.Latencies = append(d.result.Latencies, cell)
		_, _ = fmt.Fprintf(os.Stderr, "%-10s %s\n", d.at.kind, cell)
	}
	return m, err
}

// openLoad runs an open-loop load for the duration of a measurement, and audits the database.
func (d *deployment) openLoad(ctx context.Context, name string, rate, outstanding int, op operation) (measured, error) {
	if err := d.profile(d.servers[0].child, d.profileName(name), false); err != nil {
		return measured{}, err
	}
	m, err := openLoad(ctx, rate, outstanding, d.o.Seed, d.o.Duration, op)
	if err := errors.Join(err, d.profile(d.servers[0].child, d.profileName(name), true)); err != nil {
		return m, fmt.Errorf("%s at %d/s: %w", d.system, rate, err)
	}
	return m, d.audit(ctx)
}

// openLoad calls op at a fixed rate per second for the duration d, while fewer than outstanding calls are unanswered. A response
// time counts from when the call was due, so it includes any delay in starting the call.
func openLoad(ctx context.Context, rate, outstanding int, seed uint64, d time.Duration, op operation) (measured, error) {
	calls, ctx := errgroup.WithContext(ctx)
	calls.SetLimit(outstanding)
	interval, began := time.Second/time.Duration(rate), time.Now()
	took := make([]time.Duration, d/interval)
	for i := 0; i < len(took) && ctx.Err() == nil; i++ {
		due := began.Add(time.Duration(i) * interval)
		time.Sleep(time.Until(due))
		calls.Go(func() error {
			err := op(ctx, i, rand.New(rand.NewPCG(seed, uint64(i)))) //nolint:gosec // a fixed seed makes the run reproducible
			took[i] = time.Since(due)
			return err
		})
	}
	if err := calls.Wait(); err != nil {
		return measured{}, err
	}
	return summary(took, time.Since(began))
}
