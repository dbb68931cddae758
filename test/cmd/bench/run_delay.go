package main

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"strings"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
)

// network is a simulated network between the servers of a deployment on one side, and PostgreSQL and the broker on the
// other. The zero value connects them directly.
type network struct{ direct, delayed endpoints }

// route returns cfg with the addresses that lead through the network.
func (n network) route(cfg nodeConfig) nodeConfig {
	cfg.DSN = strings.Replace(cfg.DSN, n.direct.Database, n.delayed.Database, 1)
	cfg.Bootstrap = strings.Replace(cfg.Bootstrap, n.direct.Broker, n.delayed.Broker, 1)
	return cfg
}

// delayedTrades compares trades with the handwritten service, when both reach their servers through a network.
func (r deployer) delayedTrades(ctx context.Context) error {
	return r.withNetwork(ctx, wlDelayedTrades, func(r deployer) error {
		n := r.o.Characters
		var workloads []comparison
		for _, inFlight := range r.o.InFlight {
			workloads = append(workloads, comparison{"delayed " + uniformTrade, inFlight, trade(pair, n), 0})
		}
		workloads = append(workloads, comparison{"delayed " + skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 0})
		return r.againstService(ctx, wlDelayedTrades, characters(n), workloads)
	})
}

// delayedSale runs the bursts of the sale through a network.
func (r deployer) delayedSale(ctx context.Context) error {
	return r.withNetwork(ctx, wlDelayedSale, func(r deployer) error { return r.sell(ctx, wlDelayedSale) })
}

// withNetwork calls f with a deployer whose deployments use a simulated network.
func (r deployer) withNetwork(ctx context.Context, workload string, f func(deployer) error) (err error) {
	dsn, err := url.Parse(r.pg.DSN())
	if err != nil {
		return err
	}
	if err := r.warmBrokerWithTrades(ctx); err != nil {
		return err
	}
	r.network.direct = endpoints{Database: dsn.Host, Broker: r.at.bootstrap}
	proxies, err := startChild("delay", r.network.direct, &r.network.delayed)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, proxies.stop()) }()
	if err := r.measureNetwork(ctx, workload); err != nil {
		return err
	}
	return f(r)
}

// measureNetwork records the delay that the network really adds. It uses the real clients, and so also notices if one
// of them bypasses a proxy.
func (r deployer) measureNetwork(ctx context.Context, workload string) error {
	direct := nodeConfig{DSN: r.pg.DSN(), Bootstrap: r.at.bootstrap}
	for _, server := range []struct {
		name string
		ping func(context.Context, nodeConfig) (float64, error)
	}{{"database", pingDatabase}, {"broker", pingBroker}} {
		near, err := server.ping(ctx, direct)
		if err != nil {
			return err
		}
		far, err := server.ping(ctx, r.network.route(direct))
		if err != nil {
			return err
		}
		if far < ms(roundTrip) {
			return fmt.Errorf("a round trip to the %s took only %.2f ms, so it has bypassed the proxy", server.name, far)
		}
		r.record(ratio{
			Name: fmt.Sprintf("%s: ms added to a round trip to the %s", workload, server.name), Less: true, Absolute: true,
		}, far-near)
	}
	return nil
}

// pingDatabase returns the median time of a trivial query, in ms.
func pingDatabase(ctx context.Context, cfg nodeConfig) (_ float64, err error) {
	db, err := pgx.Connect(ctx, cfg.DSN)
	if err != nil {
		return 0, err
	}
	defer func() { err = errors.Join(err, db.Close(ctx)) }()
	return medianTime(func() error { return db.Ping(ctx) })
}

// pingBroker returns the median time to append a record, in ms.
func pingBroker(ctx context.Context, cfg nodeConfig) (float64, error) {
	client := kafka.Config{Bootstrap: cfg.Bootstrap}
	admin, err := kafka.NewAdmin(client)
	if err != nil {
		return 0, err
	}
	defer admin.Close()
	if _, err := admin.EnsureTopics(ctx, []kafka.TopicSpec{{Name: "ping", Partitions: 1, Replication: 1}}); err != nil {
		return 0, err
	}
	producer, err := kafka.NewProducer(client)
	if err != nil {
		return 0, err
	}
	defer producer.Close()
	return medianTime(func() error { return producer.Send(ctx, "ping", 0, nil, []byte("ping")) })
}

// medianTime returns the median duration of many calls of f, in ms.
func medianTime(f func() error) (float64, error) {
	took := make([]float64, 501)
	for i := range took {
		began := time.Now()
		if err := f(); err != nil {
			return 0, err
		}
		took[i] = ms(time.Since(began))
	}
	return median(took), nil
}
