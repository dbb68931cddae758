package processor

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// KeyLoader reads completed idempotency records from a database. It must be safe for concurrent use.
type KeyLoader interface {
	// LoadKeys returns the records of keys that were written within the window,
	// and the start of the window by the database's clock. Errors are as for Load.
	LoadKeys(ctx context.Context, keys []string, window time.Duration) (found map[string]*rkcyv1.IdempotencyRecord, since time.Time, err error)
	// ScanKeys calls add with the index terms of at least all rows that have hash terms
	// and belong to the partition or to another generation.
	ScanKeys(ctx context.Context, generation uint32, partition int32, add func(terms []int64)) error
}

const (
	keyScanTimeout = 10 * time.Minute
	keyScanPause   = time.Second // after a failed scan
)

// keyScan rebuilds the filter of one partition in the background. A worker runs one at a time.
type keyScan struct {
	scan   *engine.KeyScan
	cancel context.CancelFunc
	done   chan struct{}
}

// database implements engine.Database with the worker's Loader.
type database struct{ w *worker }

func (d database) Load(concern string, keys []string) engine.Rows {
	ctx, cancel := context.WithTimeout(d.w.base, d.w.cfg.LoadTimeout)
	defer cancel()
	return d.w.p.load(ctx, concern, keys)
}

func (d database) LoadKeys(keys []string, window time.Duration) engine.KeyLookup {
	ctx, cancel := context.WithTimeout(d.w.base, d.w.cfg.LoadTimeout)
	defer cancel()
	found, since, err := d.w.cfg.Loader.LoadKeys(ctx, keys, window)
	if err != nil {
		err = unread(d.w.cfg.Logger, "idempotency records", len(keys), err)
	}
	return engine.KeyLookup{Found: found, Since: since, Err: err}
}

// finishedKeyScan returns the running scan if it has ended, and otherwise nil.
func (w *worker) finishedKeyScan() *engine.KeyScan {
	s := w.keyScan
	if s == nil {
		return nil
	}
	if s.scan.Obsolete() {
		s.cancel()
	}
	select {
	case <-s.done:
		w.keyScan = nil
		return s.scan
	default:
		return nil
	}
}

// startKeyScan starts the next scan that is due, unless one is running.
func (w *worker) startKeyScan() {
	if w.keyScan != nil {
		return
	}
	scan := w.engine.NextKeyScan()
	if scan == nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.base, keyScanTimeout)
	done := make(chan struct{})
	w.keyScan = &keyScan{scan, cancel, done}
	w.wg.Go(func() {
		defer close(done)
		defer cancel()
		if err := w.cfg.Loader.ScanKeys(ctx, scan.Generation, scan.Partition.Partition, scan.Add); err != nil {
			w.cfg.Logger.Debug("cannot scan idempotency keys; retrying", "topic", scan.Partition.Topic, "partition", scan.Partition.Partition, "error", err)
			scan.Failed = true
			select {
			case <-time.After(keyScanPause):
			case <-ctx.Done():
			}
		}
	})
}
