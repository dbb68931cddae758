package writer

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/consistentcut"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// flowInterval is the time between two estimates of the backlog.
	flowInterval = 200 * time.Millisecond
	// probeAfter is the age at which an update counts as progress only if the database confirms that it is working.
	probeAfter = 500 * time.Millisecond
	// flowTimeout limits that query, and the sending of a notice.
	flowTimeout = time.Second
)

// ObservableTarget is a target that can tell a slow update from a blocked one.
type ObservableTarget interface {
	// IsUpdating reports whether the database answers, and is working on an update that waits for no other session.
	IsUpdating(ctx context.Context) bool
}

// flowBoard collects the input of flow control from the goroutine that writes, and the one that reads the cut topic.
// The writer reads that topic too, but not during an update, when it matters most.
type flowBoard struct {
	mu sync.Mutex
	// reported and written hold each partition's last sequence number, in the cut topic and in the target.
	reported, written map[storageapi.Partition]uint64
	// next has the counts since the last call of take.
	next flowSample
	// began is when the update in progress began.
	began time.Time
	// failing is set from a failed update until a successful one. The attempts in between are no progress.
	failing bool
	// delay is the current delay of new writes.
	delay time.Duration
}

// report adds a cut report.
func (b *flowBoard) report(r *rkcyv1.CutReport) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, own := range r.GetPartitions() {
		p := consistentcut.PartitionOf(own)
		before, known := b.reported[p]
		b.reported[p] = max(before, own.GetChanges())
		if known { // otherwise the number covers the partition's whole past
			b.next.committed += b.reported[p] - before
		}
	}
}

// setPosition records the applied offsets of the target.
func (b *flowBoard) setPosition(applied map[storageapi.Partition]storageapi.AppliedOffset) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.written = map[storageapi.Partition]uint64{}
	for p, at := range applied {
		b.written[p] = at.Number
	}
}

// beginUpdate records the start of an update with the given number of changes.
func (b *flowBoard) beginUpdate(changes uint64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.failing {
		b.next.inProgress, b.began = changes, time.Now()
	}
}

// endUpdate records the result of an update.
func (b *flowBoard) endUpdate(u *storageapi.Update, changes uint64, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.next.inProgress, b.failing = 0, err != nil
	if err != nil || b.written == nil { // a replay has no flow control
		return
	}
	b.next.applied += changes
	for p, at := range u.To.Applied {
		b.written[p] = at.Number
	}
}

// take returns the next sample, and when its update in progress began.
func (b *flowBoard) take() (s flowSample, began time.Time) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s, b.next = b.next, flowSample{inProgress: b.next.inProgress}
	for p, reported := range b.reported {
		s.unapplied += reported - min(reported, b.written[p])
	}
	return s, b.began
}

func (b *flowBoard) setDelay(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.delay = d
}

func (b *flowBoard) currentDelay() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.delay
}

// watchFlow runs flow control whenever this writer is the active one, until ctx ends.
func (w *Writer) watchFlow(ctx context.Context) {
	for supervise.Sleep(ctx, flowInterval) == nil {
		if !w.active.Load() {
			continue
		}
		if err := w.controlFlow(ctx); err != nil && ctx.Err() == nil {
			w.cfg.Logger.Debug("flow control has failed; retrying", "error", err) // status reports the brokers' outage
			_ = supervise.Sleep(ctx, w.cfg.RetryMax)
		}
	}
}

// controlFlow tells the edges to delay new writes while the target has a backlog. It returns when the writer stands by.
func (w *Writer) controlFlow(ctx context.Context) (err error) {
	reader, err := kafka.NewReader(w.cfg.Stream)
	if err != nil {
		return err
	}
	defer reader.Close()
	producer, err := kafka.NewLazyProducer(w.cfg.Stream)
	if err != nil {
		return err
	}
	defer producer.Close()
	w.flow.mu.Lock()
	w.flow.reported = map[storageapi.Partition]uint64{} // the reports in between were missed
	w.flow.mu.Unlock()
	defer w.flow.setDelay(0)

	var following sync.WaitGroup
	defer following.Wait()
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	following.Go(func() {
		cancel(reader.Follow(ctx, w.cutTopic, kafka.OffsetEnd, nil, func(r logrecord.Record) {
			report := &rkcyv1.CutReport{}
			if proto.Unmarshal(r.Value, report) == nil { // any other record only takes up its offset
				w.flow.report(report)
			}
		}))
	})

	var meter flowMeter
	warned := false
	for supervise.Sleep(ctx, flowInterval) == nil && w.active.Load() {
		s, began := w.flow.take()
		now := time.Now()
		// A blocked update is no progress. If it counted, an outage would look like an overload, and delay writes that
		// the processors can still accept.
		if s.inProgress > 0 && now.Sub(began) >= probeAfter && !w.isUpdating(ctx) {
			s.inProgress = 0
		}
		backlog := meter.observe(now, s)
		w.flow.setDelay(delayFor(backlog))
		if backlog < yieldBacklog { // the last notice expires by itself, as it must if this process dies
			continue
		}
		if err := w.notifyEdges(ctx, producer, delayFor(backlog)); err != nil && !warned && ctx.Err() == nil {
			w.cfg.Logger.Warn("the database is falling behind, but the edges cannot be told to delay writes", "error", err)
			warned = true
		}
	}
	return context.Cause(ctx)
}

func (w *Writer) isUpdating(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, flowTimeout)
	defer cancel()
	t, ok := w.cfg.Target.(ObservableTarget)
	return ok && t.IsUpdating(ctx)
}

// notifyEdges writes a notice to the response topic, which every edge follows.
func (w *Writer) notifyEdges(ctx context.Context, producer *kafka.Producer, delay time.Duration) error {
	value, err := proto.Marshal(&rkcyv1.Response{
		TxnId: make([]byte, len(txn.ID{})), FlowControl: &rkcyv1.FlowControl{DelayMs: quantity.CeilMs(delay)},
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, flowTimeout)
	defer cancel()
	_, err = producer.Deliver(ctx, []logrecord.Record{{Topic: w.names.ResponseTopic(), Value: value}}).Wait(ctx)
	return err
}
