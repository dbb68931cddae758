package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"syscall"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/processor"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// writeChanges writes count consecutive changes for each instance to the character storage topic,
// with sequence numbers and cut reports as a processor would write them. Each batch of changes is
// one cut number.
func (r *runner) writeChanges(ctx context.Context, cfg nodeConfig, instances, count int) error {
	p := cfg.platform()
	published, err := registry.Current(ctx, node.Stream(p, "bench", r.logger), p.Names())
	if err != nil {
		return err
	}
	names := topology.NewNames(published.GetConfig())
	topic := names.StorageTopic(concernName)
	producer, err := kafka.NewProducer(node.Stream(p, "bench", r.logger))
	if err != nil {
		return err
	}
	defer producer.Close()
	numbers := make([]uint64, cfg.Partitions)
	rnd := r.rnd(1)
	id := txn.NewID()
	const batch = 5000
	records := make([]logrecord.Record, 0, batch)
	// cutNumber is the cut number of the next changes. It equals the offset of the last report in the
	// cut topic.
	var cutNumber uint64
	report := func() error {
		e := &rkcyv1.CutReport{CutNumber: cutNumber, Closes: true, TimeMs: time.Now().UnixMilli()}
		for i, number := range numbers {
			e.Partitions = append(e.Partitions, &rkcyv1.PartitionReport{
				Concern: concernName, Generation: names.Generation(concernName), Epoch: 1, Writer: 1, Changes: number,
				Partition: int32(i), Count: int32(len(numbers)), //nolint:gosec // the values are too small to overflow
			})
		}
		_, err := processor.WriteReport(ctx, producer, names.CutTopic(), e)
		return err
	}
	flush := func() error {
		if _, err := producer.Deliver(ctx, logrecord.AggregateChanges(records)).Wait(ctx); err != nil {
			return err
		}
		records = records[:0]
		cutNumber++
		return report()
	}
	// Write the first two cut reports as a processor would: one that announces its takeover of the
	// partitions, and one, from the empty flush, that begins the cut number of the first changes.
	if err := report(); err != nil {
		return err
	}
	if err := flush(); err != nil {
		return err
	}
	for i := range instances {
		c := newCharacter(i, playerID(i))
		for version := range count {
			c.Currency.Gold = rnd.Int64N(startGold)
			value, err := proto.Marshal(c)
			if err != nil {
				return err
			}
			raw, err := proto.Marshal(&rkcyv1.Change{
				//nolint:gosec // the value is too small to overflow
				Key: c.GetId(), After: &rkcyv1.Instance{Value: value, Version: uint64(version) + 1}, TxnId: id[:],
				Origin: choose(version == 0, rkcyv1.Origin_ORIGIN_CREATED, rkcyv1.Origin_ORIGIN_UNSPECIFIED),
				//nolint:gosec // a small number, distinct so that no change looks like a duplicate
				CutNumber: cutNumber, Attempt: 1, Visit: uint32(i*count + version),
			})
			if err != nil {
				return err
			}
			at := logrecord.PartitionFor([]byte(c.GetId()), int32(cfg.Partitions)) //nolint:gosec // the value is too small to overflow
			numbers[at]++
			records = append(records, logrecord.Record{
				Topic: topic, Partition: at, Key: []byte(c.GetId()), Value: raw, Sequence: numbers[at],
			})
		}
		if len(records) >= batch {
			if err := flush(); err != nil {
				return err
			}
		}
	}
	return flush()
}

// storage measures the storage worker alone.
func (r *runner) storage(ctx context.Context, kind, bootstrap string) (err error) {
	cfg, err := r.nodeConfig(ctx, "storage", kind, bootstrap, node.Roles{Storage: true})
	if err != nil {
		return err
	}
	const perInstance = 2
	rows := r.o.Changes / perInstance
	if err := r.writeChanges(ctx, cfg, rows, perInstance); err != nil {
		return err
	}
	var ready storageReady
	//nolint:gosec // the value is never negative
	c, err := startChild("storage", storageConfig{Node: cfg, Changes: uint64(rows * perInstance)}, &ready)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	s := storageCell{Broker: kind, Changes: rows * perInstance, Rows: rows, Seconds: ready.Took.Seconds(), Batches: ready.Batches}
	s.RowRate = float64(rows) / s.Seconds
	u, err := c.usage()
	if err != nil {
		return err
	}
	s.RSS, s.CPUPer = u.PeakRSSBytes, float64(u.CPU.Microseconds())/float64(rows)
	r.result.Storage = append(r.result.Storage, s)
	_, _ = fmt.Fprintf(os.Stderr, "%-10s storage worker alone  %8.0f rows/s\n", kind, s.RowRate)
	return nil
}

// backlog measures the storage worker alone on what real trades have left in the log: two changes each, and their outcome
// and idempotency records. Every character trades once, so that no changes can be combined.
func (r deployer) backlog(ctx context.Context) (err error) {
	trades := max(r.o.Changes/4, 1)
	d, err := r.deployOne(ctx, wlBacklog, characters(2*trades))
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	d.cfg.Roles = node.Roles{Edge: true, Processor: true}
	if err := errors.Join(d.resize(0), d.resize(1)); err != nil {
		return err
	}
	if err := d.preloaded(ctx, 2*trades); err != nil {
		return err
	}
	err = all(ctx, trades, scaleInFlight, func(ctx context.Context, i int) error {
		next := func(*rand.Rand, int) (a, b int) { return 2 * i, 2*i + 1 }
		return d.operation(trade(next, 2*trades))(ctx, i, r.rnd(uint64(i))) //nolint:gosec // the value is never negative
	})
	if err != nil {
		return err
	}
	syscall.Sync() // flush the broker's dirty pages now, or they would delay PostgreSQL's fsync calls

	// The idle processor keeps running, because it may still have to report the last cut.
	var ready storageReady
	c, err := startChild("storage", storageConfig{Node: d.cfg, Changes: uint64(2 * trades)}, &ready) //nolint:gosec // as above
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.stop()) }()
	r.record(ratio{Name: "storage worker alone: trades/s from a backlog, all rows distinct", Absolute: true},
		float64(trades)/ready.Took.Seconds())
	return d.audit(ctx)
}
