package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"
)

const (
	// failingInFlight is the number of callers per system in the database workload. slowDelay is
	// added to each statement in its slow phase.
	failingInFlight = 8
	slowDelay       = 100 * time.Millisecond
	// attemptTimeout bounds a trade, because baseline trades can hang while the database is down.
	attemptTimeout = 10 * time.Second
)

// phaseCell is the result of the database workload for one system during one phase.
type phaseCell struct {
	Broker string        `json:"broker"`
	System string        `json:"system"`
	Phase  string        `json:"phase"`
	Ops    int           `json:"ops"`
	Failed int           `json:"failed"`
	P50    time.Duration `json:"p50_ns"`
	P99    time.Duration `json:"p99_ns"`
}

// timed records an operation's end time, duration and success.
type timed struct {
	at, took time.Duration
	failed   bool
}

// phases returns the phases of the workload, in order. The first includes the warm-up.
func phases() []string { return []string{"healthy", "slow", "down", "healthy again"} }

// failing measures trades on the platform and on the baseline while their shared database server
// becomes slow, goes down, and recovers.
func (r *runner) failing(ctx context.Context) (err error) {
	proxy, err := newPgProxy(r.pg.Addr())
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, proxy.close()) }()
	n := r.o.Characters
	return r.withService(ctx, wlDatabase, characters(n), func(ours, theirs *deployment) error {
		for _, d := range []*deployment{ours, theirs} { // restart them behind the proxy
			d.cfg.DSN = strings.Replace(d.cfg.DSN, r.pg.Addr(), proxy.addr(), 1)
			if err := errors.Join(d.resize(0), d.resize(1)); err != nil {
				return err
			}
		}
		if err := ours.preloaded(ctx, n); err != nil {
			return err
		}
		c := trade(pair, n)
		if err := r.warmBroker(ctx, ours, c); err != nil {
			return err
		}
		a, b, bounds := r.failingLoad(ctx, proxy, ours.operation(c), theirs.operation(c))
		r.phaseCells(sysGRPC, a, bounds)
		r.phaseCells(sysService, b, bounds)
		failed := slices.DeleteFunc(slices.Clone(a), func(s timed) bool { return !s.failed })
		r.record(ratio{Name: "trades that failed while the database did, and 1", Target: 1, Less: true, Absolute: true},
			float64(len(failed)+1))
		// The service is not audited, because a trade whose connection was cut may have committed.
		if err := ours.audit(ctx); err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(r.o.paths.out, "database.svg"), databasePlot(a, b, bounds), 0o600)
	})
}

// failingLoad runs trades on the platform (the operation "ours") and on the PostgreSQL baseline ("theirs")
// concurrently, while the proxy makes the database healthy, slow, unreachable and healthy again. It returns the
// platform's samples in a, the baseline's samples in b, and the end time of each phase in bounds.
func (r *runner) failingLoad(ctx context.Context, proxy *pgProxy, ours, theirs operation) (a, b []timed, bounds []time.Duration) {
	began := time.Now()
	stop := make(chan struct{})
	var wg sync.WaitGroup
	var mu sync.Mutex
	start := func(op operation, into *[]timed) {
		var once sync.Once // log only the first failure of each system
		for caller := range failingInFlight {
			wg.Go(func() {
				rnd := rand.New(rand.NewPCG(r.o.Seed, uint64(caller))) //nolint:gosec // a fixed seed makes the run reproducible
				var mine []timed
				for done := false; !done; {
					t := time.Now()
					opCtx, cancel := context.WithTimeout(ctx, attemptTimeout)
					err := op(opCtx, caller, rnd)
					cancel()
					mine = append(mine, timed{at: time.Since(began), took: time.Since(t), failed: err != nil})
					if err != nil {
						once.Do(func() { r.logger.Warn("a trade failed", "after", time.Since(began), "error", err) })
						sleep(ctx, 20*time.Millisecond)
					}
					select {
					case <-stop:
						done = true
					default:
						done = ctx.Err() != nil
					}
				}
				mu.Lock()
				defer mu.Unlock()
				*into = append(*into, mine...)
			})
		}
	}
	start(ours, &a)
	start(theirs, &b)
	for i := range phases() {
		switch i {
		case 1:
			proxy.slow(slowDelay)
		case 2:
			proxy.slow(0)
			proxy.cut(true)
		case 3:
			proxy.cut(false)
		}
		sleep(ctx, r.o.Phase)
		bounds = append(bounds, time.Since(began))
	}
	close(stop)
	wg.Wait()
	return a, b, bounds
}

func (r *runner) phaseCells(system string, samples []timed, bounds []time.Duration) {
	from := time.Duration(0)
	for i, to := range bounds {
		c := phaseCell{Broker: r.at.kind, System: system, Phase: phases()[i]}
		var took []time.Duration
		for _, s := range samples {
			switch {
			case s.at < from || s.at >= to:
			case s.failed:
				c.Failed++
			default:
				took = append(took, s.took)
			}
		}
		slices.Sort(took)
		c.Ops = len(took)
		if c.Ops > 0 {
			c.P50, c.P99 = took[len(took)/2], took[len(took)*99/100]
		}
		r.result.Database = append(r.result.Database, c)
		_, _ = fmt.Fprintf(os.Stderr, "%-10s %-17s %-16s %6d trades, p50 %.1f ms, p99 %.1f ms, %d failed\n",
			c.Broker, system, "database "+c.Phase, c.Ops, ms(c.P50), ms(c.P99), c.Failed)
		from = to
	}
}
