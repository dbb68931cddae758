package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime/pprof"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
)

// runner holds the state of one benchmark run.
type runner struct {
	o      options
	dir    string
	logger *slog.Logger
	pg     *devpostgres.Server
	pgPIDs []int // of the primary, and of its standby if it has one
	result *result
	at     *broker // the brokers that new deployments use
	// remotePG is the address at which a server in another zone reaches pg. It is empty on one machine.
	remotePG string
}

// profileLoad starts a CPU profile of this process, the load generator, if one was requested. stop
// ends it.
func (r *runner) profileLoad(name string) (stop func(), err error) {
	if r.o.paths.cpuProfile == "" {
		return func() {}, nil
	}
	file, err := os.Create(filepath.Join(r.o.paths.cpuProfile, strings.ReplaceAll(name, " ", "-")+".load.pprof"))
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(file); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return func() {
		pprof.StopCPUProfile()
		_ = file.Close()
	}, nil
}

// run runs the selected workloads, and reports the results of those that succeed.
func run(ctx context.Context, o options) error {
	return withRunner(ctx, o, func(r *runner) (err error) {
		r.at, err = startBroker(ctx, o.Broker, r.dir, r.logger)
		if err != nil {
			return err
		}
		failed := errors.Join(r.runWorkloads(ctx), r.at.stop())
		r.result.Load[1] = loadAverage()
		file, err := r.result.write(o.paths.out)
		if err != nil {
			return errors.Join(failed, err)
		}
		return errors.Join(failed, report([]string{file}, os.Stdout))
	})
}

// withRunner calls f with a runner that has a directory and PostgreSQL, but no broker yet.
func withRunner(ctx context.Context, o options, f func(*runner) error) (err error) {
	r := &runner{
		o: o, dir: o.paths.dataDir, result: newResult(ctx, o),
		logger: slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelWarn})),
	}
	r.result.Load[0] = loadAverage()
	if r.dir == "" {
		r.dir, err = os.MkdirTemp("", "rkcy-bench-")
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	}
	if err := os.MkdirAll(r.dir, 0o755); err != nil { //nolint:gosec // the database's user must be able to traverse the directory
		return err
	}
	if err := os.Chmod(r.dir, 0o755); err != nil { //nolint:gosec // the database's user must be able to traverse the directory
		return err
	}
	r.result.Sync, err = syncTime(r.dir)
	if err != nil {
		return err
	}
	r.pg, err = startPostgres(ctx, r.dir, "on", r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.pg.Stop()) }()
	r.pgPIDs, err = postgresPIDs(r.pg)
	if err != nil {
		return err
	}
	return f(r)
}

// syncTime returns the median time to overwrite and sync a page in dir, as PostgreSQL does for its
// log.
func syncTime(dir string) (_ time.Duration, err error) {
	file, err := os.CreateTemp(dir, "sync")
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, file.Close(), os.Remove(file.Name())) }()
	page, took := make([]byte, 8<<10), make([]time.Duration, 201)
	for i := range took {
		began := time.Now()
		_, err := file.WriteAt(page, 0)
		if err = errors.Join(err, file.Sync()); err != nil {
			return 0, err
		}
		took[i] = time.Since(began)
	}
	slices.Sort(took)
	return took[len(took)/2], nil
}

// progress adds a cell to the result and prints it to standard error.
func (r *runner) progress(c cell) {
	r.result.Cells = append(r.result.Cells, c)
	logf("%-34s %-12s %6.0f/s, answered %6.0f/s, p50 %6.1f ms, p99 %6.1f ms, CPU %.0f µs",
		c.Workload, c.System, c.StoredRate, c.Rate, ms(c.P50), ms(c.P99), c.CPU.servers())
}

// logf prints a line of progress to standard error.
func logf(format string, args ...any) {
	_, _ = fmt.Fprintln(os.Stderr, time.Now().Format(time.TimeOnly), fmt.Sprintf(format, args...))
}

// database creates a database, and returns the DSN that servers use.
func (r *runner) database(ctx context.Context, name string) (string, error) {
	name = strings.ReplaceAll(name, "-", "_")
	if err := r.pg.CreateDatabase(ctx, name); err != nil {
		return "", err
	}
	return strings.Replace(r.pg.DSNFor(name), r.pg.Addr(), cmp.Or(r.remotePG, r.pg.Addr()), 1), nil
}

// runWorkloads runs the selected workloads. One that fails does not stop the others.
func (r *runner) runWorkloads(ctx context.Context) (failed error) {
	workloads := map[string]func(context.Context) error{
		wlZones: r.zones, wlTrades: r.trades, wlHTTP: r.ordinary, wlReads: r.reads, wlTPCC: r.tpcc, wlSale: r.sale,
		wlOverload: r.overload, wlColocation: r.colocation, wlBytes: r.bytes, wlFailover: r.failover, wlCosts: r.costs,
	}
	if err := r.warmBrokerWithTrades(ctx); err != nil {
		return err
	}
	for _, name := range r.o.Workloads {
		if ctx.Err() != nil {
			return errors.Join(failed, ctx.Err())
		}
		logf("starting %s", name)
		if err := workloads[name](ctx); err != nil {
			logf("%s has failed: %v", name, err)
			failed = errors.Join(failed, fmt.Errorf("%s: %w", name, err))
		}
	}
	return failed
}

// warmBrokerWithTrades puts load on Apache Kafka. Until the JVM has compiled the code that a platform exercises, it
// takes much of a core for that.
func (r *runner) warmBrokerWithTrades(ctx context.Context) (err error) {
	if r.at.kind != brokerKafka {
		return nil
	}
	d, err := r.deployOne(ctx, fmt.Sprint("warm-up-", len(r.at.pids)), characters(r.o.fewRows()))
	if err != nil {
		return err
	}
	defer d.close(&err)
	duration := r.o.BrokerWarm
	if r.inZones() { // three compilers share the cores
		duration *= 2
	}
	return d.warm(ctx, duration, trade(pair, r.o.fewRows()))
}

// profile handles a child's CPU and memory profiles, if they were requested. It is called at the
// start of a measurement, and again at the end with last set to true.
func (r *runner) profile(c *child, name string, last bool) error {
	if r.o.paths.memProfile != "" {
		if err := profileTo(c, opMemory, r.o.paths.memProfile, name+choose(last, ".after", ".before")+".pprof"); err != nil {
			return err
		}
	}
	switch {
	case r.o.paths.cpuProfile == "":
		return nil
	case last:
		_, err := c.ask(request{Op: opCPUStop})
		return err
	default:
		return profileTo(c, opCPUStart, r.o.paths.cpuProfile, name+".pprof")
	}
}

func profileTo(c *child, op, dir, file string) error {
	path, err := filepath.Abs(filepath.Join(dir, file))
	if err != nil {
		return err
	}
	_, err = c.ask(request{Op: op, File: path})
	return err
}

// record adds a figure to the result, given its value in each round.
func (r *runner) record(name string, rounds ...float64) {
	r.result.Figures = append(r.result.Figures, figure{name, rounds})
}

// rnd returns a deterministic random number generator for the run's seed. Each argument yields a
// different sequence.
func (r *runner) rnd(use uint64) *rand.Rand {
	return rand.New(rand.NewPCG(r.o.Seed, use)) //nolint:gosec // a fixed seed makes the run reproducible
}
