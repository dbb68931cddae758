package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
)

// processes measures trades between characters owned by different processes.
func (r *runner) processes(ctx context.Context, kind, bootstrap string) error {
	cfg, err := r.nodeConfigOf(ctx, "processes", kind, bootstrap, r.o.partitionsFor(2), node.Roles{Processor: true, Storage: true})
	if err != nil {
		return err
	}
	cfg.Active = 2
	if err := cfg.prepare(ctx, r.logger); err != nil {
		return err
	}
	return r.with(ctx, cfg, kind, func(g *gameRun) (err error) {
		if err := createCharacters(ctx, g.client, r.o.Characters); err != nil {
			return err
		}
		second, err := g.client.meet(cfg)
		if err != nil {
			return err
		}
		other, err := startChild("node", second, nil)
		if err != nil {
			return err
		}
		defer func() { err = errors.Join(err, other.stop()) }()
		shares, err := r.shares(ctx, cfg, 2)
		if err != nil {
			return err
		}
		if err := checkSums(ctx, g.client, r.o.Characters); err != nil { // this also warms the caches
			return err
		}
		if err := g.cell(ctx, sysRocketcycle, wlProcesses, 1, apartOp(g.client, shares)); err != nil {
			return err
		}
		return checkSums(ctx, g.client, r.o.Characters)
	})
}

// shares waits until the character partitions are divided among the given number of processes. For
// each process, it returns the indexes of the characters that the process owns.
func (r *runner) shares(ctx context.Context, cfg nodeConfig, processes int) ([][]int, error) {
	p := cfg.platform()
	admin, err := kafka.NewAdmin(node.Stream(p, "bench", r.logger))
	if err != nil {
		return nil, err
	}
	defer admin.Close()
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	group, topic := p.Names().ProcessGroup(), p.Names().ProcessTopic(concernName)
	for {
		groups, err := admin.DescribeGroups(ctx, []string{group})
		if err != nil {
			return nil, err
		}
		var shares [][]int
		for _, m := range groups[group].Members {
			var own []int
			//nolint:gosec // the value is too small to overflow
			owned := topology.SlotPartitions(m.Partitions, topic, int32(cfg.Partitions))
			for i := range r.o.Characters {
				//nolint:gosec // the value is too small to overflow
				at := logrecord.PartitionFor([]byte(characterID(i)), int32(cfg.Partitions))
				if slices.Contains(owned, logrecord.TopicPartition{Topic: topic, Partition: at}) {
					own = append(own, i)
				}
			}
			if len(own) > 0 {
				shares = append(shares, own)
			}
		}
		if len(shares) == processes {
			return shares, nil
		}
		sleep(ctx, 50*time.Millisecond)
		if ctx.Err() != nil {
			return nil, fmt.Errorf("the partitions are assigned to %d processes, want %d: %w", len(shares), processes, ctx.Err())
		}
	}
}

// apartOp trades between characters owned by different processes.
func apartOp(g *client, shares [][]int) operation {
	return func(ctx context.Context, _ int, rnd *rand.Rand) error {
		first := rnd.IntN(2)
		a, b := shares[first], shares[1-first]
		return tradeBetween(ctx, g.trade, rnd, a[rnd.IntN(len(a))], b[rnd.IntN(len(b))])
	}
}
