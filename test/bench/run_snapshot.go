package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
)

// Cells of the snapshot workload, by what runs beside the trades.
const (
	snapshotNone  = wlSnapshot + " none"
	snapshotOpen  = wlSnapshot + " open"
	snapshotSum   = wlSnapshot + " sum"
	snapshotPlain = wlSnapshot + " plain sum" // the same query without a snapshot
	// apart ends the names of cells in which PostgreSQL has its own cores, as it has in production.
	apart = " apart"
)

// snapshots measures trades while one snapshot of a large table follows the other. Every sum must be exact.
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
	if _, err := conn.Exec(ctx, "VACUUM ANALYZE character"); err != nil { // or autovacuum does it during a cell
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) error {
		queries := map[string]func() error{
			snapshotOpen:  func() error { return g.querySnapshot("SELECT true FROM pg_sleep(2)") },
			snapshotSum:   func() error { return g.querySnapshot(sum) },
			snapshotPlain: func() error { return conn.QueryRow(ctx, sum).Scan(nil) },
		}
		measure := func(times int, suffix string, names ...string) error {
			for range times {
				for _, name := range names {
					if err := g.tradeBeside(ctx, name+suffix, queries[name]); err != nil {
						return err
					}
				}
				slices.Reverse(names) // a broker gets faster with time
			}
			return nil
		}
		if err := measure(rounds, "", snapshotOpen, snapshotNone, snapshotSum, snapshotPlain); err != nil {
			return err
		}
		err := splitCores(r.pgPID, []int{os.Getpid(), r.at.pid, g.node.cmd.Process.Pid}, func() error {
			return measure(choose(r.o.Quick, 1, 7), apart, snapshotNone, snapshotSum)
		})
		if errors.Is(err, errors.ErrUnsupported) {
			r.logger.Warn("snapshots are measured on shared cores only: PostgreSQL cannot have its own here")
			return nil
		}
		return err
	})
}

func (g *gameRun) querySnapshot(sql string) error {
	_, err := g.node.ask(request{Op: opSnapshot, SQL: sql})
	return err
}

// tradeBeside measures trades while a query runs again and again, if there is one.
func (g *gameRun) tradeBeside(ctx context.Context, name string, query func() error) error {
	trading, stop := context.WithCancel(ctx)
	checked := make(chan error, 1)
	go func() {
		var err error
		for query != nil && err == nil && trading.Err() == nil {
			err = query()
		}
		checked <- err
	}()
	c, err := g.measure(ctx, g.kind, sysRocketcycle, name, hotInFlight, nil, tradeOp(g.client, g.o.Characters))
	stop()
	if err = errors.Join(err, <-checked); err == nil {
		g.progress(c)
	}
	return err
}

// checkSnapshot returns an error unless a query of a snapshot returns true.
func checkSnapshot(ctx context.Context, database postgres.Reader, sql string) error {
	return database.Read(ctx, storage.Snapshot, func(tx postgres.Tx) error {
		var ok bool
		if err := tx.QueryRow(ctx, sql).Scan(&ok); err != nil || ok {
			return err
		}
		return fmt.Errorf("not true of a snapshot: %s", sql)
	})
}

// judgeSnapshots compares the cells, by the median of the rounds.
func (r *result) judgeSnapshots(broker string, add func(ratio)) {
	rate := func(name string) float64 { return r.median(broker, name, func(c cell) float64 { return c.Rate }) }
	compare := func(what, with, without string, target float64) {
		if rate(without) > 0 {
			add(ratio{Broker: broker, Name: "trade, " + what + ": rate / without", Value: rate(with) / rate(without), Target: target})
		}
	}
	compare("a snapshot is always open", snapshotOpen, snapshotNone, 0.9)
	compare("sums of snapshots, PostgreSQL on its own cores", snapshotSum+apart, snapshotNone+apart, 0.9)
	compare("sums of snapshots, shared cores", snapshotSum, snapshotNone, 0)
	compare("plain sums, shared cores", snapshotPlain, snapshotNone, 0)
}
