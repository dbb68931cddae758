package main

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"strings"
	"sync"
	"time"
)

const (
	// bytesCharacters is large enough that two trades in a batch rarely share a character, which would compress well.
	bytesCharacters = 100_000
	// bytesRate is the light load, at which batches and rows hold few transactions.
	bytesRate = 100

	// outcomeBytes is the size of the platform's tables that grow with every transaction, including their indexes.
	// It omits rkcy_index_entry, which the backfill of the dataset's index has emptied, and which shrinks whenever
	// autovacuum gets to it.
	outcomeBytes = `SELECT coalesce(sum(pg_total_relation_size(oid)), 0)::bigint FROM pg_class
WHERE relkind = 'r' AND relname LIKE 'rkcy\_%' AND relname NOT IN ('rkcy_position', 'rkcy_applied_offset', 'rkcy_index_entry')`
)

// bytes measures what a keyed trade adds to Kafka and to the platform's own tables, at a light and at full load.
func (r *runner) bytes(ctx context.Context) (err error) {
	if r.at.kind != brokerKafka {
		return errors.New("the workload reads the sizes of Apache Kafka's files; run it with -broker kafka")
	}
	n := min(r.o.Rows, bytesCharacters)
	d, err := r.deployOne(ctx, wlBytes, characters(n))
	if err != nil {
		return err
	}
	defer d.close(&err)
	// This also waits until the storage worker has indexed the rows.
	if err := d.audit(ctx); err != nil {
		return err
	}
	op := d.operation(trade(pair, n))
	err = d.bytesOf(ctx, fmt.Sprintf("%d per second", bytesRate), func() error {
		_, err := openLoad(ctx, bytesRate, maxOutstanding, r.o.Seed, 2*r.o.Duration, op)
		return err
	})
	if err != nil {
		return err
	}
	return d.bytesOf(ctx, "full load", func() error {
		_, err := load(ctx, scaleInFlight, r.o.Seed, 0, r.o.brief(), nil, op)
		return err
	})
}

// bytesOf runs a load, and records the bytes per acknowledged trade.
func (d *deployment) bytesOf(ctx context.Context, name string, run func() error) error {
	var before, after int64
	if err := d.db.QueryRow(ctx, outcomeBytes).Scan(&before); err != nil {
		return err
	}
	trades, added := d.acknowledged.Load(), d.watchLog()
	err := errors.Join(run(), d.audit(ctx))
	sleep(ctx, time.Second) // for the last checkpoint
	logged := added()
	if err := errors.Join(err, d.db.QueryRow(ctx, outcomeBytes).Scan(&after)); err != nil {
		return err
	}
	n := float64(d.acknowledged.Load() - trades)
	inKafka, inTables := float64(logged)/n, float64(after-before)/n
	if inKafka <= 0 || inTables <= 0 {
		return fmt.Errorf("%s: the measurement failed: a trade added %.0f bytes to Kafka and %.0f to the tables", name, inKafka, inTables)
	}
	d.record("bytes per trade at "+name+": Kafka", inKafka)
	d.record("bytes per trade at "+name+": the platform's tables", inTables)
	return nil
}

// watchLog returns a function that ends the watch, and returns the bytes that have been added to Apache Kafka's log.
func (d *deployment) watchLog() (added func() int64) {
	sizes := map[string]int64{}
	before := d.segmentBytes(sizes)
	stop := make(chan struct{})
	var watching sync.WaitGroup
	watching.Go(func() {
		for {
			select {
			case <-time.After(500 * time.Millisecond):
				d.segmentBytes(sizes)
			case <-stop:
				return
			}
		}
	})
	return sync.OnceValue(func() int64 {
		close(stop)
		watching.Wait()
		return d.segmentBytes(sizes) - before
	})
}

// segmentBytes updates the largest size that each of the broker's log segments has had, and returns their sum.
// Maintenance deletes journal segments within a minute, so the current size of the files would be too small.
func (d *deployment) segmentBytes(sizes map[string]int64) (sum int64) {
	_ = filepath.WalkDir(filepath.Join(d.dir, d.at.kind), func(path string, e fs.DirEntry, err error) error {
		path = strings.TrimSuffix(path, ".deleted")
		if err == nil && strings.HasSuffix(path, ".log") && strings.Contains(filepath.Base(filepath.Dir(path)), "-") {
			if info, err := e.Info(); err == nil {
				sizes[path] = max(sizes[path], info.Size())
			}
		}
		return nil
	})
	for _, size := range sizes {
		sum += size
	}
	return sum
}
