package main

import (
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
	pgPID  int
	result *result
	at     *broker // the current broker
}

// measure runs a load and records the CPU time that it used.
func (r *runner) measure(
	ctx context.Context, kind, system, workload string, inFlight int, between func(last bool) error, op operation,
) (cell, error) {
	spent := func() (own, broker, database time.Duration) {
		for _, pid := range r.at.pids {
			broker += cpuOf(pid)
		}
		return ownCPU(), broker, cpuOfFamily(r.pgPID)
	}
	stop, err := r.profileLoad(fmt.Sprintf("%s-%s-%s-%d", kind, system, workload, inFlight))
	if err != nil {
		return cell{}, err
	}
	defer stop()
	own, broker, database := spent()
	m, err := load(ctx, inFlight, r.o.Seed, r.o.Warm, r.o.Duration, between, op)
	if err != nil && !errors.Is(err, errNothingDone) {
		return cell{}, fmt.Errorf("%s %s, %d in flight: %w", system, workload, inFlight, err)
	}
	ownAfter, brokerAfter, databaseAfter := spent()
	ops := float64(max(m.all, 1))
	return cell{
		Broker: kind, System: system, Workload: workload, InFlight: inFlight, measured: m,
		LoadCPUPer:     float64((ownAfter - own).Microseconds()) / ops,
		BrokerCPUPer:   float64((brokerAfter - broker).Microseconds()) / ops,
		DatabaseCPUPer: float64((databaseAfter - database).Microseconds()) / ops,
		LoadAverage:    loadAverage(),
	}, err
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

func run(ctx context.Context, o options) (err error) {
	r := &runner{
		o: o, dir: o.paths.dataDir, result: newResult(o),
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
	r.pg, err = startPostgres(ctx, r.dir, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.pg.Stop()) }()
	r.pgPID, err = postgresPID(r.dir)
	if err != nil {
		return err
	}
	var failed error // a failed workload does not discard the results of the others
	for _, kind := range o.Brokers {
		if err := r.broker(ctx, kind); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", kind, err))
		}
	}
	defer func() { err = errors.Join(err, failed) }()
	r.result.Load[1] = loadAverage()
	file, err := r.result.write(o.paths.out)
	if err != nil {
		return err
	}
	if err := r.result.print(os.Stdout); err != nil {
		return err
	}
	fmt.Println("\nwritten to", file)
	return nil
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
	_, _ = fmt.Fprintf(os.Stderr, "%-10s %-17s %-34s %4d in flight  %8.0f/s  p50 %7.2f ms\n",
		c.Broker, c.System, c.Workload, c.InFlight, c.Rate, ms(c.P50))
}

func (r *runner) database(ctx context.Context, name string) (string, error) {
	name = strings.ReplaceAll(name, "-", "_")
	if err := r.pg.CreateDatabase(ctx, name); err != nil {
		return "", err
	}
	return r.pg.DSNFor(name), nil
}

// broker runs all selected workloads on the given kind of broker.
func (r *runner) broker(ctx context.Context, kind string) (err error) {
	r.at, err = startBroker(ctx, kind, r.dir, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, r.at.stop()) }()
	return r.runWorkloads(ctx)
}

// runPart runs a part of the benchmark, unless the run was interrupted. It also reports a failure at once.
func runPart(ctx context.Context, name string, run func(context.Context) error) error {
	err := ctx.Err()
	if err == nil {
		err = run(ctx)
	}
	if err != nil {
		err = fmt.Errorf("%s: %w", name, err)
		_, _ = fmt.Fprintln(os.Stderr, err)
	}
	return err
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

func newNodeCell(from, to usage, m measured) *nodeCell {
	ops := float64(m.Ops)
	per := func(a, b uint64) float64 { return float64(b-a) / ops }
	p, q := from.Processor, to.Processor
	n := &nodeCell{
		CommitsPerSecond: float64(q.Commits-p.Commits) / m.Seconds,
		AllocPer:         per(from.AllocBytes, to.AllocBytes),
		ObjectsPer:       per(from.AllocObjects, to.AllocObjects),
		CPUPer:           float64(to.CPU-from.CPU) / float64(time.Microsecond) / ops,
		BusyPer:          float64(q.Busy-p.Busy) / float64(time.Microsecond) / ops,
		RSS:              to.RSSBytes,
		GCShare:          (to.GCSeconds - from.GCSeconds) / max(to.BusySeconds-from.BusySeconds, 1e-9),
		DeathsPer:        per(p.Stats.Restarts, q.Stats.Restarts),
		HopsPer:          per(p.Stats.Hops, q.Stats.Hops),
		RerunsPer:        per(p.Stats.Reruns, q.Stats.Reruns),
		LoadedPer:        per(p.Stats.Cache.Loads, q.Stats.Cache.Loads),
		Lost:             q.Lost - p.Lost,
	}
	if batches := q.Commits - p.Commits; batches > 0 {
		n.RecordsPer = float64(q.Records-p.Records) / float64(batches)
	}
	n.Attempts = 1 + n.DeathsPer
	return n
}

// rnd returns a deterministic random number generator for the run's seed. Each argument yields a
// different sequence.
func (r *runner) rnd(use uint64) *rand.Rand {
	return rand.New(rand.NewPCG(r.o.Seed, use)) //nolint:gosec // a fixed seed makes the run reproducible
}
