package writer

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

const (
	// parkAfter is how long a row that is refused holds up its partition. What it refers
	// to may be on its way. Where something is parked already nobody waits.
	parkAfter = time.Second
	// parkedMax is how many instances of a Concern are parked. Where a target refuses more,
	// the fault is not theirs, and the partition waits.
	parkedMax = 1000
	// resumeMax is the longest time between two attempts to write what is parked.
	resumeMax = time.Minute
)

// refused finds out which change it is that the target refuses, and parks its instance.
// What is not the fault of a single row holds up its partition.
func (w *Writer) refused(parts []*writerPartition, err error) {
	change, known := errors.AsType[*storage.ChangeError](err)
	at := 0
	if known {
		at = max(0, slices.IndexFunc(parts, func(p *writerPartition) bool { return w.partition(p.tp) == change.Partition }))
	} else if len(parts) > 1 {
		w.alone = true
		return
	}
	p := parts[at]
	if !errors.Is(err, storage.ErrRefused) || len(w.parked) >= parkedMax ||
		len(w.parked) == 0 && p.most == 0 && (p.held.ok() || time.Since(p.held.since) < parkAfter) {
		w.hold(p, err)
		return
	}
	w.free(p)
	switch {
	case known:
		w.park(p, change.Key, err)
	case p.tried == 1:
		w.park(p, p.pending[0].GetKey(), err)
	default:
		p.most, w.alone = p.tried/2, true
	}
}

// park sets the changes of an instance aside from now on. The next batch does.
func (w *Writer) park(p *writerPartition, key string, err error) {
	w.parked[key] = err.Error()
	w.resume = retryState{}
	w.resume.next(resumeMax, err)
	w.cfg.Logger.Error("an instance is parked: the target refuses its row; all others go on", "concern", w.cfg.Concern, "key", key,
		"topic", p.tp.Topic, "partition", p.tp.Partition, "error", err)
}

// readParked reads which instances are parked.
func (w *Writer) readParked(ctx context.Context) error {
	all, err := w.cfg.Target.Parked(ctx)
	if err != nil {
		return err
	}
	before := len(w.parked)
	w.parked = map[string]string{}
	for _, p := range all {
		if p.Concern == w.cfg.Concern {
			w.parked[p.Key] = p.Reason
		}
	}
	if before > 0 && len(w.parked) == 0 {
		w.cfg.Logger.Info("nothing is parked any more", "concern", w.cfg.Concern)
	}
	return nil
}

// resumeParked tries again to write what is parked, now and then. Nobody waits for it.
func (w *Writer) resumeParked(ctx context.Context) {
	if !w.away.ok() {
		return
	}
	select {
	case <-w.resumed:
		ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
		defer cancel()
		if err := w.readParked(ctx); err != nil {
			w.failed(ctx, err)
			return
		}
		w.resumed = nil
	default:
	}
	if len(w.parked) == 0 || w.resumed != nil || !w.resume.over() || ctx.Err() != nil {
		return
	}
	w.resume.next(resumeMax, storage.ErrRefused)
	resumed := make(chan struct{})
	w.resumed = resumed
	w.background.Go(func() {
		defer close(resumed)
		ctx, cancel := context.WithTimeout(ctx, resumeMax)
		defer cancel()
		if _, err := w.cfg.Target.Resume(ctx); err != nil {
			w.cfg.Logger.Debug("what is parked could not be tried again", "concern", w.cfg.Concern, "error", err)
		}
	})
}
