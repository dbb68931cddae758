package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// call sends one request through a connection.
type call func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error

// dataset describes the rows on which a workload moves money.
type dataset struct {
	app  string
	rows int
	// insert creates $1 rows with a balance of startGold each.
	insert string
	// audit returns the number of transfers that the database contains, and the sum of the balances. It is empty
	// if the workloads move no money.
	audit string
}

// runWorkloads runs the selected workloads on the current broker.
func (r *runner) runWorkloads(ctx context.Context) (err error) {
	for _, w := range []struct {
		name string
		run  func(context.Context) error
	}{
		{wlService, r.service}, {wlOverload, r.overload}, {wlColocation, r.colocation}, {wlFailover, r.failover},
		{wlTPCC, r.tpcc}, {wlSale, r.sale}, {wlBytes, r.bytes}, {wlDatabase, r.failing},
		{wlHold, r.hold}, // last, because PostgreSQL's work on its large tables would slow down the baselines
	} {
		if r.o.has(w.name) {
			err = errors.Join(err, runPart(ctx, w.name, w.run))
		}
	}
	return err
}

// deployment is a system as users run it: server processes that callers reach through gRPC with the Go client, which
// gives each request an idempotency key. The servers are nodes with all roles or the handwritten service.
type deployment struct {
	*runner
	system string
	cfg    nodeConfig
	data   dataset
	db     *pgx.Conn

	servers []*server
	// conns has one client for each server. Callers are spread over them, and each client fails over to the other servers.
	conns []*edgeclient.Client
	// acknowledged counts the successful requests.
	acknowledged atomic.Int64
}

// server is a process of a deployment.
type server struct {
	*child
	addr string
}

// deploy creates a platform for a dataset. It does not start a node. The caller may change the configuration in edit,
// which can be nil.
func (r *runner) deploy(ctx context.Context, environment string, data dataset, edit func(*nodeConfig)) (*deployment, error) {
	dsn, err := r.database(ctx, environment+"-"+r.at.kind)
	if err != nil {
		return nil, err
	}
	cfg := nodeConfig{
		App: data.app, Bootstrap: r.at.bootstrap, DSN: dsn, Environment: environment, Partitions: r.o.partitionsFor(1),
		CacheBytes: r.o.CacheBytes, Settings: r.o.Kafka,
	}
	if edit != nil {
		edit(&cfg)
	}
	if err := cfg.prepare(ctx, r.logger); err != nil {
		return nil, err
	}
	d, err := r.newDeployment(ctx, sysGRPC, dsn, cfg, data)
	if err != nil {
		return nil, err
	}
	// Like "db migrate", protect the tables against other programs.
	target, err := pg.Open(pg.Config{DSN: dsn, Mappings: cfg.application().Mappings()})
	if err == nil {
		defer target.Close()
		err = pg.InstallGuards(ctx, target)
	}
	if err == nil { // like "rkcy guard", without which an imported table is not preloaded
		err = pg.Grant(ctx, dsn, pg.Guards(cfg.application().Mappings(), ""))
	}
	if err != nil {
		d.close(ctx, &err)
		return nil, err
	}
	return d, nil
}

// deployShared is like deploy, for a platform whose partitions several processors can share.
func (r *runner) deployShared(ctx context.Context, environment string, data dataset) (*deployment, error) {
	return r.deploy(ctx, environment+"-shared", data, func(c *nodeConfig) { c.Partitions = r.o.partitionsFor(2) })
}

// deployOne starts a platform with one node, which has the rows of a dataset in memory.
func (r *runner) deployOne(ctx context.Context, environment string, data dataset) (*deployment, error) {
	d, err := r.deploy(ctx, environment, data, nil)
	if err != nil {
		return nil, err
	}
	if err = d.resize(1); err == nil {
		err = d.preloaded(ctx, data.rows)
	}
	if err != nil {
		d.close(ctx, &err)
		return nil, err
	}
	return d, nil
}

// newDeployment inserts the rows of a dataset into the database at dsn.
func (r *runner) newDeployment(ctx context.Context, system, dsn string, cfg nodeConfig, data dataset) (*deployment, error) {
	db, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return nil, err
	}
	d := &deployment{runner: r, system: system, cfg: cfg, data: data, db: db}
	if data.insert != "" {
		_, err = db.Exec(ctx, data.insert, data.rows)
	}
	if err == nil {
		_, err = db.Exec(ctx, "VACUUM ANALYZE")
	}
	if err != nil {
		return nil, errors.Join(err, db.Close(ctx))
	}
	return d, nil
}

// resize starts servers, or stops the newest ones, until there are n.
func (d *deployment) resize(n int) error {
	for len(d.servers) > n {
		if err := d.remove(len(d.servers) - 1).stop(); err != nil {
			return err
		}
	}
	for len(d.servers) < n {
		var ready nodeReady
		c, err := startChild(choose(d.system == sysService, "service", "node"), d.cfg, &ready)
		if err != nil {
			return err
		}
		d.servers = append(d.servers, &server{c, ready.GRPC})
	}
	for _, c := range d.conns {
		c.Close()
	}
	d.conns = nil
	for i := range d.servers {
		var cfg edgeclient.Config
		for _, s := range slices.Concat(d.servers[i:], d.servers[:i]) {
			cfg.Addrs = append(cfg.Addrs, s.addr)
		}
		c, err := edgeclient.New(cfg)
		if err != nil {
			return err
		}
		d.conns = append(d.conns, c)
	}
	return nil
}

// remove returns a server, which the caller must stop or kill. The clients keep its address.
func (d *deployment) remove(i int) *server {
	s := d.servers[i]
	d.servers = slices.Delete(d.servers, i, i+1)
	return s
}

// close stops the servers, and adds any error to *err.
func (d *deployment) close(ctx context.Context, err *error) {
	*err = errors.Join(*err, d.resize(0), d.db.Close(context.WithoutCancel(ctx)))
}

// activate publishes a number of active processors, and waits until that many nodes serve partitions.
func (d *deployment) activate(ctx context.Context, n int) error {
	d.cfg.Active = n
	if err := d.cfg.prepare(ctx, d.logger); err != nil {
		return err
	}
	return d.await(ctx, fmt.Sprintf("%d nodes serve partitions", n), func(all []usage) bool {
		return len(slices.DeleteFunc(all, func(u usage) bool { return u.Processor.Partitions == 0 || u.Processor.Restoring > 0 })) == n
	})
}

// await waits until the usage of the servers satisfies a condition.
func (d *deployment) await(ctx context.Context, condition string, holds func([]usage) bool) error {
	return poll(ctx, condition, func() (bool, error) {
		all, err := d.usages()
		return err == nil && holds(all), err
	})
}

// poll calls holds until it returns true or an error, for at most five minutes.
func poll(ctx context.Context, condition string, holds func() (bool, error)) error {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Minute)
	defer cancel()
	for {
		if done, err := holds(); done || err != nil {
			return err
		}
		sleep(ctx, 100*time.Millisecond)
		if ctx.Err() != nil {
			return fmt.Errorf("wait until %s: %w", condition, ctx.Err())
		}
	}
}

// preloaded waits until every node, active or not, has at least the given number of instances in memory.
func (d *deployment) preloaded(ctx context.Context, instances int) error {
	return d.await(ctx, "the caches are warm", func(all []usage) bool {
		return !slices.ContainsFunc(all, func(u usage) bool {
			return u.Processor.Instances+u.Processor.Standby.Instances < instances || u.Processor.Preloading > 0
		})
	})
}

func (d *deployment) usages() ([]usage, error) {
	all := make([]usage, len(d.servers))
	for i, s := range d.servers {
		var err error
		all[i], err = s.usage()
		if err != nil {
			return nil, err
		}
	}
	return all, nil
}

// usage returns the sum over all servers.
func (d *deployment) usage() (sum usage, err error) {
	all, err := d.usages()
	for _, u := range all {
		sum.AllocBytes += u.AllocBytes
		sum.AllocObjects += u.AllocObjects
		sum.RSSBytes += u.RSSBytes
		sum.CPU += u.CPU
		sum.GCSeconds += u.GCSeconds
		sum.BusySeconds += u.BusySeconds
		p := &sum.Processor
		p.Stats = p.Stats.Add(u.Processor.Stats)
		p.Commits += u.Processor.Commits
		p.Records += u.Processor.Records
		p.Lost += u.Processor.Lost
		p.Busy += u.Processor.Busy
	}
	return sum, err
}

// operation returns the operation that makes a call through the caller's client.
func (d *deployment) operation(c call) operation {
	return func(ctx context.Context, caller int, rnd *rand.Rand) error {
		err := c(ctx, d.conns[caller%len(d.conns)], rnd)
		if err == nil {
			d.acknowledged.Add(1)
		}
		return err
	}
}

// audit waits until the database has every acknowledged transfer. It fails if the database has more, or if money was
// lost or created.
func (d *deployment) audit(ctx context.Context) error {
	if d.data.audit == "" {
		return nil
	}
	want := d.acknowledged.Load()
	return poll(ctx, fmt.Sprintf("the database has all %d acknowledged transfers", want), func() (bool, error) {
		var got, total int64
		if err := d.db.QueryRow(ctx, d.data.audit).Scan(&got, &total); err != nil {
			return false, err
		}
		if off := total - int64(d.data.rows)*startGold; off != 0 || got > want {
			return false, fmt.Errorf("%s: the database has %d transfers for %d acknowledged ones, and its total is off by %+d",
				d.system, got, want, off)
		}
		return got == want, nil
	})
}

// written returns the size of the brokers' files, and PostgreSQL's position in its write-ahead log.
func (d *deployment) written(ctx context.Context) (log, wal int64, err error) {
	// Segments can vanish during the walk.
	_ = filepath.WalkDir(filepath.Join(d.dir, d.at.kind), func(path string, e fs.DirEntry, err error) error {
		if err == nil && !e.IsDir() && !strings.HasSuffix(path, "index") { // Kafka preallocates its indexes
			if info, err := e.Info(); err == nil {
				log += info.Size()
			}
		}
		return nil
	})
	err = d.db.QueryRow(ctx, "SELECT (pg_current_wal_lsn() - '0/0')::bigint").Scan(&wal)
	return log, wal, err
}

// cell measures a workload, audits the database, and adds the cell to the result.
func (d *deployment) cell(ctx context.Context, workload string, inFlight int, c call) (cell, error) {
	syscall.Sync() // flush the broker's dirty pages now, or they would delay PostgreSQL's fsync calls
	logBefore, walBefore, err := d.written(ctx)
	if err != nil {
		return cell{}, err
	}
	var at [2]usage
	name := d.profileName(fmt.Sprint(workload, " ", inFlight))
	out, err := d.measure(ctx, d.at.kind, d.system, workload, inFlight, func(last bool) (err error) {
		at[choose(last, 1, 0)], err = d.usage()
		return errors.Join(err, d.profile(d.servers[0].child, name, last))
	}, d.operation(c))
	if err == nil {
		err = d.audit(ctx)
	}
	if err != nil {
		return cell{}, err
	}
	log, wal, err := d.written(ctx)
	out.Node = newNodeCell(at[0], at[1], out.measured)
	out.LogBytesPer, out.WALBytesPer = float64(log-logBefore)/float64(out.all), float64(wal-walBefore)/float64(out.all)
	d.progress(out)
	return out, err
}

// profileName returns the file name for the profiles of a measurement, without an extension.
func (d *deployment) profileName(measurement string) string {
	return strings.NewReplacer(" ", "-", ",", "").Replace(d.system + " " + measurement)
}

// warm runs a workload without measuring it.
func (d *deployment) warm(ctx context.Context, duration time.Duration, c call) error {
	if _, err := load(ctx, hotInFlight, d.o.Seed, 0, duration, nil, d.operation(c)); err != nil {
		return err
	}
	return d.audit(ctx)
}

// picker chooses two distinct numbers below n.
type picker func(rnd *rand.Rand, n int) (a, b int)

// zipf returns a number below n. Number k has a probability proportional to (k+1)^-1.5, so 0 has about 39%.
func zipf(rnd *rand.Rand, n int) int {
	return int(rand.NewZipf(rnd, 1.5, 1, uint64(n-1)).Uint64()) //nolint:gosec // the values are small and not negative
}

func bothSidesZipf(rnd *rand.Rand, n int) (a, b int) {
	for a = zipf(rnd, n); ; {
		if b = zipf(rnd, n); b != a {
			return a, b
		}
	}
}

// record adds a ratio to the result. Its value is the median of the values of all rounds.
func (r *runner) record(one ratio, values ...float64) {
	one.Broker = r.at.kind
	r.result.Ratios = append(r.result.Ratios, one.over(values).judged())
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

// arrange changes the numbers of processes and of active processors, and warms them up with c.
func (d *deployment) arrange(ctx context.Context, processes, active int, c call) error {
	if err := d.resize(processes); err != nil {
		return err
	}
	if err := d.activate(ctx, active); err != nil {
		return err
	}
	if err := d.warmBroker(ctx, d, c); err != nil {
		return err
	}
	return d.warm(ctx, 2*d.o.Warm, c)
}
