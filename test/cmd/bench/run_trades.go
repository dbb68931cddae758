package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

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

// characters returns the dataset for trades among n characters of the rpg. Its marker has two more.
func characters(n int) dataset {
	return dataset{
		app: appRPG, rows: n + 2, insert: insertCharacters,
		marker:        trade(func(*rand.Rand, int) (a, b int) { return n, n + 1 }, n),
		markerVersion: fmt.Sprintf("SELECT rkcy_version FROM character WHERE id = '%s'", characterID(n)),
		audit:         "SELECT (sum(rkcy_version - 1) / 2)::bigint, sum((currency ->> 'gold')::bigint)::bigint FROM character",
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
		_, err := rpgv1.NewRpgServiceClient(conn).Trade(ctx, tradeRequest(a, b, rnd))
		return err
	}
}

// tradeRequest returns a trade in which character a gives gold, and b gives faction coins.
func tradeRequest(a, b int, rnd *rand.Rand) *rpgv1.TradeRequest {
	return &rpgv1.TradeRequest{
		Lhs: &rpgv1.TradeSide{CharacterId: characterID(a), Currency: &rpgv1.Currency{Gold: 1 + rnd.Int64N(5)}},
		Rhs: &rpgv1.TradeSide{CharacterId: characterID(b), Currency: &rpgv1.Currency{Faction_0: 1 + rnd.Int64N(3)}},
	}
}

// withService starts a platform with one node and the handwritten service, both with n characters in memory.
func (r *runner) withService(ctx context.Context, name string, n int, f func(ours, theirs *deployment) error) (err error) {
	ours, err := r.deployOne(ctx, name, characters(n))
	if err != nil {
		return err
	}
	defer ours.close(&err)
	// This also waits until the storage worker has indexed the rows.
	if err := ours.audit(ctx); err != nil {
		return err
	}
	theirs, err := r.deployService(ctx, name, n)
	if err != nil {
		return err
	}
	defer theirs.close(&err)
	return f(ours, theirs)
}

// The workloads of the main comparison.
const (
	hotTrades      = "Trades, hot keys"
	uniformTrades  = "Trades, uniform keys"
	singleTrades   = "Trades, 1 caller"
	unlistedTrades = "Trades, no index on gold"
)

// comparison is a workload whose rate is compared between the platform and the baselines.
type comparison struct {
	name     string
	pick     picker
	inFlight int
	duration time.Duration
	// unlisted drops the index of the list by gold, which leaves no index on a column that a trade changes.
	unlisted bool
}

// trades is the main comparison: trades in the rpg against the handwritten service, with and without group commit, and
// against Tarantool.
func (r *runner) trades(ctx context.Context) error {
	o := r.o
	peer, err := r.startTarantool(ctx, o.Rows)
	if err != nil {
		return err
	}
	defer peer.close()
	return r.withService(ctx, wlTrades, o.Rows, func(ours, theirs *deployment) error {
		// Hot keys follow uniform ones, because in a running system they share the memory with rows that are rarely used.
		for _, c := range []comparison{
			{name: uniformTrades, pick: pair, inFlight: scaleInFlight, duration: o.Duration},
			{name: hotTrades, pick: bothSidesZipf, inFlight: scaleInFlight, duration: o.Duration},
			{name: singleTrades, pick: pair, inFlight: 1, duration: o.brief()},
			{name: unlistedTrades, pick: pair, inFlight: scaleInFlight, duration: o.Duration, unlisted: true},
		} {
			if err := r.compare(ctx, c, ours, theirs, peer); err != nil {
				return fmt.Errorf("%s: %w", c.name, err)
			}
		}
		return nil
	})
}

// compare measures a workload on the systems in turn, so that a change in the machine's speed affects them alike. peer
// may be nil.
func (r *runner) compare(ctx context.Context, c comparison, ours, theirs *deployment, peer *tarantoolPeer) error {
	call := trade(c.pick, r.o.Rows)
	if err := matchIndexes(ctx, ours, theirs, c.unlisted); err != nil {
		return err
	}
	batches, connections, err := theirs.tuneService(ctx, c)
	if err != nil {
		return err
	}
	var rowRates, rowLimits []float64
	for range r.o.Rounds {
		got, err := ours.closedLoop(ctx, c.name, c.inFlight, c.duration, call)
		if err != nil {
			return err
		}
		rowRates = append(rowRates, got.RowsPer*got.StoredRate)
		rowLimits = append(rowLimits, got.RowsPer/max(got.CPU.Database, 1)*1e6)
		if peer != nil && !c.unlisted { // it keeps its index on gold
			if err := errors.Join(peer.round(ctx, c), ours.settle(ctx)); err != nil {
				return err
			}
		}
		for _, committers := range []int{0, batches} {
			if err := theirs.restartService(committers, max(committers, connections)); err != nil {
				return err
			}
			if _, err := theirs.closedLoop(ctx, c.name, c.inFlight, c.duration, call); err != nil {
				return err
			}
		}
	}
	if c.name == uniformTrades || c.name == unlistedTrades {
		r.record(c.name+": rows that the storage worker writes per second", rowRates...)
		r.record(c.name+": the same per second of PostgreSQL's CPU time", rowLimits...)
	}
	return nil
}

// matchIndexes drops the index on gold on both sides if unlisted is set. It fails unless the two tables then have the same
// number of indexes, which catches a list that was added to the rpg but not to baselineTable.
func matchIndexes(ctx context.Context, ours, theirs *deployment, unlisted bool) error {
	const indexes = "FROM pg_indexes WHERE schemaname = 'public' AND tablename IN ('character', 'bench_character')"
	var counts [2]int
	for i, d := range []*deployment{ours, theirs} {
		if unlisted {
			var name string
			if err := d.db.QueryRow(ctx, "SELECT indexname "+indexes+" AND indexdef LIKE '%gold%'").Scan(&name); err != nil {
				return fmt.Errorf("find the index on gold: %w", err)
			}
			if _, err := d.db.Exec(ctx, "DROP INDEX "+name); err != nil {
				return err
			}
		}
		if err := d.db.QueryRow(ctx, "SELECT count(*) "+indexes).Scan(&counts[i]); err != nil {
			return err
		}
	}
	if counts[0] != counts[1] {
		return fmt.Errorf("the rpg's characters have %d indexes, and the baseline's %d; update baselineTable", counts[0], counts[1])
	}
	return nil
}

// tuneService returns the best number of concurrent batches for group commit, and the best size of the pool without it.
// Concurrent batches can use more of the database's cores, but they are smaller, and wait for each other's rows.
func (d *deployment) tuneService(ctx context.Context, c comparison) (committers, connections int, err error) {
	if c.inFlight == 1 {
		return 1, 1, nil
	}
	rate := func(committers, connections int) (float64, error) {
		if err := d.restartService(committers, connections); err != nil {
			return 0, err
		}
		m, err := load(ctx, c.inFlight, d.o.Seed, d.o.Warm, d.o.brief()/2, nil, d.operation(trade(c.pick, d.o.Rows)))
		return m.Rate, err
	}
	committers, err = d.tune(c.name, "concurrent batches", d.batchCounts(), func(n int) (float64, error) { return rate(n, n) })
	if err != nil {
		return 0, 0, err
	}
	connections, err = d.tune(c.name, "connections", d.poolSizes(), func(n int) (float64, error) { return rate(0, n) })
	if err != nil {
		return 0, 0, err
	}
	return committers, connections, d.settle(ctx)
}
