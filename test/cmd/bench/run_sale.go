package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"text/tabwriter"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	edgeclient "github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/test/internal/sale"
)

// burst describes the conditions under which all buyers of the ticket sale arrive at once.
type burst struct {
	name string
	// baseline selects the handwritten service, and skipLocked its faster variant.
	baseline, skipLocked bool
	// restart, if set, changes the configuration with which the platform restarts after the seats have been created.
	restart func(*nodeConfig)
	// shared gives the Concerns enough partitions for two active processors.
	shared bool
	// cold starts the burst as soon as the restarted process is ready, without waiting for its cache.
	cold bool
	// byEvent makes the event the partition key.
	byEvent bool
	// callers, if not 0, limits the number of requests in flight.
	callers int
}

// fewCallers is a twentieth of the default number of requests.
const fewCallers = 110

func bursts() []burst {
	twoActive := func(c *nodeConfig) { c.Active = 2 }
	return []burst{
		{name: "pgx", baseline: true},
		{name: "pgx-skip", baseline: true, skipLocked: true},
		{name: "warm"},
		{name: "restart", restart: func(*nodeConfig) {}, cold: true},
		{name: "no-preload", restart: func(c *nodeConfig) { c.Preload = new(false) }, cold: true},
		{name: "two-110", restart: twoActive, shared: true, callers: fewCallers},
		{name: "two", restart: twoActive, shared: true},
		{name: "keyed-110", restart: twoActive, shared: true, byEvent: true, callers: fewCallers},
		{name: "keyed", restart: twoActive, shared: true, byEvent: true},
		{name: "log", restart: func(c *nodeConfig) { c.Routing = "log" }},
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
	Broker   string `json:"broker"`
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

// rate returns the commits per second.
func (c burstCell) rate() float64 { return float64(c.Succeeded) / c.Seconds }

// sale runs the selected bursts in turns, and records their ratios.
func (r *runner) sale(ctx context.Context) error {
	if err := r.warmBrokerWithTrades(ctx); err != nil {
		return err
	}
	rounds := map[string][]burstCell{}
	for round := range r.o.Rounds {
		for _, b := range bursts() {
			if !slices.Contains(r.o.Bursts, b.name) {
				continue
			}
			c, err := r.runBurst(ctx, fmt.Sprintf("sale-%s-%d", b.name, round), b)
			if err != nil {
				return fmt.Errorf("%s: %w", b.name, err)
			}
			c.Broker, c.Burst = r.at.kind, b.name
			rounds[b.name] = append(rounds[b.name], c)
			r.result.Bursts = append(r.result.Bursts, c)
			_, _ = fmt.Fprintf(os.Stderr, "%-10s %-12s %-10s %d of %d answered in %.2f s\n",
				c.Broker, wlSale, b.name, c.Answered(), c.Requests, c.Seconds)
		}
	}
	r.judgeBursts(rounds)
	return nil
}

// warmBrokerWithTrades is warmBroker for a workload that is too short to warm up the broker itself.
func (r *runner) warmBrokerWithTrades(ctx context.Context) (err error) {
	if r.at.kind != brokerKafka || r.at.warm {
		return nil
	}
	d, err := r.deployOne(ctx, "warm-up", characters(r.o.Characters))
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	return r.warmBroker(ctx, d, trade(pair, r.o.Characters))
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
		d.close(ctx, &err)
		if !b.baseline {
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
	c, err := d.release(ctx, crowd, requests, choose(b.callers > 0, b.callers, len(requests)), environment)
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
	if !b.baseline {
		return r.deploy(ctx, environment, data, func(c *nodeConfig) {
			c.TokenKey = keyFile
			c.Partitions = r.o.partitionsFor(choose(b.shared, 2, 1))
		})
	}
	dsn, err := r.database(ctx, environment+"-"+r.at.kind)
	if err != nil {
		return nil, err
	}
	if err := execute(ctx, dsn, saleSchema); err != nil {
		return nil, err
	}
	return r.newDeployment(ctx, sysService, dsn, nodeConfig{DSN: dsn, TokenKey: keyFile, SkipLocked: b.skipLocked}, data)
}

// openSale creates the seats, and brings the servers into the state in which a burst finds them.
func (d *deployment) openSale(ctx context.Context, b burst) error {
	if err := d.resize(1); err != nil {
		return err
	}
	if err := sale.Open(ctx, d.conns[0], sale.Event); err != nil {
		return err
	}
	// Wait until the database has the seats. Otherwise, a restarted process would restore them from the log.
	if err := d.auditSale(ctx, sale.NewCrowd()); err != nil {
		return err
	}
	if _, err := d.db.Exec(ctx, "VACUUM ANALYZE"); err != nil {
		return err
	}
	syscall.Sync() // flush the broker's dirty pages now, or they would delay PostgreSQL's fsync calls
	if b.restart == nil {
		return nil
	}
	if err := d.resize(0); err != nil {
		return err
	}
	b.restart(&d.cfg)
	if err := d.cfg.prepare(ctx, d.logger); err != nil {
		return err
	}
	active := max(d.cfg.Active, 1)
	if err := d.resize(active); err != nil || b.cold {
		return err
	}
	if err := d.activate(ctx, active); err != nil {
		return err
	}
	return d.await(ctx, "the seats are cached", func(all []usage) bool {
		instances, preloading := 0, 0
		for _, u := range all {
			instances += u.Processor.Instances
			preloading += u.Processor.Preloading
		}
		return instances >= sale.Seats && preloading == 0
	})
}

// release sends the requests, spread over the servers, and waits until all have returned.
func (d *deployment) release(ctx context.Context, crowd *sale.Crowd, requests []sale.Request, callers int, name string) (burstCell, error) {
	before, err := d.usage()
	if err = errors.Join(err, d.profile(d.servers[0].child, name, false)); err != nil {
		return burstCell{}, err
	}
	began := time.Now()
	err = all(ctx, len(requests), callers, func(ctx context.Context, i int) error {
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
		err := crowd.Audit(ctx, d.db)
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

// judgeBursts records the ratios of the bursts that have run, given the results of each by round.
func (r *runner) judgeBursts(rounds map[string][]burstCell) {
	for _, name := range burstNames() {
		if len(rounds[name]) == 0 {
			continue
		}
		// These two use the worst round, because a median would hide a collapse.
		answered, loads := 1.0, uint64(0)
		for _, c := range rounds[name] {
			answered = min(answered, float64(c.Answered())/float64(c.Requests))
			loads = max(loads, c.Loads)
		}
		r.record(ratio{Name: fmt.Sprintf("sale, %s: answered / requests", name), Target: 1}, answered)
		if name == "warm" {
			r.record(ratio{Name: "sale, warm: loads + 1", Target: 1, Less: true}, float64(loads+1))
		}
	}
	for _, c := range []struct {
		of, against string
		// byTime compares the durations, and otherwise the commits per second.
		byTime bool
		target float64
	}{
		{"warm", "pgx", true, 0},
		{"warm", "pgx-skip", true, 0},
		{"restart", "warm", true, 2},
		{"no-preload", "pgx", true, 2},
		{"two", "two-110", false, 0.8},
		{"keyed", "keyed-110", false, 0.8},
		{"keyed", "warm", false, 0.7},
		{"log", "warm", false, 0},
	} {
		var values []float64
		for i := range min(len(rounds[c.of]), len(rounds[c.against])) {
			a, b := rounds[c.of][i], rounds[c.against][i]
			if b.Succeeded > 0 { // JSON has no infinity
				values = append(values, choose(c.byTime, a.Seconds/b.Seconds, a.rate()/b.rate()))
			}
		}
		if len(values) > 0 {
			name := fmt.Sprintf("sale, %s: %s / %s", c.of, choose(c.byTime, "time", "commits per second"), c.against)
			r.record(ratio{Name: name, Target: c.target, Less: c.byTime}, values...)
		}
	}
}

// printBursts writes a table of the bursts, and examples of their errors.
func printBursts(out io.Writer, cells []burstCell) error {
	if len(cells) == 0 {
		return nil
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', tabwriter.AlignRight)
	_, _ = fmt.Fprintln(w, "broker\tburst\trequests\tanswered\trefusals\tshed\ttimed out\tfailed\ttime s\tcommits/s\t"+
		"server CPU s\trestarts\treplays\thops\tloads\t")
	for _, c := range cells {
		_, _ = fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%.2f\t%.0f\t%.2f\t%d\t%d\t%d\t%d\t\n",
			c.Broker, c.Burst, c.Requests, c.Answered(), c.Refused, c.Shed, c.TimedOut, c.Failed, c.Seconds, c.rate(),
			c.CPUSeconds, c.Restarts, c.Replays, c.Hops, c.Loads)
	}
	if err := w.Flush(); err != nil {
		return err
	}
	for _, c := range cells {
		for _, example := range c.Examples {
			_, _ = fmt.Fprintf(out, "%s: %s\n", c.Burst, example)
		}
	}
	return nil
}
