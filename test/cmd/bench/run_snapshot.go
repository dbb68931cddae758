package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
)

// snapshots measures trade throughput while snapshot queries scan a large table. Each snapshot must
// show the exact total of gold, despite the concurrent trades.
func (r *runner) snapshots(ctx context.Context, kind, bootstrap string) error {
	cfg, err := r.nodeConfig(ctx, "snapshot", kind, bootstrap, node.AllRoles())
	if err != nil {
		return err
	}
	if err := addCharacters(ctx, cfg.DSN, max(r.o.Characters, choose(r.o.Quick, 20_000, 1_000_000))); err != nil {
		return err
	}
	sum := fmt.Sprintf("SELECT sum((currency->>'gold')::bigint) = count(*) * %d FROM character", startGold)
	conn, err := pgx.Connect(ctx, cfg.DSN)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	if _, err := conn.Exec(ctx, "VACUUM ANALYZE character"); err != nil { // otherwise autovacuum would run during the measurement
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) error {
		if err := g.warm(ctx); err != nil {
			return err
		}
		open := func() error { return g.querySnapshot("SELECT true FROM pg_sleep(1)") }
		exact := func() error { return g.querySnapshot(sum) }
		plain := func() error { return conn.QueryRow(ctx, sum).Scan(nil) }
		if err := errors.Join(
			g.tradeBeside(ctx, "an open snapshot", 20, 0.9, open),
			g.tradeBeside(ctx, "the sum of a snapshot, shared cores", 8, 0, exact),
			g.tradeBeside(ctx, "a plain sum, shared cores", 8, 0, plain),
		); err != nil {
			return err
		}
		err := splitCores(r.pgPID, append([]int{os.Getpid(), g.node.cmd.Process.Pid}, r.at.pids...), func() error {
			return errors.Join(
				g.tradeBeside(ctx, "a plain sum, PostgreSQL on its own cores", 30, 0, plain),
				g.tradeBeside(ctx, "the sum of a snapshot, PostgreSQL on its own cores", 40, 0.9, exact),
			)
		})
		if errors.Is(err, errors.ErrUnsupported) {
			r.logger.Warn("snapshots are measured on shared cores only: this machine cannot dedicate cores to PostgreSQL")
			return nil
		}
		return err
	})
}

func (g *gameRun) querySnapshot(sql string) error {
	_, err := g.node.ask(request{Op: opSnapshot, SQL: sql})
	return err
}

// tradeBeside compares trade throughput while a query runs with throughput during the second that
// follows the query. It averages over the given number of such pairs, which cancels out variations
// in the machine's speed.
func (g *gameRun) tradeBeside(ctx context.Context, what string, pairs int, target float64, query func() error) error {
	var trades atomic.Int64
	var trading errgroup.Group
	stop, trade := make(chan struct{}), tradeOp(g.client, g.o.Characters)
	trading.Go(func() error {
		_, err := loadUntil(ctx, hotInFlight, stop, func(ctx context.Context, caller int, rnd *rand.Rand) error {
			defer trades.Add(1)
			return trade(ctx, caller, rnd)
		})
		return err
	})
	pause := func() error {
		sleep(ctx, time.Second)
		return ctx.Err()
	}
	var count, seconds [2]float64 // index 0: during the query; index 1: during the pause
	pairs = choose(g.o.Quick, 1, pairs)
	err := pause()
	for i := 0; i < 2*pairs && err == nil; i++ {
		before, began := trades.Load(), time.Now()
		err = choose(i%2 == 0, query, pause)()
		count[i%2] += float64(trades.Load() - before)
		seconds[i%2] += time.Since(began).Seconds()
	}
	close(stop)
	if err = errors.Join(err, trading.Wait()); err != nil {
		return err
	}
	with, without := count[0]/seconds[0], max(count[1], 1)/seconds[1]
	note := fmt.Sprintf("%.0f/s and %.0f/s; %d queries of %.2f s", with, without, pairs, seconds[0]/float64(pairs))
	g.result.Snapshots = append(g.result.Snapshots, ratio{
		Broker: g.kind, Name: "trade during " + what + ": rate / without", Value: with / without, Target: target, Note: note,
	})
	_, _ = fmt.Fprintf(os.Stderr, "%-10s trades with and without %s: %s\n", g.kind, what, note)
	return nil
}

// checkSnapshot runs sql in a snapshot, and returns an error unless the query's result is true.
func checkSnapshot(ctx context.Context, database postgres.Reader, sql string) error {
	return database.Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		var ok bool
		if err := tx.QueryRow(ctx, sql).Scan(&ok); err != nil || ok {
			return err
		}
		return fmt.Errorf("snapshot query returned false: %s", sql)
	})
}

func (r *result) judgeSnapshots(broker string, add func(ratio)) {
	for _, s := range r.Snapshots {
		if s.Broker == broker {
			add(s)
		}
	}
}
