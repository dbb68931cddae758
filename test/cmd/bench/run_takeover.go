package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// takeoverCache is the new owner's cache size. It must hold all unflushed changes.
const takeoverCache = 640 << 20

// takeover measures the time to restore character partitions whose instances exist only in the storage topic, not
// yet in the database. It also measures how well the same node serves reads during the restore, by reading from
// the player Concern, whose partitions are empty and therefore restored quickly.
func (r *runner) takeover(ctx context.Context, kind, bootstrap string) (err error) {
	cfg, err := r.nodeConfig(ctx, "takeover", kind, bootstrap, node.Roles{Processor: true})
	if err != nil {
		return err
	}
	cfg.CacheBytes = takeoverCache
	if err := errors.Join(r.writeChanges(ctx, cfg, r.o.Takeover, 1), writeCheckpoints(ctx, cfg)); err != nil {
		return err
	}
	// Start and stop a first owner, so that the measured takeover starts from checkpoints that a
	// real processor wrote.
	former, err := startChild("node", cfg, nil)
	if err != nil {
		return err
	}
	if err := former.stop(); err != nil {
		return err
	}
	client, err := newClient(ctx, cfg, r.logger)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, client.close()) }()
	others := startOthers(ctx, client)
	var ready nodeReady
	c, err := startChild("node", cfg, &ready)
	served, othersErr := others.end()
	if err = errors.Join(err, othersErr); err != nil {
		if c != nil {
			err = errors.Join(err, c.stop())
		}
		return err
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	u, err := c.usage()
	if err != nil {
		return err
	}
	if u.Processor.Instances < r.o.Takeover {
		return fmt.Errorf("the processor restored %d instances, want at least %d", u.Processor.Instances, r.o.Takeover)
	}
	r.result.Takeovers = append(r.result.Takeovers, takeoverCell{
		Broker: kind, Instances: r.o.Takeover, Seconds: ready.Settled.Seconds(), SinceFirst: ready.SinceFirst.Seconds(),
		Restores: ready.Restores, RSS: u.PeakRSSBytes, CPUSeconds: u.CPU.Seconds(), CacheBytes: cfg.CacheBytes, Others: served,
	})
	_, _ = fmt.Fprintf(os.Stderr,
		"%-10s takeover of %d instances  %.2f s, CPU %.2f s; other partitions: %d reads, p99 %.1f ms, at most %.0f ms\n",
		kind, r.o.Takeover, ready.Settled.Seconds(), u.CPU.Seconds(), served.Ops, ms(served.P99), ms(served.Max))
	return nil
}

// others is a background load that reads players while the character partitions are being restored.
// It starts measuring once all player partitions respond, and runs until its end method is called.
type others struct {
	stop chan struct{}
	done chan struct{}
	m    measured
	err  error
}

func startOthers(ctx context.Context, c *client) *others {
	o := &others{stop: make(chan struct{}), done: make(chan struct{})}
	const callers, players = 4, 100
	read := func(ctx context.Context, i int) error {
		_, err := c.game.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: fmt.Sprintf("nobody-%d", i)})
		if e, ok := errors.AsType[*txn.Error](err); ok && e.Code == errcode.NotFound {
			return nil
		}
		return errors.Join(err, errors.New("reading a missing player did not return NOT_FOUND"))
	}
	ctx, cancel := context.WithCancelCause(ctx)
	go func() {
		defer close(o.done)
		o.err = all(ctx, players, players, read)
		if o.err != nil {
			return
		}
		o.m, o.err = loadUntil(ctx, callers, o.stop, func(ctx context.Context, _ int, rnd *rand.Rand) error {
			return read(ctx, rnd.IntN(players))
		})
	}()
	go func() {
		<-o.stop
		t := time.AfterFunc(10*time.Second, func() {
			cancel(errors.New("player reads were still running 10s after they were told to stop"))
		})
		<-o.done
		t.Stop()
		cancel(nil)
	}()
	return o
}

func (o *others) end() (measured, error) {
	close(o.stop)
	<-o.done
	return o.m, o.err
}

// writeCheckpoints writes the initial checkpoints, because processors reject a partition that has
// changes but no checkpoint.
func writeCheckpoints(ctx context.Context, cfg nodeConfig) error {
	p := cfg.platform()
	producer, err := kafka.NewProducer(node.Stream(p, "bench", nil))
	if err != nil {
		return err
	}
	defer producer.Close()
	to := engine.Topics{State: p.Names().StateTopic(concernName)}
	//nolint:gosec // the value is too small to overflow
	empty := engine.NewMover(engine.Move{To: to, Partitions: int32(cfg.Partitions)}, nil)
	_, err = producer.Deliver(ctx, empty.Checkpoints(nil)).Wait(ctx)
	return err
}
