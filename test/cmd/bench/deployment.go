package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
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
	// audit returns the number of transfers that the database contains, and the sum of the balances.
	audit string
	// marker, if set, is a transfer between two rows that no workload uses, and markerVersion is the query for the
	// version of one of them. They show when the database has caught up, where polling the audit would slow it down.
	marker        call
	markerVersion string
}

// deployment is a system as users run it: server processes that callers reach through gRPC with the Go client, which
// gives each request an idempotency key. The servers are nodes with all roles or the handwritten service.
type deployment struct {
	*runner
	system string
	cfg    nodeConfig
	data   dataset
	db     *pgxpool.Pool

	servers []*server
	// roaming lets the clients fail over between the servers.
	roaming bool
	// conns holds the clients, over which the callers are spread.
	conns []*edgeclient.Client
	// acknowledged counts the successful requests.
	acknowledged atomic.Int64
}

// server is a process of a deployment.
type server struct {
	*child
	nodeReady
}

// deploy creates a platform for a dataset. It does not start a node. The caller may change the configuration in edit,
// which can be nil.
func (r *runner) deploy(ctx context.Context, environment string, data dataset, edit func(*nodeConfig)) (*deployment, error) {
	dsn, err := r.database(ctx, environment)
	if err != nil {
		return nil, err
	}
	cfg := nodeConfig{
		App: data.app, Bootstrap: r.at.bootstrap, DSN: dsn, Environment: environment, Partitions: r.o.partitionsFor(1),
		CacheBytes: r.o.CacheBytes, Settings: r.o.Kafka,
	}
	if r.inZones() {
		cfg.Zone = apachekafka.Zone(0)
	}
	if edit != nil {
		edit(&cfg)
	}
	if err := errors.Join(cfg.migrate(ctx, r.logger), cfg.publish(ctx, r.logger)); err != nil {
		return nil, err
	}
	d, err := r.newDeployment(ctx, sysPlatform, dsn, cfg, data)
	if err != nil {
		return nil, err
	}
	if err = cfg.guard(ctx); err != nil {
		d.close(&err)
		return nil, err
	}
	return d, nil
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
		d.close(&err)
		return nil, err
	}
	return d, nil
}

// newDeployment inserts the rows of a dataset into the database at dsn.
func (r *runner) newDeployment(ctx context.Context, system, dsn string, cfg nodeConfig, data dataset) (*deployment, error) {
	db, err := pgxpool.New(ctx, dsn)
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
		db.Close()
		return nil, err
	}
	return d, nil
}

// resize starts servers, or stops the newest ones, until n of them have clients.
func (d *deployment) resize(n int) error {
	total := n
	if n > 0 && d.system == sysPlatform && d.inZones() {
		total++ // the standby that we recommend; a baseline's would be idle
	}
	for len(d.servers) > total {
		if err := d.remove(len(d.servers) - 1).stop(); err != nil {
			return err
		}
	}
	for len(d.servers) < total {
		s, err := d.start(d.cfg)
		if err != nil {
			return err
		}
		d.servers = append(d.servers, s)
	}
	for _, c := range d.conns {
		c.Close()
	}
	d.conns = nil
	for _, addrs := range d.clientAddrs(n) {
		c, err := edgeclient.New(edgeclient.Config{Addrs: addrs})
		if err != nil {
			return err
		}
		d.conns = append(d.conns, c)
	}
	return nil
}

func (d *deployment) start(cfg nodeConfig) (_ *server, err error) {
	s := &server{}
	s.child, err = startChild(choose(d.system == sysPlatform, "node", "service"), cfg, &s.nodeReady)
	return s, err
}

// roamingClients is the number of clients of a roaming deployment. Each picks its edge at random, so it takes many to
// divide the callers about evenly.
const roamingClients = 16

// clientAddrs returns the addresses of each client of the first n servers. Normally there is one client for each,
// with only its address. If it could choose, the share of the requests that reach their processor through another edge
// would be luck.
func (d *deployment) clientAddrs(n int) [][]string {
	var addrs []string
	for _, s := range d.servers[:n] {
		addrs = append(addrs, s.GRPC)
	}
	if d.roaming && len(addrs) > 0 {
		return slices.Repeat([][]string{addrs}, roamingClients)
	}
	return slices.Collect(slices.Chunk(addrs, 1))
}

// active returns the index of a server that serves partitions.
func (d *deployment) active() (int, error) {
	all, err := d.usages()
	if err != nil {
		return 0, err
	}
	i := slices.IndexFunc(all, func(u usage) bool { return u.Processor.Partitions > 0 })
	if i < 0 {
		return 0, errors.New("no processor is active")
	}
	return i, nil
}

// remove returns a server, which the caller must stop or kill. The clients keep its address.
func (d *deployment) remove(i int) *server {
	s := d.servers[i]
	d.servers = slices.Delete(d.servers, i, i+1)
	return s
}

// close stops the servers, and adds any error to *err.
func (d *deployment) close(err *error) {
	*err = errors.Join(*err, d.resize(0))
	d.db.Close()
}

// awaitActive waits until the configured number of nodes serve partitions.
func (d *deployment) awaitActive(ctx context.Context) error {
	n := max(d.cfg.Active, 1)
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
		sleep(ctx, 50*time.Millisecond)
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
		p := &sum.Processor
		p.Stats = p.Stats.Add(u.Processor.Stats)
		p.Commits += u.Processor.Commits
		p.Records += u.Processor.Records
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

// catchUp waits until the database has every acknowledged transfer.
func (d *deployment) catchUp(ctx context.Context) error {
	const condition = "the database has caught up"
	if d.system != sysPlatform { // a baseline responds after its database has committed
		return nil
	}
	if d.data.marker == nil {
		return poll(ctx, condition, func() (bool, error) {
			missing, err := d.missing(ctx)
			return missing == 0, err
		})
	}
	// The database applies the log in order, so it has all earlier transfers once it has the marker.
	var before, now int64
	if err := d.db.QueryRow(ctx, d.data.markerVersion).Scan(&before); err != nil {
		return err
	}
	if err := d.operation(d.data.marker)(ctx, 0, d.rnd(0)); err != nil {
		return err
	}
	return poll(ctx, condition, func() (bool, error) {
		err := d.db.QueryRow(ctx, d.data.markerVersion).Scan(&now)
		return now > before, err
	})
}

// missing returns the number of acknowledged transfers that the database lacks. It fails if the database has too many,
// or if money was lost or created.
func (d *deployment) missing(ctx context.Context) (int64, error) {
	var got, total int64
	if err := d.db.QueryRow(ctx, d.data.audit).Scan(&got, &total); err != nil {
		return 0, err
	}
	want, off := d.acknowledged.Load(), total-int64(d.data.rows)*startGold
	if off != 0 || got > want {
		return 0, fmt.Errorf("%s: the database has %d transfers for %d acknowledged ones, and its total is off by %+d",
			d.system, got, want, off)
	}
	return want - got, nil
}

// verify checks that a database that has caught up contains exactly the acknowledged transfers.
func (d *deployment) verify(ctx context.Context) error {
	missing, err := d.missing(ctx)
	if missing > 0 {
		return fmt.Errorf("%s: the database lacks %d acknowledged transfers", d.system, missing)
	}
	return err
}

// audit waits for the database, and verifies it.
func (d *deployment) audit(ctx context.Context) error {
	if err := d.catchUp(ctx); err != nil {
		return err
	}
	return d.verify(ctx)
}

// warm runs a workload without measuring it.
func (d *deployment) warm(ctx context.Context, duration time.Duration, c call) error {
	if _, err := load(ctx, hotInFlight, d.o.Seed, 0, duration, nil, d.operation(c)); err != nil {
		return err
	}
	return d.audit(ctx)
}
