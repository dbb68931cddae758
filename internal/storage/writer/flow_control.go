package writer

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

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
	// flowTimeout limits the sending of a notice.
	flowTimeout = time.Second
)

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
	// spacing is the current time between an edge's writes.
	spacing time.Duration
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

// take returns the next sample.
func (b *flowBoard) take() (s flowSample) {
	b.mu.Lock()
	defer b.mu.Unlock()
	s, b.next = b.next, flowSample{inProgress: b.next.inProgress}
	for p, reported := range b.reported {
		s.unapplied += reported - min(reported, b.written[p])
	}
	s.running = time.Since(b.began)
	return s
}

func (b *flowBoard) setSpacing(d time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.spacing = d
}

func (b *flowBoard) currentSpacing() time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.spacing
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

// controlFlow tells the edges to space out new writes while the target has a backlog. It returns when the writer stands by.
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
	defer w.flow.setSpacing(0)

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
	var previous time.Duration
	warned := false
	for supervise.Sleep(ctx, flowInterval) == nil && w.active.Load() {
		backlog, spacing := meter.observe(time.Now(), w.flow.take())
		w.flow.setSpacing(spacing)
		// A notice expires by itself, as it must if this process dies. But writes should not be refused until then.
		lifted := previous > 0 && spacing == 0
		previous = spacing
		if backlog < yieldBacklog && spacing == 0 && !lifted {
			continue
		}
		if err := w.notifyEdges(ctx, producer, spacing); err != nil && !warned && ctx.Err() == nil {
			w.cfg.Logger.Warn("the database is falling behind, but the edges cannot be told to slow down writes", "error", err)
			warned = true
		}
	}
	return context.Cause(ctx)
}

// notifyEdges writes a notice to the response topic, which every edge follows.
func (w *Writer) notifyEdges(ctx context.Context, producer *kafka.Producer, spacing time.Duration) error {
	value, err := proto.Marshal(&rkcyv1.Response{
		TxnId: make([]byte, len(txn.ID{})), FlowControl: &rkcyv1.FlowControl{SpacingNs: spacing.Nanoseconds()},
	})
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, flowTimeout)
	defer cancel()
	_, err = producer.Deliver(ctx, []logrecord.Record{{Topic: w.names.ResponseTopic(), Value: value}}).Wait(ctx)
	return err
}
