package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit/pgstandby"
)

// publishedAccounts is the number of accounts in SpacetimeDB's transfer benchmark.
const publishedAccounts = 100_000

// characters returns the dataset for trades in the rpg.
func characters(n int) dataset {
	return dataset{
		app: appRPG, rows: n, insert: insertCharacters,
		audit: "SELECT (sum(rkcy_version - 1) / 2)::bigint, sum((currency ->> 'gold')::bigint)::bigint FROM character",
	}
}

// accounts returns the dataset for transfers.
func accounts(n int) dataset {
	return dataset{
		app: appBank, rows: n,
		insert: "INSERT INTO account (id, balance, rkcy_version, rkcy_time) SELECT i, 1000000000, 1, now() " +
			"FROM generate_series(0, $1::bigint - 1) AS i",
		audit: "SELECT (sum(rkcy_version - 1) / 2)::bigint, sum(balance)::bigint FROM account",
	}
}

// trade returns a request for a trade between the characters that pick chooses among the first n.
func trade(pick picker, n int) call {
	return func(ctx context.Context, conn grpc.ClientConnInterface, rnd *rand.Rand) error {
		a, b := pick(rnd, n)
		return tradeBetween(ctx, func(ctx context.Context, in *rpgv1.TradeRequest) (*rpgv1.TradeResponse, error) {
			return rpgv1.NewRpgServiceClient(conn).Trade(ctx, in)
		}, rnd, a, b)
	}
}

// comparison is a workload whose rate is compared between two systems.
type comparison struct {
	name     string
	inFlight int
	call     call
	// target is the ratio that the platform should reach, or 0.
	target float64
}

// withService starts a platform with one node and the handwritten service, both with the rows of a dataset in memory.
func (r deployer) withService(ctx context.Context, name string, data dataset, f func(ours, theirs *deployment) error) (err error) {
	ours, err := r.deployOne(ctx, name, data)
	if err != nil {
		return err
	}
	defer ours.close(ctx, &err)
	theirs, err := r.deployService(ctx, name, data)
	if err != nil {
		return err
	}
	defer theirs.close(ctx, &err)
	return f(ours, theirs)
}

// againstService compares the platform with the handwritten service in each workload.
func (r deployer) againstService(ctx context.Context, name string, data dataset, workloads []comparison) error {
	return r.withService(ctx, name, data, func(ours, theirs *deployment) error {
		return r.alternate(ctx, ours, theirs, workloads)
	})
}

// alternate measures each workload on two deployments in turn, and records the ratio of their rates.
func (r deployer) alternate(ctx context.Context, ours, theirs *deployment, workloads []comparison) error {
	if err := r.warmBroker(ctx, ours, workloads[0].call); err != nil {
		return err
	}
	for _, w := range workloads {
		var ratios []float64
		for range r.o.Rounds {
			a, err := ours.cell(ctx, w.name, w.inFlight, w.call)
			if err != nil {
				return err
			}
			b, err := theirs.cell(ctx, w.name, w.inFlight, w.call)
			if err != nil {
				return err
			}
			ratios = append(ratios, a.Rate/b.Rate)
		}
		r.record(ratio{Name: fmt.Sprintf("%s, %d in flight: rate / %s", w.name, w.inFlight, sysService), Target: w.target}, ratios...)
	}
	return nil
}

// warmBroker puts load on Apache Kafka if no platform has done so yet. Until the JVM has compiled the code that a
// platform exercises, it takes much of a core for that.
func (r deployer) warmBroker(ctx context.Context, d *deployment, c call) error {
	if r.at.kind != brokerKafka || r.at.warm {
		return nil
	}
	r.at.warm = true
	return d.warm(ctx, r.o.BrokerWarm, c)
}

// The workloads of the headline comparison.
const (
	uniformTrade = "trade, uniform"
	skewedTrade  = "trade, Zipf"
)

// service compares trades in the rpg with the handwritten service.
func (r deployer) service(ctx context.Context) error {
	n := r.o.Characters
	var workloads []comparison
	for _, inFlight := range r.o.InFlight {
		workloads = append(workloads, comparison{uniformTrade, inFlight, trade(pair, n), choose(inFlight == scaleInFlight, 4.0, 0)})
	}
	return r.againstService(ctx, wlService, characters(n),
		append(workloads, comparison{skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 10}))
}

// published compares the workloads that SpacetimeDB and TigerBeetle publish results for with the handwritten service.
func (r deployer) published(ctx context.Context) error {
	const n = publishedAccounts
	return r.againstService(ctx, wlPublished, accounts(n), []comparison{
		{"transfer, uniform", scaleInFlight, transfer(pair, n), 3},
		{"transfer, Zipf", scaleInFlight, transfer(bothSidesZipf, n), 10},
		{"transfer, one hot account", scaleInFlight, transfer(oneHotAccount, n), 0},
	})
}

// replicated compares the platform on three brokers with the handwritten service on PostgreSQL with a synchronous standby.
// The platform writes to the same PostgreSQL.
func (r deployer) replicated(ctx context.Context) (err error) {
	if r.at.kind != brokerKafka {
		return nil
	}
	own := deployer{runner: new(*r.runner)}
	own.dir = filepath.Join(r.dir, wlReplicated)
	if err := os.Mkdir(own.dir, 0o755); err != nil { //nolint:gosec // the database's user must be able to traverse the directory
		return err
	}
	own.pg, err = startPostgres(ctx, own.dir, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, own.pg.Stop()) }()
	standby, err := pgstandby.Start(ctx, own.pg)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, standby.Stop()) }()
	own.pgPID, err = postgresPID(own.dir)
	if err != nil {
		return err
	}
	own.at, err = startKafka(ctx, 3, own.dir, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, own.at.stop()) }()
	n := r.o.Characters
	return own.againstService(ctx, wlReplicated, characters(n), []comparison{
		{"replicated " + uniformTrade, scaleInFlight, trade(pair, n), 3},
		{"replicated " + skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 0},
	})
}
