package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

const (
	// holdWindows is the number of windows into which the hold workload is divided.
	holdWindows = 10
	// holdPoll is the resolution of the database's lag in the hold workload.
	holdPoll = 100 * time.Millisecond
	// overloadOutstanding limits the unanswered requests of the overload workload. It exceeds what an edge accepts.
	overloadOutstanding = 50_000
)

// hold trades at full load without a pause, and follows the rate, the node's memory and the database's lag.
func (r *runner) hold(ctx context.Context) (err error) {
	d, err := r.deployOne(ctx, wlHold, characters(r.o.Characters))
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	var rates, memory, lags []float64
	stop := make(chan struct{})
	both, running := errgroup.WithContext(ctx)
	both.Go(func() error {
		_, err := loadUntil(running, scaleInFlight, stop, d.operation(trade(pair, r.o.Characters)))
		return err
	})
	both.Go(func() error {
		defer close(stop)
		type sample struct {
			at           time.Time
			acknowledged int64
		}
		// unstored starts with the last sample whose trades are all in the database.
		unstored := []sample{{time.Now(), 0}}
		for range holdWindows {
			first, lag := unstored[len(unstored)-1], time.Duration(0)
			now := first
			for now.at.Sub(first.at) < r.o.Hold/holdWindows {
				sleep(running, holdPoll)
				now = sample{time.Now(), d.acknowledged.Load()}
				var stored, total int64
				if err := d.db.QueryRow(running, d.data.audit).Scan(&stored, &total); err != nil {
					return err
				}
				for unstored = append(unstored, now); len(unstored) > 1 && unstored[1].acknowledged <= stored; {
					unstored = unstored[1:]
				}
				lag = max(lag, now.at.Sub(unstored[0].at))
			}
			u, err := d.usage()
			if err != nil {
				return err
			}
			rate := float64(now.acknowledged-first.acknowledged) / now.at.Sub(first.at).Seconds()
			rates, memory, lags = append(rates, rate), append(memory, float64(u.RSSBytes>>20)), append(lags, lag.Seconds())
			_, _ = fmt.Fprintf(os.Stderr, "%-10s hold: %.0f trades/s, RSS %d MiB, lag at most %.1f s\n",
				r.at.kind, rate, u.RSSBytes>>20, lag.Seconds())
		}
		return nil
	})
	if err := both.Wait(); err != nil {
		return err
	}
	const last, middle = holdWindows - 1, holdWindows/2 - 1
	name := fmt.Sprintf("trade for %v: ", r.o.Hold)
	r.record(ratio{Name: name + "rate at the end / highest", Target: 0.8, Note: fmt.Sprintf("%.0f", rates)}, rates[last]/slices.Max(rates))
	r.record(ratio{Name: name + "RSS at the end / halfway", Target: 1.1, Less: true, Note: fmt.Sprintf("%.0f MiB", memory)},
		memory[last]/memory[middle])
	r.record(ratio{
		Name: name + "longest lag of the database in s", Target: 2, Less: true, Absolute: true, Note: fmt.Sprintf("%.1f", lags),
	}, slices.Max(lags))
	return d.audit(ctx)
}

// overload offers twice the rate that scaleInFlight callers reach, through a client that does not retry.
func (r *runner) overload(ctx context.Context) (err error) {
	d, err := r.deployOne(ctx, wlOverload, characters(r.o.Characters))
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	client, err := edgeclient.New(edgeclient.Config{Addrs: []string{d.servers[0].addr}, Attempts: 1})
	if err != nil {
		return err
	}
	defer client.Close()
	c := trade(pair, r.o.Characters)
	if err := r.warmBroker(ctx, d, c); err != nil {
		return err
	}
	op := d.operation(c.through(client))
	var offered, committed, waits []float64
	for range r.o.Rounds {
		peak, err := d.cell(ctx, "trade, before an overload", scaleInFlight, c)
		if err != nil {
			return err
		}
		var mu sync.Mutex
		var rejected []time.Duration
		before := d.acknowledged.Load()
		m, err := d.openLoad(ctx, wlOverload, int(2*peak.Rate), overloadOutstanding,
			func(ctx context.Context, caller int, rnd *rand.Rand) error {
				began := time.Now()
				err := op(ctx, caller, rnd)
				if status.Code(err) != codes.ResourceExhausted {
					return err
				}
				took := time.Since(began)
				mu.Lock()
				defer mu.Unlock()
				rejected = append(rejected, took)
				return nil
			})
		if err != nil {
			return err
		}
		rejections, err := summary(rejected, r.o.Duration)
		if errors.Is(err, errNothingDone) {
			rejections.P50 = m.P50 // the excess has queued instead
		}
		offered, waits = append(offered, m.Rate/peak.Rate), append(waits, ms(rejections.P50))
		committed = append(committed, float64(d.acknowledged.Load()-before)/m.Seconds/peak.Rate)
	}
	r.record(ratio{Name: "overload: answered requests per second / peak rate"}, offered...)
	r.record(ratio{Name: "overload: committed trades per second / peak rate", Target: 0.8}, committed...)
	r.record(ratio{Name: "overload: p50 of a rejection in ms", Target: 100, Less: true, Absolute: true}, waits...)
	return nil
}

// through returns a call that uses conn instead of its deployment's client.
func (c call) through(conn grpc.ClientConnInterface) call {
	return func(ctx context.Context, _ grpc.ClientConnInterface, rnd *rand.Rand) error { return c(ctx, conn, rnd) }
}
