package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/jackc/pgx/v5"
	"golang.org/x/sync/errgroup"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

const (
	lagInFlight   = 64
	lagProcessors = 3
	// probeInterval is the time between the writes whose lag is measured.
	probeInterval = 20 * time.Millisecond
	// probePoll is the interval at which the database is polled for those writes, and thus the
	// resolution of a sample.
	probePoll = 10 * time.Millisecond
)

// lagCell records how far the database is behind under a steady load.
type lagCell struct {
	Broker     string `json:"broker"`
	Processors int    `json:"processors"`
	// TradeRate is the load, in trades per second.
	TradeRate float64 `json:"trades_per_second"`
	// Lag summarizes the delays between a write's response and its visibility to SQL queries.
	Lag measured `json:"lag"`
}

// String describes the load and the lag.
func (l lagCell) String() string {
	return fmt.Sprintf("processors: %d, %.0f trades/s, %d probes: p50 %.0f ms, p99 %.0f ms, at most %.0f ms",
		l.Processors, l.TradeRate, l.Lag.Ops, ms(l.Lag.P50), ms(l.Lag.P99), ms(l.Lag.Max))
}

// lags measures the lag of the database during trades, with one processor and with several.
func (r *runner) lags(ctx context.Context, kind, bootstrap string) error {
	cfg, err := r.nodeConfigOf(ctx, "lag", kind, bootstrap, r.o.partitionsFor(lagProcessors), node.Roles{Processor: true, Storage: true})
	if err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) (err error) {
		if err := createCharacters(ctx, g.client, r.o.Characters+1); err != nil { // probeLag writes to the extra character
			return err
		}
		if err := g.measureLag(ctx, cfg.DSN, 1); err != nil {
			return err
		}
		var others []*child
		defer func() {
			for _, c := range others {
				err = errors.Join(err, c.stop())
			}
		}()
		processors := min(lagProcessors, cfg.Partitions)
		cfg.Active = processors
		if err := cfg.prepare(ctx, r.logger); err != nil {
			return err
		}
		for range processors - 1 {
			other, err := g.client.meet(cfg)
			if err != nil {
				return err
			}
			c, err := startChild("node", other, nil)
			if err != nil {
				return err
			}
			others = append(others, c)
		}
		if _, err := r.shares(ctx, cfg, processors); err != nil {
			return err
		}
		if err := g.measureLag(ctx, cfg.DSN, processors); err != nil {
			return err
		}
		return checkSums(ctx, g.client, r.o.Characters)
	})
}

// measureLag probes the database while callers trade, and adds a cell to the result.
func (g *gameRun) measureLag(ctx context.Context, dsn string, processors int) error {
	// Start with warm caches, and without the backlog of the setup.
	if err := checkSums(ctx, g.client, g.o.Characters); err != nil {
		return err
	}
	if _, err := g.lag.drain(ctx); err != nil {
		return err
	}
	conn, err := pgx.Connect(ctx, dsn)
	if err != nil {
		return err
	}
	defer func() { _ = conn.Close(ctx) }()
	// The callers keep trading until the last probe has arrived.
	stop := make(chan struct{})
	cell := lagCell{Broker: g.kind, Processors: processors}
	both, running := errgroup.WithContext(ctx)
	both.Go(func() error {
		trades, err := loadUntil(running, lagInFlight, stop, tradeOp(g.client, g.o.Characters))
		cell.TradeRate = trades.Rate
		return err
	})
	both.Go(func() error {
		defer close(stop)
		sleep(running, g.o.Warm)
		lags, err := g.probeLag(running, conn)
		if err == nil {
			cell.Lag, err = summary(lags, g.o.Duration)
		}
		return err
	})
	if err := both.Wait(); err != nil {
		return err
	}
	g.result.Lags = append(g.result.Lags, cell)
	_, _ = fmt.Fprintf(os.Stderr, "%-10s lag of the database  %s\n", g.kind, cell)
	return nil
}

// probeLag writes to one character at regular intervals, and returns, for each write, the delay between
// its response and its appearance in the character's row.
func (g *gameRun) probeLag(ctx context.Context, conn *pgx.Conn) (lags []time.Duration, err error) {
	ctx, cancel := context.WithTimeout(ctx, g.o.Duration+time.Minute)
	defer cancel()
	id := characterID(g.o.Characters)
	type write struct {
		balance  int64
		answered time.Time
	}
	writes := make(chan write, g.o.Duration/probeInterval+1) // holds every probe write, so polling never blocks the writer
	both, ctx := errgroup.WithContext(ctx)
	both.Go(func() error {
		defer close(writes)
		for end := time.Now().Add(g.o.Duration); time.Now().Before(end); sleep(ctx, probeInterval) {
			c, err := g.client.fund(ctx, &rpgv1.FundCharacterRequest{Id: id, Currency: &rpgv1.Currency{Gold: 1}})
			if err != nil {
				return err
			}
			writes <- write{c.GetCurrency().GetGold(), time.Now()}
		}
		return nil
	})
	both.Go(func() error {
		var stored int64
		for w := range writes {
			for stored < w.balance {
				sleep(ctx, probePoll)
				if err := conn.QueryRow(ctx, `SELECT (currency ->> 'gold')::bigint FROM character WHERE id = $1`,
					id).Scan(&stored); err != nil {
					return fmt.Errorf("wait for a write to reach the database: %w", err)
				}
			}
			lags = append(lags, time.Since(w.answered))
		}
		return nil
	})
	err = both.Wait()
	return lags, err
}
