package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"

	"github.com/jackc/pgx/v5"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// stepsInFlight is the number of callers in the steps workload.
	stepsInFlight = 32
	// scaleInFlight is the number of callers in the other scaling workloads.
	scaleInFlight = 512
	// In the instances workload, most requests go to the first hotInstances instances, which stay
	// cached. The fraction coldShare of the requests goes to the other instances and misses the
	// cache.
	hotInstances  = 1000
	coldShare     = 0.01
	instanceCache = 1 << 20
)

// fundAll funds the characters with the given keys.
var fundAll = txn.NewFunction("bench.FundAll", func(tx txn.Tx, in *rkcyv1.IndexKeys) (*rkcyv1.Empty, error) {
	for _, key := range in.GetKeys() {
		rpgv1.Characters(tx).Fund(key, &rpgv1.Funds{Currency: &rpgv1.Currency{Faction_2: 1}})
	}
	return &rkcyv1.Empty{}, nil
})

// stepsOp funds several characters in one transaction, with one visit each. Each caller has its own
// characters, so there are no conflicts.
func stepsOp(c *client, steps int) operation {
	return func(ctx context.Context, caller int, _ *rand.Rand) error {
		in := &rkcyv1.IndexKeys{}
		for i := range steps {
			in.Keys = append(in.Keys, characterID(caller*steps+i))
		}
		_, err := txn.Do(ctx, c, txn.Invoke[*rkcyv1.Empty](fundAll, in))
		return err
	}
}

// steps measures transactions of increasing size.
func (g *gameRun) steps(ctx context.Context) error {
	for _, n := range g.o.Steps {
		if err := g.sized(ctx, wlSteps, n, stepsInFlight, stepsOp(g.client, n)); err != nil {
			return err
		}
	}
	return nil
}

// sized measures a scaling workload at one size, which is a number of steps, partitions or
// instances.
func (g *gameRun) sized(ctx context.Context, workload string, size, inFlight int, op operation) error {
	g.size = size
	defer func() { g.size = 0 }()
	if err := g.cell(ctx, sysRocketcycle, workload, inFlight, op); err != nil {
		return fmt.Errorf("%s %d: %w", workload, size, err)
	}
	return nil
}

// trading creates the characters on each node, and calls measure for the nodes in turn. It then
// checks that the total amount of money on each node is unchanged.
func (r *runner) trading(ctx context.Context, runs []*gameRun, measure func(i int, g *gameRun) error) error {
	for _, g := range runs {
		if err := createCharacters(ctx, g.client, r.o.Characters); err != nil {
			return err
		}
	}
	err := inTurns(runs, measure)
	for _, g := range runs {
		err = errors.Join(err, checkSums(ctx, g.client, r.o.Characters))
	}
	return err
}

// partitions measures trades with each number of partitions, on separate platforms.
func (r *runner) partitions(ctx context.Context, kind, bootstrap string) error {
	var cfgs []nodeConfig
	for _, n := range r.o.PartitionCounts {
		cfg, err := r.nodeConfigOf(ctx, fmt.Sprintf("partitions%d", n), kind, bootstrap, n, node.AllRoles())
		if err != nil {
			return err
		}
		cfgs = append(cfgs, cfg)
	}
	return r.beside(ctx, cfgs, kind, func(runs []*gameRun) error {
		return r.trading(ctx, runs, func(i int, g *gameRun) error {
			return g.sized(ctx, wlPartitions, r.o.PartitionCounts[i], scaleInFlight, tradeOp(g.client, r.o.Characters))
		})
	})
}

// instances measures how the throughput of the fund operation depends on the number of characters
// in the database, when the cache is small.
func (r *runner) instances(ctx context.Context, kind, bootstrap string) error {
	var cfgs []nodeConfig
	for _, n := range r.o.Instances {
		cfg, err := r.nodeConfig(ctx, fmt.Sprintf("instances%d", n), kind, bootstrap, node.AllRoles())
		if err != nil {
			return err
		}
		if err := addCharacters(ctx, cfg.DSN, n); err != nil {
			return err
		}
		cfg.CacheBytes = instanceCache
		cfgs = append(cfgs, cfg)
	}
	// Callers repeat the same random choices in every round. A cold instance picked that way would already
	// be cached from the previous round, so each pick of a cold instance gets a new seed from this
	// counter.
	var cold atomic.Uint64
	return r.beside(ctx, cfgs, kind, func(runs []*gameRun) error {
		return inTurns(runs, func(i int, g *gameRun) error {
			n := r.o.Instances[i]
			return g.sized(ctx, wlInstances, n, scaleInFlight, func(ctx context.Context, _ int, rnd *rand.Rand) error {
				i := rnd.IntN(hotInstances)
				if n > hotInstances && rnd.Float64() < coldShare {
					//nolint:gosec // a fixed seed makes the run reproducible
					i = hotInstances + rand.New(rand.NewPCG(r.o.Seed, cold.Add(1))).IntN(n-hotInstances)
				}
				_, err := g.client.fund(ctx, &rpgv1.FundCharacterRequest{Id: characterID(i), Currency: &rpgv1.Currency{Faction_2: 1}})
				return err
			})
		})
	})
}

// insertCharacters inserts $1 characters.
const insertCharacters = `INSERT INTO character (id, player_id, fullname, active, currency, rkcy_version, rkcy_time)
SELECT '00000000-0000-7000-8000-' || lpad(i::text, 12, '0'), '00000000-0000-7000-9000-' || lpad((i / 10)::text, 12, '0'),
	'Character ' || i, true, '{"gold":"1000000000","faction_0":"1000000000"}', 1, now()
FROM generate_series(0, $1::bigint - 1) AS i`

// addCharacters inserts n characters directly into the database, in the form that the storage
// worker would write.
func addCharacters(ctx context.Context, dsn string, n int) (err error) {
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, conn.Close(context.WithoutCancel(ctx))) }()
	for _, statement := range []string{insertCharacters, "VACUUM ANALYZE character", "CHECKPOINT"} {
		var args []any
		if strings.Contains(statement, "$1") {
			args = []any{n}
		}
		if _, err := conn.Exec(ctx, statement, args...); err != nil {
			return fmt.Errorf("%d characters: %w", n, err)
		}
	}
	return nil
}
