package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/testkit/apachekafka"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgstandby"
)

// zoneRoundTrip is the round-trip time between two zones.
const zoneRoundTrip = 2 * time.Millisecond

// The workloads between zones.
const (
	zonesHotTrades     = "Three zones, hot keys"
	zonesUniformTrades = "Three zones, uniform keys"
	zonesOrdinaryLoad  = "Three zones, " + ordinaryLoad
	// zonesLocalPrimary is the ordinary load on a baseline that runs in the zone of its primary.
	zonesLocalPrimary = "the same, in the primary's zone"
)

// zonesSteadyTrades names a fixed rate of trades with uniform keys.
func zonesSteadyTrades(rate int) string {
	return fmt.Sprintf("Three zones, %s trades per second", withCommas(rate))
}

// zones measures the deployment that we recommend, against baselines that also survive the loss of a zone.
//
//	callers ─ server ─ the journal's leader ═ two followers
//	                 ═ PostgreSQL's primary ═ a synchronous standby
//
// Each ═ crosses between zones. On both sides, a commit waits until the replicas have it in memory; PostgreSQL's primary
// also syncs its disk. The platform has a standby process too, to which no caller connects.
//
// The platform knows its zone, and commits to the broker there. Operators can likewise keep a service in the zone of its
// primary, which saves it a round trip for each statement.
// The baselines get that advantage when rates are compared. The ordinary load shows both places.
func (r *runner) zones(ctx context.Context) error {
	if r.o.Broker != brokerKafka {
		logf("skipped, because it needs a cluster of Apache Kafka")
		return nil
	}
	return r.withZones(ctx, func(z *runner) error {
		if err := z.warmBrokerWithTrades(ctx); err != nil {
			return err
		}
		if err := z.tradesInZones(ctx); err != nil {
			return err
		}
		return z.ordinaryInZones(ctx)
	})
}

// inZones reports whether r belongs to the workload "zones".
func (r *runner) inZones() bool { return r.remotePG != "" }

// withZones calls f with a runner that has replicated servers of its own.
func (r *runner) withZones(ctx context.Context, f func(*runner) error) (err error) {
	z := &runner{o: r.o, dir: filepath.Join(r.dir, wlZones), logger: r.logger, result: r.result}
	if err := os.Mkdir(z.dir, 0o755); err != nil { //nolint:gosec // the database's user must be able to traverse the directory
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(z.dir)) }()
	var network zoneNetwork
	defer func() { err = errors.Join(err, network.stop()) }()

	// Kafka's followers do not sync their disks before they confirm, so the standby need not either.
	z.pg, err = startPostgres(ctx, z.dir, "remote_write", z.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, z.pg.Stop()) }()
	z.remotePG, err = network.reach(z.pg.Addr())
	if err != nil {
		return err
	}
	standby, err := pgstandby.StartVia(ctx, z.pg, z.remotePG)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, standby.Stop()) }()
	z.pgPIDs, err = postgresPIDs(z.pg, standby.Server)
	if err != nil {
		return err
	}
	if err := z.checkRoundTrips(ctx); err != nil {
		return err
	}

	cluster := apachekafka.Config{Brokers: 3, Properties: apachekafka.RecommendedTiming(), Zones: true, Advertise: network.reach}
	z.at, err = startKafka(ctx, cluster, z.dir, z.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, z.at.stop()) }()
	return f(z)
}

// checkRoundTrips records how long a query and a commit take on the idle database. It fails if they are faster than
// the network allows, which would mean that a connection bypasses it, or that commits do not wait for the standby.
func (r *runner) checkRoundTrips(ctx context.Context) (err error) {
	dsn, err := r.database(ctx, "probe")
	if err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(ctx)) }()
	if _, err := conn.Exec(ctx, "CREATE TABLE probe ()"); err != nil {
		return err
	}
	for i, statement := range []string{"SELECT 1", "INSERT INTO probe DEFAULT VALUES"} {
		m, err := load(ctx, 1, r.o.Seed, 0, time.Second, nil, func(ctx context.Context, _ int, _ *rand.Rand) error {
			_, err := conn.Exec(ctx, statement)
			return err
		})
		if err != nil {
			return err
		}
		if least := time.Duration(i+1) * zoneRoundTrip; m.P50 < least {
			return fmt.Errorf("%s took %v between zones, but should take at least %v", statement, m.P50, least)
		}
		r.record("Three zones: ms for "+statement, ms(m.P50))
	}
	return nil
}

// tradesInZones compares the highest rates, and then measures what lower rates cost the platform.
func (r *runner) tradesInZones(ctx context.Context) error {
	o, uniform := r.o, trade(pair, r.o.Rows)
	return r.withService(ctx, wlTrades, o.Rows, func(ours, theirs *deployment) error {
		if err := theirs.moveService(r.remotePG, r.pg.Addr()); err != nil {
			return err
		}
		for _, c := range []comparison{
			{name: zonesUniformTrades, pick: pair, inFlight: scaleInFlight, duration: o.Duration},
			{name: zonesHotTrades, pick: bothSidesZipf, inFlight: scaleInFlight, duration: o.Duration},
		} {
			if err := r.compare(ctx, c, ours, theirs, nil); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
		for _, rate := range []int{100, 1000} {
			_, err := ours.measure(ctx, zonesSteadyTrades(rate), func() (measured, error) {
				return openLoad(ctx, rate, maxOutstanding, o.Seed, o.Duration/2, ours.operation(uniform))
			})
			if err != nil {
				return err
			}
		}
		return ours.checkNoFailover()
	})
}

// checkNoFailover fails if the callers' server is not the active one. Their requests would then have had an extra hop.
func (d *deployment) checkNoFailover() error {
	i, err := d.active()
	if err == nil && i != 0 {
		return errors.New("the standby has taken over during the measurement")
	}
	return err
}

// moveService restarts the handwritten service with another address of its database.
func (d *deployment) moveService(from, to string) error {
	d.cfg.DSN = strings.Replace(d.cfg.DSN, from, to, 1)
	return d.restartService(0, defaultConnections)
}

// ordinaryInZones measures the ordinary load, with the baseline outside and inside the zone of its primary.
func (r *runner) ordinaryInZones(ctx context.Context) error {
	n := r.o.fewRows()
	return r.withService(ctx, wlHTTP, n, func(ours, theirs *deployment) error {
		for range r.o.Rounds {
			if err := ordinaryRounds(ctx, zonesOrdinaryLoad, n, ours, theirs); err != nil {
				return err
			}
			if err := theirs.moveService(r.remotePG, r.pg.Addr()); err != nil {
				return err
			}
			if err := theirs.ordinaryRound(ctx, zonesLocalPrimary, n); err != nil {
				return err
			}
			if err := theirs.moveService(r.pg.Addr(), r.remotePG); err != nil {
				return err
			}
		}
		return nil
	})
}

// zoneNetwork holds the proxies through which servers are reached from other zones. It is safe for concurrent use.
type zoneNetwork struct {
	mu      sync.Mutex
	proxies []*child
}

// reach returns the address at which other zones reach the server that listens on addr.
func (n *zoneNetwork) reach(addr string) (string, error) {
	var ready proxyReady
	c, err := startChild("proxy", proxyConfig{Target: addr, Delay: zoneRoundTrip / 2}, &ready)
	if err != nil {
		return "", err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.proxies = append(n.proxies, c)
	return ready.Addr, nil
}

func (n *zoneNetwork) stop() (err error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, c := range n.proxies {
		err = errors.Join(err, c.stop())
	}
	return err
}
