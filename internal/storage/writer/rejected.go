package writer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

const (
	// rejectAfter is how long a row that is refused holds up its partition. What it refers
	// to may be on its way. Where something is parked already nobody waits.
	rejectAfter = time.Second
	// maxRejected is how many instances of a Concern are parked. Where a target refuses more,
	// the fault is not theirs, and the partition waits.
	maxRejected = 1000
	// maxRetryInterval is the longest time between two attempts to write what is parked.
	maxRetryInterval = time.Minute
)

// handlePermanent finds out which change it is that the target refuses, and parks its instance.
// What is not the fault of a single row holds up its partition.
func (w *Writer) handlePermanent(parts []*partition, err error) {
	change, known := errors.AsType[*storage.ChangeError](err)
	at := 0
	if known {
		at = max(0, slices.IndexFunc(parts, func(p *partition) bool { return w.storagePartition(p.tp) == change.Partition }))
	} else if len(parts) > 1 {
		w.isolating = true
		return
	}
	p := parts[at]
	if !errors.Is(err, storage.ErrRejected) || len(w.rejected) >= maxRejected ||
		len(w.rejected) == 0 && p.batchLimit == 0 && (p.blockage.ok() || time.Since(p.blockage.since) < rejectAfter) {
		w.block(p, err)
		return
	}
	w.unblock(p)
	switch {
	case known:
		w.reject(p, change.Key, err)
	case p.batchSize == 1:
		w.reject(p, p.pending[0].GetKey(), err)
	default:
		p.batchLimit, w.isolating = p.batchSize/2, true
	}
}

// reject sets the changes of an instance aside from now on. The next batch does.
func (w *Writer) reject(p *partition, key string, err error) {
	w.rejected[key] = err.Error()
	w.rejectedRetry = backoff{}
	w.rejectedRetry.fail(maxRetryInterval, err)
	w.cfg.Logger.Error("an instance is parked: the target refuses its row; all others go on", "concern", w.cfg.Concern, "key", key,
		"topic", p.tp.Topic, "partition", p.tp.Partition, "error", err)
}

// loadRejected reads which instances are parked.
func (w *Writer) loadRejected(ctx context.Context) error {
	all, err := w.cfg.Target.RejectedRows(ctx)
	if err != nil {
		return err
	}
	before := len(w.rejected)
	w.rejected = map[string]string{}
	for _, p := range all {
		if p.Concern == w.cfg.Concern {
			w.rejected[p.Key] = p.Reason
		}
	}
	if before > 0 && len(w.rejected) == 0 {
		w.cfg.Logger.Info("nothing is parked any more", "concern", w.cfg.Concern)
	}
	return nil
}

// retryRejected tries again to write what is parked, now and then. Nobody waits for it.
func (w *Writer) retryRejected(ctx context.Context) {
	if !w.outage.ok() {
		return
	}
	select {
	case <-w.retryDone:
		ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
		defer cancel()
		if err := w.loadRejected(ctx); err != nil {
			w.noteOutage(ctx, err)
			return
		}
		w.retryDone = nil
	default:
	}
	if len(w.rejected) == 0 || w.retryDone != nil || !w.rejectedRetry.due() || ctx.Err() != nil {
		return
	}
	w.rejectedRetry.fail(maxRetryInterval, storage.ErrRejected)
	resumed := make(chan struct{})
	w.retryDone = resumed
	w.background.Go(func() {
		defer close(resumed)
		ctx, cancel := context.WithTimeout(ctx, maxRetryInterval)
		defer cancel()
		if _, err := w.cfg.Target.RetryRejected(ctx); err != nil {
			w.cfg.Logger.Debug("what is parked could not be tried again", "concern", w.cfg.Concern, "error", err)
		}
	})
}
