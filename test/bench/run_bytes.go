package main

import (
	"context"
	"fmt"
	"time"
)

const (
	// bytesCharacters is large enough that two trades in a batch rarely share a character, which would compress well.
	bytesCharacters = 100_000
	// bytesRate and bytesDuration define the light load, at which batches and rows hold few transactions.
	bytesRate     = 100
	bytesDuration = time.Minute

	// outcomeBytes is the size of the platform's tables that grow with every transaction, including their indexes.
	outcomeBytes = `SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint FROM pg_class
WHERE relkind = 'r' AND relname LIKE 'rkcy\_%' AND relname NOT IN ('rkcy_position', 'rkcy_applied_offset')`
)

// bytes measures what a keyed trade adds to Kafka and to the platform's own tables, at a light and at full load.
func (r deployer) bytes(ctx context.Context) (err error) {
	d, err := r.deploy(ctx, wlBytes, characters(bytesCharacters), preload)
	if err != nil {
		return err
	}
	defer d.close(ctx, &err)
	if err := d.resize(1); err != nil {
		return err
	}
	if err := d.preloaded(ctx, bytesCharacters); err != nil {
		return err
	}
	op := d.operation(trade(pair, bytesCharacters))
	err = d.bytesOf(ctx, fmt.Sprintf("%d per second", bytesRate), func() error {
		_, err := openLoad(ctx, bytesRate, r.o.Seed, bytesDuration, op)
		return err
	})
	if err != nil {
		return err
	}
	return d.bytesOf(ctx, fmt.Sprintf("%d in flight", scaleInFlight), func() error {
		_, err := load(ctx, scaleInFlight, r.o.Seed, 0, r.o.Duration, nil, op)
		return err
	})
}

// bytesOf runs a load, and records the bytes per acknowledged trade.
func (d *deployment) bytesOf(ctx context.Context, name string, run func() error) error {
	var log, tables, trades [2]int64
	for i, step := range []func() error{func() error { return nil }, run} {
		err := step()
		if err == nil {
			err = d.audit(ctx)
		}
		sleep(ctx, 2*time.Second) // for the last checkpoint
		if err == nil {
			log[i], _, err = d.written(ctx)
		}
		if err == nil {
			err = d.db.QueryRow(ctx, outcomeBytes).Scan(&tables[i])
		}
		if err != nil {
			return err
		}
		trades[i] = d.acknowledged.Load()
	}
	n := float64(trades[1] - trades[0])
	d.record(ratio{Name: "trade, " + name + ": bytes in Kafka", Target: 1000, Less: true}, float64(log[1]-log[0])/n)
	d.record(ratio{Name: "trade, " + name + ": bytes in the platform's tables", Target: 345, Less: true}, float64(tables[1]-tables[0])/n)
	return nil
}
