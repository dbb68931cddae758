package main

import (
	"context"
	"fmt"

	"github.com/rocketcycle/rocketcycle/internal/node"
)

// history measures the cost of the transaction history, by running trades on one node that has it
// enabled and on one that does not.
func (r *runner) history(ctx context.Context, kind, bootstrap string) error {
	var cfgs []nodeConfig
	for i, kept := range []string{"0s", ""} {
		cfg, err := r.nodeConfig(ctx, fmt.Sprintf("history%d", i), kind, bootstrap, node.AllRoles())
		if err != nil {
			return err
		}
		cfg.History = kept
		cfgs = append(cfgs, cfg)
	}
	return r.beside(ctx, cfgs, kind, func(runs []*gameRun) error {
		return r.trading(ctx, runs, func(i int, g *gameRun) error {
			return g.cell(ctx, sysRocketcycle, historyWorkload(i == 1), scaleInFlight, tradeOp(g.client, r.o.Characters))
		})
	})
}

func historyWorkload(on bool) string { return wlHistory + choose(on, " on", " off") }

// judgeHistory adds the ratio of trade throughput with the history to throughput without it, using
// the medians over all rounds.
func (r *result) judgeHistory(broker string, add func(ratio)) {
	compare := func(of func(cell) float64) float64 {
		return r.median(broker, historyWorkload(true), of) / r.median(broker, historyWorkload(false), of)
	}
	if r.median(broker, historyWorkload(false), cell.cpu) > 0 {
		add(ratio{
			Broker: broker, Name: "trade, with history: rate / without",
			Value: compare(func(c cell) float64 { return c.Rate }), Target: 0.95,
			Note: fmt.Sprintf("CPU %.2f", compare(cell.cpu)),
		})
	}
}
