package writer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

const (
	// rejectAfter is how long a rejected row blocks its partition before it is set aside. The delay
	// helps if the row references another row that is about to be written. It is skipped if other
	// rows have already been set aside.
	rejectAfter = time.Second
	// maxRejected limits the number of rejected rows per Concern. If that many fail, the rows
	// themselves are probably not at fault, so the writer blocks the partition instead of setting
	// more aside.
	maxRejected = 1000
	// maxRetryInterval is the maximum time between retries of the rejected rows.
	maxRetryInterval = time.Minute
)

// handlePermanent handles a permanent error from a flush. It narrows the error down to one change,
// by bisection if necessary, and sets that change aside. An error that no single row caused blocks
// the partition.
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

// reject marks an instance as rejected. From the next batch on, its changes are set aside.
func (w *Writer) reject(p *partition, key string, err error) {
	w.rejected[key] = err.Error()
	w.rejectedRetry = backoff{}
	w.rejectedRetry.fail(maxRetryInterval, err)
	w.cfg.Logger.Error("the target rejected a row; it is set aside and will be retried", "concern", w.cfg.Concern, "key", key,
		"topic", p.tp.Topic, "partition", p.tp.Partition, "error", err)
}

// loadRejected reads the Concern's rejected rows from the target.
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
		w.cfg.Logger.Info("all rejected rows have been written", "concern", w.cfg.Concern)
	}
	return nil
}

// retryRejected periodically retries the rejected rows in the background.
func (w *Writer) retryRejected(ctx context.Context) {
	if !w.outage.ok() {
		return
	}
	select {
	case <-w.retryDone:
		ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
		defer cancel()
		if err := w.loadRejected(ctx); err != nil {
			w.reportOutage(ctx, err)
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
			w.cfg.Logger.Debug("cannot retry the rejected rows", "concern", w.cfg.Concern, "error", err)
		}
	})
}
