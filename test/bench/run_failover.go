package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
)

const (
	// failoverSession is the session timeout in the failover workload. It must not be less than the broker's
	// group.min.session.timeout.ms.
	failoverSession = 2 * time.Second
	// failoverCache holds a million accounts.
	failoverCache = 1 << 30
)

// failover measures how long callers wait when the active processor is killed, and when it is stopped. Both it and its
// standby have all accounts in memory.
func (r deployer) failover(ctx context.Context) (err error) {
	n := r.o.Takeover
	d, err := r.deploy(ctx, wlFailover, accounts(n), func(c *nodeConfig) {
		c.Session, c.CacheBytes = failoverSession, failoverCache
	})
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	var killed, recovered, stopped []float64
	for round := range 2 * r.o.Rounds {
		kill := round%2 == 0
		if err := d.resize(2); err != nil {
			return err
		}
		if err := d.preloaded(ctx, n); err != nil {
			return err
		}
		if err := r.warmBroker(ctx, d, transfer(pair, n)); err != nil {
			return err
		}
		gap, share, err := d.interrupt(ctx, transfer(pair, n), choose(kill, (*child).kill, (*child).stop))
		if err != nil {
			return err
		}
		if kill {
			killed, recovered = append(killed, (gap-failoverSession).Seconds()), append(recovered, share)
		} else {
			stopped = append(stopped, gap.Seconds())
		}
	}
	r.record(ratio{
		Name: fmt.Sprintf("kill -9, %d instances: longest wait beyond the session timeout, in s", n), Target: 0.5,
		Less: true, Absolute: true,
	}, killed...)
	r.record(ratio{Name: "kill -9: rate in the next second / before", Target: 0.5}, recovered...)
	r.record(ratio{Name: "planned stop: longest wait in s", Target: 0.5, Less: true, Absolute: true}, stopped...)
	return nil
}

// interrupt ends the active processor under load. It returns the duration of the slowest request, and the rate in the
// second after that request relative to the rate before the interruption.
func (d *deployment) interrupt(ctx context.Context, c call, end func(*child) error) (gap time.Duration, share float64, err error) {
	all, err := d.usages()
	if err != nil {
		return 0, 0, err
	}
	active := slices.IndexFunc(all, func(u usage) bool { return u.Processor.Partitions > 0 })
	if active < 0 {
		return 0, 0, errors.New("no processor is active")
	}
	var samples [hotInFlight][]timed
	var at time.Duration
	began, op := time.Now(), d.operation(c)
	//nolint:gosec // the count is not negative
	_, err = load(ctx, hotInFlight, uint64(d.acknowledged.Load()), 3*time.Second, 3*failoverSession, func(last bool) error {
		if last {
			return nil
		}
		at = time.Since(began)
		return end(d.remove(active).child)
	}, func(ctx context.Context, caller int, rnd *rand.Rand) error {
		sent := time.Now()
		err := op(ctx, caller, rnd)
		samples[caller] = append(samples[caller], timed{at: time.Since(began), took: time.Since(sent)})
		return err
	})
	if err != nil {
		return 0, 0, err
	}
	gap, share = interruption(slices.Concat(samples[:]...), at)
	return gap, share, d.audit(ctx)
}

// interruption evaluates the requests around an interruption at the given time. See deployment.interrupt.
func interruption(samples []timed, at time.Duration) (gap time.Duration, share float64) {
	var slowest timed
	for _, s := range samples {
		if s.at > at && s.took > slowest.took {
			slowest = s
		}
	}
	var before, after float64
	for _, s := range samples {
		if s.at > at-time.Second && s.at <= at {
			before++
		} else if s.at > slowest.at && s.at <= slowest.at+time.Second {
			after++
		}
	}
	return slowest.took, after / max(before, 1)
}

const (
	// missLatency is the delay of each database statement in the misses workload.
	missLatency = 300 * time.Millisecond
	// missCallers is the number of callers whose requests all miss the cache.
	missCallers = 8
)

// misses measures transfers between cached accounts while the database is slow, with and without other callers whose
// accounts are not cached.
func (r deployer) misses(ctx context.Context) (err error) {
	d, err := r.deploy(ctx, wlMisses, accounts(publishedAccounts), func(c *nodeConfig) { c.Preload = new(false) })
	if err != nil {
		return err
	}
	dsn, err := url.Parse(d.cfg.DSN)
	if err != nil {
		return err
	}
	proxy, err := newPgProxy(dsn.Host)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, proxy.close()) }()
	defer d.close(ctx, &err)
	dsn.Host = proxy.addr()
	d.cfg.DSN = dsn.String()
	cached := transfer(pair, hotInstances)
	if err := d.arrange(ctx, 1, 1, cached); err != nil {
		return err
	}
	if err := all(ctx, hotInstances/2, hotInFlight, func(ctx context.Context, i int) error { // cache every account that cached uses
		return d.operation(transfer(func(*rand.Rand, int) (int, int) { return 2 * i, 2*i + 1 }, 0))(ctx, i, r.rnd(0))
	}); err != nil {
		return err
	}
	var cold atomic.Int64
	missing := d.operation(transfer(func(*rand.Rand, int) (from, to int) {
		to = hotInstances + int(cold.Add(2))
		return to - 1, to
	}, 0))
	var ratios []float64
	for range r.o.Rounds {
		var rates [2]float64
		for i, callers := range []int{0, missCallers} {
			proxy.slow(missLatency)
			stop := make(chan struct{})
			both, running := errgroup.WithContext(ctx)
			both.Go(func() error {
				_, err := loadUntil(running, callers, stop, missing)
				return err
			})
			both.Go(func() error {
				defer close(stop)
				c, err := d.measure(running, d.at.kind, sysGRPC, choose(i == 0, "slow database", "slow database, misses"),
					hotInFlight, nil, d.operation(cached))
				rates[i] = c.Rate
				d.progress(c)
				return err
			})
			err := both.Wait()
			proxy.slow(0)
			if err := errors.Join(err, d.audit(ctx)); err != nil {
				return err
			}
		}
		ratios = append(ratios, rates[1]/rates[0])
	}
	r.record(ratio{
		Name: fmt.Sprintf("cached transfers, database latency %v: rate with misses / without", missLatency), Target: 0.9,
	}, ratios...)
	return nil
}
