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
	"sync/atomic"
	"syscall"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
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
	at     *broker // the current broker; nil while the PostgreSQL baselines run
	// pgx and slowPgx are the baselines that are measured alternately with the platform: PostgreSQL, and PostgreSQL
	// on a simulated slow disk. They are nil if the run does not need them.
	pgx, slowPgx *baseline
}

// measure runs a load and records the CPU time that it used.
func (r *runner) measure(
	ctx context.Context, kind, system, workload string, inFlight int, between func(last bool) error, op operation,
) (cell, error) {
	spent := func() (own, broker, database time.Duration) {
		if r.at != nil {
			for _, pid := range r.at.pids {
				broker += cpuOf(pid)
			}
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
	if o.has(wlPgx) {
		r.pgx, err = r.newBaseline(ctx, "baseline", 0)
		if err != nil {
			return err
		}
		defer r.pgx.pool.Close()
		r.slowPgx, err = r.newBaseline(ctx, "slow", max(slowSync-r.result.Sync, 0))
		if err != nil {
			return err
		}
		defer r.slowPgx.pool.Close()
		if err := r.baselines(ctx); err != nil {
			return fmt.Errorf("pgx: %w", err)
		}
	}
	var failed error // a failed workload does not discard the results of the others
	for _, kind := range o.Brokers {
		if err := r.broker(ctx, kind); err != nil {
			failed = errors.Join(failed, fmt.Errorf("%s: %w", kind, err))
		}
	}
	defer func() { err = errors.Join(err, failed) }()
	r.result.Load[1] = loadAverage()
	r.result.judge()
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
		c.Broker, c.System, c.name(), c.InFlight, c.Rate, ms(c.P50))
}

func (r *runner) database(ctx context.Context, name string) (string, error) {
	name = strings.ReplaceAll(name, "-", "_")
	if err := r.pg.CreateDatabase(ctx, name); err != nil {
		return "", err
	}
	return r.pg.DSNFor(name), nil
}

// newBaseline returns a baseline that uses a new database. To simulate a slower disk, PostgreSQL
// waits for the given delay before each WAL flush.
func (r *runner) newBaseline(ctx context.Context, name string, delay time.Duration) (*baseline, error) {
	dsn, err := r.database(ctx, name)
	if err != nil {
		return nil, err
	}
	return newBaseline(ctx, fmt.Sprintf("%s&commit_siblings=0&commit_delay=%d", dsn, delay.Microseconds()), r.o.Conns, r.o.Characters)
}

// baselines runs the PostgreSQL baselines while no broker is running.
func (r *runner) baselines(ctx context.Context) error {
	b := r.pgx
	cell := func(system, workload string, inFlight int, op operation) error {
		var retries atomic.Int64
		from, to := int64(0), int64(0)
		b.retries = func() { retries.Add(1) }
		c, err := r.measure(ctx, brokerNone, system, workload, inFlight, func(last bool) error {
			*choose(last, &to, &from) = retries.Load()
			return nil
		}, op)
		// Tolerate errNothingDone: under SERIALIZABLE isolation, callers that contend for the same
		// rows can keep aborting each other, so that no transaction completes.
		if err != nil && !errors.Is(err, errNothingDone) {
			return err
		}
		c.Retries = float64(to-from) / float64(max(c.Ops, 1))
		r.progress(c)
		return nil
	}
	n := r.o.Characters
	for _, inFlight := range r.o.InFlight {
		for _, one := range []struct {
			workload, system string
			op               operation
		}{
			{wlTrade, sysSerializable, b.tradeSerializable(n)}, {wlTrade, sysRowLocked, b.tradeRowLocked(n)},
			{wlTrade, sysTuned, b.tradeTuned(n)},
			{wlFund, sysSerializable, b.fundTransaction(n)}, {wlFund, sysStatement, b.fundStatement(n)}, {wlRead, sysStatement, b.read(n)},
		} {
			if r.o.has(one.workload) {
				if err := cell(one.system, one.workload, inFlight, one.op); err != nil {
					return err
				}
			}
		}
	}
	if r.o.has(wlDirect) {
		for _, inFlight := range []int{1, directInFlight} {
			if !r.o.has(wlRead) || !slices.Contains(r.o.InFlight, inFlight) {
				if err := cell(sysStatement, wlRead, inFlight, b.read(n)); err != nil {
					return err
				}
			}
			c, err := r.measure(ctx, brokerNone, sysStatement, wlDirectBatch, inFlight, nil, b.readMany(n, directKeys))
			if err != nil {
				return err
			}
			c.each(directKeys)
			r.progress(c)
		}
	}
	if r.o.has(wlHot) {
		if err := errors.Join(
			cell(sysSerializable, wlHot, hotInFlight, b.tradeSerializable(hotCharacters)),
			cell(sysRowLocked, wlHot, hotInFlight, b.tradeRowLocked(hotCharacters)),
			cell(sysTuned, wlHot, hotInFlight, b.tradeTuned(hotCharacters)),
		); err != nil {
			return err
		}
	}
	return b.checkSums(ctx, n)
}

// broker runs all selected workloads on the given kind of broker.
func (r *runner) broker(ctx context.Context, kind string) (err error) {
	r.at, err = startBroker(ctx, kind, r.dir, r.logger)
	if err != nil {
		return err
	}
	bootstrap := r.at.bootstrap
	defer func() { err = errors.Join(err, r.at.stop()) }()
	if kind == r.o.Brokers[0] {
		err = deployer{runner: r}.run(ctx)
	}
	parts := []struct {
		name      string
		workloads []string
		run       func(ctx context.Context, kind, bootstrap string) error
	}{
		{"game", []string{wlTrade, wlHot, wlFund, wlRead, wlDirect, wlSaga, wlSteps}, r.game},
		{"partitions", []string{wlPartitions}, r.partitions},
		{"instances", []string{wlInstances}, r.instances},
		{"database", []string{wlDatabase}, r.failing},
		{"telemetry", []string{wlTelemetry}, r.telemetry},
		{"history", []string{wlHistory}, r.history},
		{"keys", []string{wlKeys}, r.keys},
		{"key volume", []string{wlKeyVolume}, r.keyVolume},
		{"snapshot", []string{wlSnapshot}, r.snapshots},
		{"storage", []string{wlStorage}, r.storage},
		{"lag", []string{wlLag}, r.lags},
		{"takeover", []string{wlTakeover}, r.takeover},
		{"processes", []string{wlProcesses}, r.processes},
		{"tunnel", []string{wlTunnel}, r.tunnel},
		{"push", []string{wlPush}, r.push},
		{"live", []string{wlLive}, r.live},
	}
	for _, part := range parts {
		// If the run compares several kinds of broker, the workloads in this list run only on the first kind in
		// options.Brokers.
		once := slices.Contains([]string{
			wlPartitions, wlInstances, wlDatabase, wlTelemetry, wlHistory, wlKeys, wlKeyVolume, wlSnapshot, wlLag,
			wlProcesses, wlTunnel, wlPush, wlLive,
		}, part.workloads[0])
		if !slices.ContainsFunc(part.workloads, r.o.has) || once && kind != r.o.Brokers[0] {
			continue
		}
		err = errors.Join(err, runPart(ctx, part.name, func(ctx context.Context) error { return part.run(ctx, kind, bootstrap) }))
	}
	return err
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

func (r *runner) nodeConfig(ctx context.Context, environment, kind, bootstrap string, roles node.Roles) (nodeConfig, error) {
	return r.nodeConfigOf(ctx, environment, kind, bootstrap, r.o.partitionsFor(r.o.Workers), roles)
}

func (r *runner) nodeConfigOf(
	ctx context.Context, environment, kind, bootstrap string, partitions int, roles node.Roles,
) (nodeConfig, error) {
	dsn, err := r.database(ctx, environment+"-"+kind)
	cfg := nodeConfig{
		Bootstrap: bootstrap, DSN: dsn, Environment: environment, Partitions: partitions, Workers: r.o.Workers,
		CacheBytes: r.o.CacheBytes, Roles: roles, Settings: r.o.Kafka,
	}
	if err == nil {
		err = cfg.prepare(ctx, r.logger)
	}
	return cfg, err
}

// with starts a node in a child process and a client for that node, and passes both to f as a gameRun. It stops
// the client and the node when f returns.
func (r *runner) with(ctx context.Context, cfg nodeConfig, kind string, f func(g *gameRun) error) (err error) {
	g := &gameRun{runner: r, kind: kind}
	if !r.o.LogOnly {
		cfg.Tunnel, err = freeAddr()
		if err != nil {
			return err
		}
	}
	g.node, err = startChild("node", cfg, &g.ready)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.node.stop()) }()
	g.client, err = newClient(ctx, cfg, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, g.client.close()) }()
	g.lag, err = newStorageLag(cfg)
	if err != nil {
		return err
	}
	defer g.lag.admin.Close()
	return f(g)
}

// beside starts a node for each configuration, and calls f once all are running.
func (r *runner) beside(ctx context.Context, cfgs []nodeConfig, kind string, f func([]*gameRun) error, runs ...*gameRun) error {
	if len(cfgs) == 0 {
		return f(runs)
	}
	return r.with(ctx, cfgs[0], kind, func(g *gameRun) error {
		return r.beside(ctx, cfgs[1:], kind, f, append(runs, g)...)
	})
}

// inTurns calls the measure callback once for each element of runs, in each round. Alternating between the nodes
// exposes them equally to background noise.
func inTurns(runs []*gameRun, measure func(i int, g *gameRun) error) error {
	for range runs[0].o.Rounds {
		for i, g := range runs {
			if err := measure(i, g); err != nil {
				return err
			}
		}
	}
	return nil
}

// game runs the workloads of the example on a node with all roles.
func (r *runner) game(ctx context.Context, kind, bootstrap string) error {
	cfg, err := r.nodeConfig(ctx, "game", kind, bootstrap, node.AllRoles())
	if err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) error { return g.play(ctx) })
}

func (g *gameRun) play(ctx context.Context) error {
	r, c := g.runner, g.client
	if err := createCharacters(ctx, c, r.o.Characters); err != nil {
		return err
	}
	n := r.o.Characters
	if err := g.warm(ctx); err != nil {
		return err
	}
	for _, inFlight := range r.o.InFlight {
		for _, one := range []struct {
			workload string
			op       operation
		}{{wlTrade, tradeOp(c, n)}, {wlFund, fundOp(c, n)}, {wlRead, readOp(c, n)}} {
			if r.o.has(one.workload) {
				if err := g.versus(ctx, one.workload, inFlight, one.op); err != nil {
					return err
				}
			}
		}
	}
	if r.o.has(wlHot) {
		if err := g.cell(ctx, sysRocketcycle, wlHot, hotInFlight, tradeOp(c, hotCharacters)); err != nil {
			return err
		}
	}
	if r.o.has(wlSaga) {
		if err := g.cell(ctx, sysRocketcycle, wlSaga, hotInFlight, tradeOpWith(c.game.TradeSaga, hotCharacters)); err != nil {
			return err
		}
	}
	if r.o.has(wlDirect) {
		if err := g.direct(ctx); err != nil {
			return err
		}
	}
	if r.o.has(wlSteps) {
		if err := g.steps(ctx); err != nil {
			return err
		}
	}
	return checkSums(ctx, c, n)
}

// warm runs trades to warm up Apache Kafka, like deployer.warmBroker.
func (g *gameRun) warm(ctx context.Context) error {
	if g.kind != brokerKafka || g.at.warm {
		return nil
	}
	g.at.warm = true
	_, err := load(ctx, hotInFlight, g.o.Seed, 0, g.o.BrokerWarm, nil, tradeOp(g.client, g.o.Characters))
	return err
}

// gameRun holds a running node and its client, and measures workloads on them.
type gameRun struct {
	*runner
	kind   string
	node   *child
	ready  nodeReady
	client *client
	lag    *storageLag
	size   int // number of steps, partitions or instances being measured; 0 outside the scaling workloads
}

type snapshot struct {
	usage
	attempts, txns uint64
}

func (g *gameRun) cell(ctx context.Context, system, workload string, inFlight int, op operation) error {
	return g.cellOf(ctx, system, workload, inFlight, 1, op)
}

// rivals returns the baseline operations that a workload is compared with, keyed by system name. It
// returns nil if there are none.
func (r *runner) rivals(workload string, inFlight int) map[string]operation {
	n := r.o.Characters
	switch {
	case r.pgx == nil:
	case workload == wlTrade && inFlight == 64:
		return map[string]operation{sysTuned: r.pgx.tradeTuned(n), sysTuned + onSlowDisk: r.slowPgx.tradeTuned(n)}
	case workload == wlTrade && inFlight == 512:
		return map[string]operation{sysTuned: r.pgx.tradeTuned(n)}
	case workload == wlFund && inFlight == 512:
		return map[string]operation{sysStatement + onSlowDisk: r.slowPgx.fundStatement(n)}
	}
	return nil
}

// versus measures a workload and its baselines alternately. A machine's speed varies from minute to
// minute, so only measurements taken close together are comparable.
func (g *gameRun) versus(ctx context.Context, workload string, inFlight int, op operation) (err error) {
	rivals := g.rivals(workload, inFlight)
	for range choose(rivals == nil, 1, g.o.Rounds) {
		syscall.Sync() // flush the broker's dirty pages now, or they would delay PostgreSQL's fsync calls
		theirs := map[string]measured{}
		for system, op := range rivals {
			theirs[system], err = load(ctx, inFlight, g.o.Seed, g.o.Warm, g.o.Duration, nil, op)
			if err != nil {
				return fmt.Errorf("%s %s: %w", system, workload, err)
			}
		}
		if err := g.cell(ctx, sysRocketcycle, workload, inFlight, op); err != nil {
			return err
		}
		g.result.Cells[len(g.result.Cells)-1].Rivals = theirs
	}
	return nil
}

// cellOf measures op and adds a cell to the result. The parameter "each" is the number of items
// that one call of op handles.
func (g *gameRun) cellOf(ctx context.Context, system, workload string, inFlight, each int, op operation) error {
	name := fmt.Sprintf("%s-%s-%d", g.kind, strings.ReplaceAll(system, " ", "-")+"-"+workload, inFlight)
	if g.size > 0 {
		name += fmt.Sprintf("-of-%d", g.size)
	}
	var at [2]snapshot
	between := func(last bool) error {
		if err := g.profile(g.node, name, last); err != nil {
			return err
		}
		u, err := g.node.usage()
		at[choose(last, 1, 0)] = snapshot{usage: u, attempts: g.client.attempts.Load(), txns: g.client.txns.Load()}
		return err
	}
	c, err := g.measure(ctx, g.kind, system, workload, inFlight, between, op)
	if err != nil {
		return err
	}
	began := time.Now()
	behind, err := g.lag.drain(ctx)
	if err != nil {
		return err
	}
	c.each(each)
	c.Size = g.size
	c.Node = newNodeCell(at[0], at[1], c.measured)
	c.Node.StorageLag, c.Node.DrainSeconds = behind, time.Since(began).Seconds()
	g.progress(c)
	return nil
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

func newNodeCell(from, to snapshot, m measured) *nodeCell {
	ops := float64(m.Ops)
	per := func(a, b uint64) float64 { return float64(b-a) / ops }
	p, q := from.Processor, to.Processor
	n := &nodeCell{
		CommitsPerSecond: float64(q.Commits-p.Commits) / m.Seconds,
		AllocPer:         per(from.AllocBytes, to.AllocBytes),
		ObjectsPer:       per(from.AllocObjects, to.AllocObjects),
		CPUPer:           float64(to.CPU-from.CPU) / float64(time.Microsecond) / ops,
		ActiveCPUPer:     float64(to.activeCPU-from.activeCPU) / float64(time.Microsecond) / ops,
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
	if txns := to.txns - from.txns; txns > 0 {
		n.Attempts = float64(to.attempts-from.attempts) / float64(txns)
	}
	return n
}

// storageLag measures how far the storage worker's committed offsets are behind the end of the character Concern's
// storage topic.
type storageLag struct {
	admin   *kafka.Admin
	group   string
	storage []logrecord.TopicPartition
}

func newStorageLag(cfg nodeConfig) (*storageLag, error) {
	p := cfg.platform()
	names := p.Names()
	admin, err := kafka.NewAdmin(node.Stream(p, "bench", nil))
	if err != nil {
		return nil, err
	}
	l := &storageLag{admin: admin, group: names.TargetGroup(targetName)}
	for i := range cfg.Partitions {
		//nolint:gosec // the value is too small to overflow
		l.storage = append(l.storage, logrecord.TopicPartition{Topic: names.StorageTopic(concernName), Partition: int32(i)})
	}
	return l, nil
}

func (l *storageLag) now(ctx context.Context) (int64, error) {
	done, err := l.admin.GroupOffsets(ctx, l.group, l.storage)
	if err != nil {
		return 0, err
	}
	ends, err := l.admin.EndOffsets(ctx, l.storage)
	if err != nil {
		return 0, err
	}
	var behind int64
	for tp, end := range ends {
		behind += max(end-max(done[tp], 0), 0)
	}
	return behind, nil
}

// drain waits until the worker has caught up, and returns its initial lag.
func (l *storageLag) drain(ctx context.Context) (int64, error) {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	first := int64(-1)
	for {
		behind, err := l.now(ctx)
		if err != nil {
			return 0, err
		}
		if first < 0 {
			first = behind
		}
		if behind == 0 {
			return first, nil
		}
		sleep(ctx, 10*time.Millisecond)
		if ctx.Err() != nil {
			return 0, fmt.Errorf("the storage worker is %d offsets behind and has not caught up: %w", behind, ctx.Err())
		}
	}
}

// rnd returns a deterministic random number generator for the run's seed. Each argument yields a
// different sequence.
func (r *runner) rnd(use uint64) *rand.Rand {
	return rand.New(rand.NewPCG(r.o.Seed, use)) //nolint:gosec // a fixed seed makes the run reproducible
}
