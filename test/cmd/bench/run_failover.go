package main

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
)

// failover measures how long callers wait when the active processor is stopped, when it is killed, and when its successor
// is killed too, which starts the search for a handler that crashes. It uses three brokers and default settings. Both
// processes have all roles, and all accounts in memory.
func (r *runner) failover(ctx context.Context) (err error) {
	if r.at.kind == brokerKafka {
		r = new(*r) // the other workloads keep their broker
		cluster := apachekafka.Config{Brokers: 3, Properties: apachekafka.DefaultTiming()}
		r.at, err = startKafka(ctx, cluster, filepath.Join(r.dir, wlFailover), r.logger)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, r.at.stop()) }()
		if err := r.warmBrokerWithTrades(ctx); err != nil {
			return err
		}
	}
	var stops, firstKills, secondKills []interruption
	for round := range r.o.Rounds {
		got, err := r.interruptAll(ctx, fmt.Sprint(wlFailover, "-", round), (*child).stop, (*child).kill, (*child).kill)
		if err != nil {
			return err
		}
		stops, firstKills, secondKills = append(stops, got[0]), append(firstKills, got[1]), append(secondKills, got[2])
	}
	record := func(name string, of []interruption, value func(interruption) float64) {
		var values []float64
		for _, i := range of {
			values = append(values, value(i))
		}
		r.record(name, values...)
	}
	firstWrite := func(i interruption) float64 { return i.firstWrite.Seconds() }
	longest := func(i interruption) float64 { return i.longest.Seconds() }
	share := func(i interruption) float64 { return i.share }
	record("`kill -9`: seconds until the first new write is acknowledged", slices.Concat(firstKills, secondKills), firstWrite)
	record("first kill: longest wait, in s", firstKills, longest)
	record("first kill: rate in the next second / before", firstKills, share)
	record("second kill: longest wait, in s", secondKills, longest)
	record("second kill: rate in the next second / before", secondKills, share)
	record("planned stop: longest wait, in s", stops, longest)
	return nil
}

// interruptAll starts a platform, and ends its active processor with each of the given functions in turn.
func (r *runner) interruptAll(ctx context.Context, environment string, ends ...func(*child) error) (all []interruption, err error) {
	n := min(r.o.Rows, 100_000)
	d, err := r.deploy(ctx, environment, accounts(n), nil)
	if err != nil {
		return nil, err
	}
	defer d.close(&err)
	d.roaming = true
	for _, end := range ends {
		if err := d.resize(2); err != nil {
			return nil, err
		}
		if err := d.preloaded(ctx, n); err != nil {
			return nil, err
		}
		one, err := d.interrupt(ctx, transfer(pair, n), end)
		if err != nil {
			return nil, err
		}
		all = append(all, one)
	}
	return all, nil
}

// interruption describes what callers saw when the active processor ended.
type interruption struct {
	// firstWrite is the time from the signal to the first acknowledgement of a request that was sent after it.
	firstWrite time.Duration
	// longest is the duration of the slowest request.
	longest time.Duration
	// share is the rate in the second after that request, relative to the rate before the interruption.
	share float64
}

// interrupt ends the active processor under load. It fails if any request does.
func (d *deployment) interrupt(ctx context.Context, c call, end func(*child) error) (interruption, error) {
	active, err := d.active()
	if err != nil {
		return interruption{}, err
	}
	var samples [hotInFlight + 1][]timed
	var signaled, ended time.Duration
	began, op := time.Now(), d.operation(c)
	timedOp := func(ctx context.Context, caller int, rnd *rand.Rand) error {
		sent := time.Since(began)
		err := op(ctx, caller, rnd)
		at := time.Since(began)
		samples[caller] = append(samples[caller], timed{at: at, took: at - sent})
		return err
	}
	_, err = load(ctx, hotInFlight, uint64(d.acknowledged.Load()), 3*time.Second, 4*time.Second, func(last bool) error {
		if last {
			return nil
		}
		signaled = time.Since(began)
		if err := end(d.remove(active).child); err != nil {
			return err
		}
		ended = time.Since(began)
		return timedOp(ctx, hotInFlight, d.rnd(0)) // all other callers may be waiting for earlier requests
	}, timedOp)
	if err != nil {
		return interruption{}, err
	}
	return evaluateInterruption(slices.Concat(samples[:]...), signaled, ended), d.audit(ctx)
}

// evaluateInterruption evaluates the requests around the end of a process, given the times of its signal and its exit.
func evaluateInterruption(samples []timed, signaled, ended time.Duration) interruption {
	var slowest timed
	firstWrite := time.Duration(math.MaxInt64)
	for _, s := range samples {
		if s.at > signaled && s.took > slowest.took {
			slowest = s
		}
		if sent := s.at - s.took; sent >= ended {
			firstWrite = min(firstWrite, s.at-signaled)
		}
	}
	var before, after float64
	for _, s := range samples {
		if s.at > signaled-time.Second && s.at <= signaled {
			before++
		} else if s.at > slowest.at && s.at <= slowest.at+time.Second {
			after++
		}
	}
	return interruption{firstWrite: firstWrite, longest: slowest.took, share: after / max(before, 1)}
}
