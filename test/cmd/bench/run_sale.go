package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/apps/sale"
)

// burst describes the conditions under which all buyers of the ticket sale arrive at once.
type burst struct {
	name string
	// title names the burst in the report.
	title string
	// baseline, if set, selects the handwritten service.
	baseline *holdMethod
	// connections is the size of that service's pool.
	connections int
	// active is the number of active processors; 0 is the default.
	active int
	// byEvent makes the event the partition key.
	byEvent bool
	// restart restarts the platform after it has created the seats, and starts the burst as soon as it is ready. In
	// all other bursts, the servers have just created the seats.
	restart bool
}

func bursts() []burst {
	return []burst{
		{name: "pgx", title: "PostgreSQL, pgx transaction", baseline: &holdMethod{}},
		{name: "pgx-skip", title: "the same with `SKIP LOCKED`", baseline: &holdMethod{SkipLocked: true}},
		{name: "procedure", title: "PostgreSQL, stored procedure", baseline: &holdMethod{Procedure: true}},
		{name: "procedure-skip", title: "the same with `SKIP LOCKED`", baseline: &holdMethod{Procedure: true, SkipLocked: true}},
		{name: "warm", title: "Rocketcycle"},
		{name: "restart", title: "just restarted", restart: true},
		{name: "keyed", title: "two active processors, with a partition key", active: 2, byEvent: true},
		{name: "two", title: "two active processors, without one (refused by default)", active: 2},
	}
}

func burstNames() (names []string) {
	for _, b := range bursts() {
		names = append(names, b.name)
	}
	return names
}

// burstCell is the result of one burst. Its counters are sums over the servers.
type burstCell struct {
	Burst    string `json:"burst"`
	Requests int    `json:"requests"`
	sale.Tally
	// Seconds is the time until the last request returned.
	Seconds    float64 `json:"seconds"`
	CPUSeconds float64 `json:"cpu_seconds"`
	Restarts   uint64  `json:"restarts"`
	Replays    uint64  `json:"replays"`
	Hops       uint64  `json:"hops"`
	Loads      uint64  `json:"loads"`
}

// sale runs the selected bursts in turns.
func (r *runner) sale(ctx context.Context) error {
	selected := slices.DeleteFunc(bursts(), func(b burst) bool { return !slices.Contains(r.o.Bursts, b.name) })
	for i, b := range selected {
		if b.baseline == nil {
			continue
		}
		best, err := r.tune("sale, "+b.name, "connections", r.poolSizes(), func(n int) (float64, error) {
			b.connections = n
			c, err := r.runBurst(ctx, fmt.Sprintf("sale-%s-pool-%d", b.name, n), b)
			return float64(c.Answered()) / c.Seconds, err
		})
		if err != nil {
			return fmt.Errorf("%s: %w", b.name, err)
		}
		selected[i].connections = best
	}
	for round := range r.o.Rounds {
		for _, b := range selected {
			c, err := r.runBurst(ctx, fmt.Sprintf("sale-%s-%d", b.name, round), b)
			if err != nil {
				return fmt.Errorf("%s: %w", b.name, err)
			}
			c.Burst = b.name
			r.result.Bursts = append(r.result.Bursts, c)
			logf("sale, %-14s %d of %d answered in %.2f s; %d restarts, %d hops, %d loads %s",
				b.name, c.Answered(), c.Requests, c.Seconds, c.Restarts, c.Hops, c.Loads, strings.Join(c.Examples, "; "))
		}
	}
	return nil
}

// runBurst measures a burst on a new deployment, so that it inherits nothing from an earlier one, and audits the tables.
func (r *runner) runBurst(ctx context.Context, environment string, b burst) (_ burstCell, err error) {
	keyFile := filepath.Join(r.dir, "token.key")
	tokens, err := devtoken.LoadOrCreate(keyFile)
	if err != nil {
		return burstCell{}, err
	}
	requests, err := sale.Requests(tokens, "buyer", r.o.Buyers, r.rnd(0))
	if err != nil {
		return burstCell{}, err
	}
	d, err := r.deployStadium(ctx, environment, keyFile, b)
	if err != nil {
		return burstCell{}, err
	}
	defer func() {
		d.close(&err)
		if b.baseline == nil {
			err = errors.Join(err, d.deleteTopics(context.WithoutCancel(ctx)))
		}
	}()
	if b.byEvent {
		ctx = edgeclient.WithPartitionKey(ctx, sale.Event)
	}
	if err := d.openSale(ctx, b); err != nil {
		return burstCell{}, err
	}
	crowd := sale.NewCrowd()
	c, err := d.release(ctx, crowd, requests, environment)
	if err != nil {
		return burstCell{}, err
	}
	if d.cfg.Active > 1 && !b.byEvent && c.Hops == 0 {
		return burstCell{}, errors.New("no transaction has crossed workers, so the burst has measured only one")
	}
	return c, d.auditSale(ctx, crowd)
}

// deployStadium creates the deployment for a burst. It starts no server.
func (r *runner) deployStadium(ctx context.Context, environment, keyFile string, b burst) (*deployment, error) {
	data := dataset{app: choose(b.byEvent, appSaleByEvent, appSale)}
	if b.baseline == nil {
		return r.deploy(ctx, environment, data, func(c *nodeConfig) {
			c.TokenKey = keyFile
			c.Active = b.active
			c.Partitions = r.o.partitionsFor(max(b.active, 1))
		})
	}
	dsn, err := r.database(ctx, environment)
	if err != nil {
		return nil, err
	}
	if err := execute(ctx, dsn, saleSchema); err != nil {
		return nil, err
	}
	return r.newDeployment(ctx, sysPlain, dsn, nodeConfig{DSN: dsn, TokenKey: keyFile, Hold: *b.baseline, Connections: b.connections}, data)
}

// openSale creates the seats, and brings the servers into the state in which a burst finds them.
func (d *deployment) openSale(ctx context.Context, b burst) error {
	if err := d.resize(max(b.active, 1)); err != nil {
		return err
	}
	if b.baseline == nil {
		if err := d.awaitActive(ctx); err != nil {
			return err
		}
	}
	if err := sale.Open(ctx, d.conns[0], sale.Event); err != nil {
		return err
	}
	// Wait until the database has the seats. Otherwise, a restarted process would restore them from the log.
	if err := d.auditSale(ctx, sale.NewCrowd()); err != nil {
		return err
	}
	if err := d.settle(ctx); err != nil {
		return err
	}
	if b.restart {
		return errors.Join(d.resize(0), d.resize(1))
	}
	return nil
}

// release sends the requests, spread over the servers, and waits until all have returned.
func (d *deployment) release(ctx context.Context, crowd *sale.Crowd, requests []sale.Request, name string) (burstCell, error) {
	before, err := d.usage()
	if err = errors.Join(err, d.profile(d.servers[0].child, name, false)); err != nil {
		return burstCell{}, err
	}
	began := time.Now()
	err = all(ctx, len(requests), len(requests), func(ctx context.Context, i int) error {
		crowd.Hold(ctx, d.conns[i%len(d.conns)], requests[i])
		return nil
	})
	if err != nil {
		return burstCell{}, err
	}
	took := time.Since(began)
	after, err := d.usage()
	from, to := before.Processor.Stats, after.Processor.Stats
	return burstCell{
		Requests: len(requests), Tally: crowd.Tally(), Seconds: took.Seconds(), CPUSeconds: (after.CPU - before.CPU).Seconds(),
		Restarts: to.Restarts - from.Restarts, Replays: to.Replays - from.Replays, Hops: to.Hops - from.Hops,
		Loads: to.Cache.Loads - from.Cache.Loads,
	}, errors.Join(err, d.profile(d.servers[0].child, name, true))
}

// auditSale waits until the tables agree with what a crowd was told.
func (d *deployment) auditSale(ctx context.Context, crowd *sale.Crowd) error {
	var behind error
	err := poll(ctx, "the database has caught up", func() (bool, error) {
		err := d.db.AcquireFunc(ctx, func(c *pgxpool.Conn) error { return crowd.Audit(ctx, c.Conn()) })
		if errors.Is(err, sale.ErrBehind) {
			behind = err
			return false, nil
		}
		return true, err
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return errors.Join(err, behind)
	}
	return err
}

// deleteTopics deletes the topics of a stopped platform. The partitions of dozens of platforms would slow the broker down.
func (d *deployment) deleteTopics(ctx context.Context) error {
	p := d.cfg.platform()
	admin, err := kafka.NewAdmin(node.Stream(p, "bench", d.logger))
	if err != nil {
		return err
	}
	defer admin.Close()
	topics, err := admin.Topics(ctx)
	if err != nil {
		return err
	}
	var own []string
	for topic := range topics {
		if strings.HasPrefix(topic, p.Names().Prefix()+".") {
			own = append(own, topic)
		}
	}
	return admin.DeleteTopics(ctx, own)
}
