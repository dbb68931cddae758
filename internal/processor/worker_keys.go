package processor

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/idempotency"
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
	part   *partition
	cancel context.CancelFunc
	// done receives the filter, or nil if the scan failed.
	done chan *idempotency.Filter
}

func (w *worker) loadKeys(keys []string) keyLookup {
	ctx, cancel := context.WithTimeout(w.base, w.cfg.LoadTimeout)
	defer cancel()
	found, since, err := w.cfg.Loader.LoadKeys(ctx, keys, w.cfg.IdempotencyWindow())
	if err != nil {
		err = unread(w.cfg.Logger, "idempotency records", len(keys), err)
	}
	return keyLookup{found, since, err}
}

// scanKeys installs the result of the running scan, and starts the next one that is due.
func (w *worker) scanKeys() {
	if s := w.keyScan; s != nil {
		if w.engine.parts[s.part.tp] != s.part {
			s.cancel()
		}
		select {
		case scanned := <-s.done:
			w.engine.endKeyScan(s.part, scanned)
			w.keyScan = nil
		default:
			return
		}
	}
	p := w.engine.nextKeyScan()
	if p == nil {
		return
	}
	ctx, cancel := context.WithTimeout(w.base, keyScanTimeout)
	s, filter := &keyScan{p, cancel, make(chan *idempotency.Filter, 1)}, p.claims.completed.BeginScan()
	w.keyScan = s
	w.wg.Go(func() {
		defer cancel()
		if err := w.cfg.Loader.ScanKeys(ctx, p.concern.generation, p.tp.Partition, filter.Add); err != nil {
			w.cfg.Logger.Debug("cannot scan idempotency keys; retrying", "topic", p.tp.Topic, "partition", p.tp.Partition, "error", err)
			filter = nil
			select {
			case <-time.After(keyScanPause):
			case <-ctx.Done():
			}
		}
		s.done <- filter
	})
}
