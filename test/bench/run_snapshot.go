package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	"github.com/rocketcycle/rocketcycle/pkg/storage/postgres"
)

// Cells of the snapshot workload. The second one costs what a sum does if PostgreSQL has cores of its own.
const (
	snapshotNone = wlSnapshot + " none"
	snapshotOpen = wlSnapshot + " open"
	snapshotSum  = wlSnapshot + " sum"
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
	checks := map[string]string{
		snapshotOpen: "SELECT true FROM pg_sleep(2)",
		snapshotSum:  fmt.Sprintf("SELECT sum((currency->>'gold')::bigint) = count(*) * %d FROM character", startGold),
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) error {
		for range rounds {
			for _, name := range []string{snapshotNone, snapshotOpen, snapshotSum} {
				if err := g.tradeBeside(ctx, name, checks[name]); err != nil {
					return err
				}
			}
		}
		return nil
	})
}

// tradeBeside measures trades while the node runs a check again and again, if there is one.
func (g *gameRun) tradeBeside(ctx context.Context, name, check string) error {
	trading, stop := context.WithCancel(ctx)
	checked := make(chan error, 1)
	go func() {
		var err error
		for check != "" && err == nil && trading.Err() == nil {
			_, err = g.node.ask(request{Op: opSnapshot, SQL: check})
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
	if without := rate(snapshotNone); without > 0 {
		add(ratio{Broker: broker, Name: "trade, a snapshot is always open: rate / without", Value: rate(snapshotOpen) / without, Target: 0.9})
		add(ratio{Broker: broker, Name: "trade, a snapshot is always summed: rate / without", Value: rate(snapshotSum) / without, Target: 0.9})
	}
}
