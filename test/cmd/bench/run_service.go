package main

import (
	"context"
	"fmt"
	"math/rand/v2"

	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
)

// startGold is the opening balance of each row, which is large enough that no request fails.
const startGold = 1_000_000_000

// characterID returns the id of character i. It has the same length as a generated id.
func characterID(i int) string {
	id := []byte("00000000-0000-7000-8000-000000000000") // Sprintf would take 4 % of the callers' time
	for at := len(id) - 1; i > 0; at, i = at-1, i/10 {
		id[at] += byte(i % 10)
	}
	return string(id)
}

// insertCharacters inserts $1 characters.
const insertCharacters = `INSERT INTO character (id, player_id, fullname, active, currency, rkcy_version, rkcy_time)
SELECT '00000000-0000-7000-8000-' || lpad(i::text, 12, '0'), '00000000-0000-7000-9000-' || lpad((i / 10)::text, 12, '0'),
	'Character ' || i, true, '{"gold":"1000000000","faction_0":"1000000000"}', 1, now()
FROM generate_series(0, $1::bigint - 1) AS i`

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
		_, err := rpgv1.NewRpgServiceClient(conn).Trade(ctx, &rpgv1.TradeRequest{
			Lhs: &rpgv1.TradeSide{CharacterId: characterID(a), Currency: &rpgv1.Currency{Gold: 1 + rnd.Int64N(5)}},
			Rhs: &rpgv1.TradeSide{CharacterId: characterID(b), Currency: &rpgv1.Currency{Faction_0: 1 + rnd.Int64N(3)}},
		})
		return err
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
func (r *runner) withService(ctx context.Context, name string, data dataset, f func(ours, theirs *deployment) error) (err error) {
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

// alternate measures each workload on two deployments in turn, and records the ratio of their rates.
func (r *runner) alternate(ctx context.Context, ours, theirs *deployment, workloads []comparison) error {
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
func (r *runner) warmBroker(ctx context.Context, d *deployment, c call) error {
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
func (r *runner) service(ctx context.Context) error {
	n := r.o.Characters
	var workloads []comparison
	for _, inFlight := range r.o.InFlight {
		workloads = append(workloads, comparison{uniformTrade, inFlight, trade(pair, n), choose(inFlight == scaleInFlight, 4.0, 0)})
	}
	workloads = append(workloads, comparison{skewedTrade, scaleInFlight, trade(bothSidesZipf, n), 10})
	return r.withService(ctx, wlService, characters(n), func(ours, theirs *deployment) error {
		return r.alternate(ctx, ours, theirs, workloads)
	})
}
