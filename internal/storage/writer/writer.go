package writer

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
)

// Config configures a Writer.
type Config struct {
	// Stream configures the Kafka clients.
	Stream kafka.Config
	// Group is the consumer group for this Concern and target.
	Group string
	// Concern is the name of the Concern whose changes are written.
	Concern string
	// Generation is the generation of the Concern's partitions that Topic belongs to.
	Generation uint32
	// Topic is the Concern's storage topic.
	Topic string
	// Target is the database to write to.
	Target storage.Target
	// TargetName identifies the target in metrics and traces.
	TargetName string
	// TracerProvider and MeterProvider, if set, receive the spans and metrics of flushes.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
	// BatchMax limits the number of changes in one flush, and so in memory. Default 20,000.
	BatchMax int
	// BatchBytes limits the total size of the changes in one flush. Default 16 MiB.
	BatchBytes int
	// Linger is the minimum time between flushes that are not full, so that an instance that
	// changes several times is written once. A change that follows an idle period is written
	// immediately. Under load the interval grows by Linger for every 1,000 changes in the last
	// flush, up to four times Linger. Default 100 ms.
	Linger time.Duration
	// ApplyTimeout limits the duration of one flush. Default 30 s.
	ApplyTimeout time.Duration
	// StopTimeout limits how long a flush in progress may continue after Run's context ends.
	// Default 5 s.
	StopTimeout time.Duration
	// RetryMax is the maximum backoff between attempts to write. Default 2 s.
	RetryMax time.Duration
	// SessionTimeout is the consumer group's session timeout. Default 6 s.
	SessionTimeout time.Duration
	Logger         *slog.Logger
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.BatchMax == 0 {
		c.BatchMax = 20_000
	}
	if c.BatchBytes == 0 {
		c.BatchBytes = 16 << 20
	}
	if c.Linger == 0 {
		c.Linger = 100 * time.Millisecond
	}
	if c.StopTimeout == 0 {
		c.StopTimeout = 5 * time.Second
	}
	if c.ApplyTimeout == 0 {
		c.ApplyTimeout = 30 * time.Second
	}
	if c.RetryMax == 0 {
		c.RetryMax = 2 * time.Second
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate returns an error that lists every invalid field.
func (c Config) Validate() error {
	var errs []error
	if c.Group == "" || c.Topic == "" || c.Concern == "" || c.Generation == 0 {
		errs = append(errs, errors.New("the fields Group, Topic, Concern and Generation are required"))
	}
	if c.Target == nil {
		errs = append(errs, errors.New("the field Target is required"))
	}
	if c.BatchMax < 0 || c.BatchBytes < 0 || c.Linger < 0 || c.ApplyTimeout < 0 || c.StopTimeout < 0 || c.RetryMax < 0 {
		errs = append(errs, errors.New("limits and timeouts must not be negative"))
	}
	return errors.Join(errs...)
}

// Writer applies the changes of one Concern to one target, as a member of a consumer group. It
// retries indefinitely while the database is unavailable, and never skips a change. Only Status is
// safe for concurrent use; the fields that are not atomic belong to the goroutine that calls Run.
type Writer struct {
	cfg   Config
	group *kafka.Group
	admin *kafka.Admin

	parts map[record.TopicPartition]*partition
	// outage tracks failures of the target as a whole.
	outage backoff
	// isolating is true while partitions are flushed one at a time, to find the one that fails.
	isolating bool
	// rejected holds the reason for each known rejected row, by key. Later changes to these
	// instances are set aside without an attempt to write them, which would delay the others.
	rejected      map[string]string
	rejectedRetry backoff
	// retryDone is closed when the background retry of the rejected rows ends. It is nil if none
	// has been started since the rejected rows were last loaded.
	retryDone  chan struct{}
	background sync.WaitGroup
	// nextFlush is the time until which changes accumulate, unless they fill a batch.
	nextFlush time.Time
	// uncommitted holds the applied offsets that have not yet been committed to the consumer group,
	// where processors read them.
	uncommitted map[record.TopicPartition]kafka.Position
	commitRetry backoff

	flushes   atomic.Uint64
	changes   atomic.Uint64
	failure   atomic.Pointer[Status] // only Failing, Unavailable and Stopped are set
	oldest    atomic.Pointer[time.Time]
	telemetry *instruments
}

// New returns a writer. Call Run to start it.
func New(cfg Config) (*Writer, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("storage writer: %w", err)
	}
	telemetry, err := newInstruments(cfg)
	if err != nil {
		return nil, fmt.Errorf("storage writer: %w", err)
	}
	return &Writer{
		cfg: cfg, telemetry: telemetry, parts: map[record.TopicPartition]*partition{}, uncommitted: map[record.TopicPartition]kafka.Position{},
	}, nil
}

// Status is a snapshot of a writer's progress and failures.
type Status struct {
	// Batches is the number of successful flushes, and Changes the number of changes in them.
	Batches, Changes uint64
	// Failing describes the current failures of the target, of partitions and of rows. It is empty
	// if there are none.
	Failing string
	// Unavailable is true while the target as a whole cannot be written.
	Unavailable bool
	// Stopped is the part of Failing that describes stopped partitions.
	Stopped string
	// Oldest is the log timestamp of the oldest change that has been read but not written, or zero
	// if there is none.
	Oldest time.Time
}

// Status returns the writer's current status. It is safe for concurrent use.
func (w *Writer) Status() Status {
	s := Status{Batches: w.flushes.Load(), Changes: w.changes.Load()}
	if f := w.failure.Load(); f != nil {
		s.Failing, s.Unavailable, s.Stopped = f.Failing, f.Unavailable, f.Stopped
	}
	if at := w.oldest.Load(); at != nil {
		s.Oldest = *at
	}
	return s
}

// Run writes changes until ctx ends, and then finishes the flush in progress and leaves the group.
// It may be called only once.
func (w *Writer) Run(ctx context.Context) error {
	admin, err := kafka.NewAdmin(w.cfg.Stream)
	if err != nil {
		return fmt.Errorf("storage writer: %w", err)
	}
	defer admin.Close()
	group, err := kafka.NewGroup(w.cfg.Stream, kafka.GroupConfig{
		Group: w.cfg.Group, Topics: []string{w.cfg.Topic}, SessionTimeout: w.cfg.SessionTimeout,
	}, w)
	if err != nil {
		return fmt.Errorf("storage writer: %w", err)
	}
	w.group, w.admin = group, admin
	defer w.background.Wait()
	for ctx.Err() == nil {
		if err := w.step(ctx); err != nil {
			return errors.Join(fmt.Errorf("storage writer: %w", err), group.Close())
		}
	}
	w.commit()
	return group.Close()
}

// Assigned implements kafka.Listener.
func (w *Writer) Assigned(tps []record.TopicPartition) {
	for _, tp := range tps {
		w.parts[tp] = &partition{tp: tp, paused: true}
	}
}

// Revoked implements kafka.Listener.
func (w *Writer) Revoked(tps []record.TopicPartition, _ bool) {
	for _, tp := range tps {
		delete(w.parts, tp)
		delete(w.uncommitted, tp)
	}
}

// step runs one iteration of the main loop: it starts partitions, reads, flushes and commits
// offsets.
func (w *Writer) step(ctx context.Context) error {
	if w.outage.due() {
		w.start(ctx)
	}
	if err := w.regulate(); err != nil {
		return err
	}
	if err := w.read(ctx); err != nil {
		return err
	}
	if w.outage.due() {
		w.flush(ctx)
	}
	w.retryRejected(ctx)
	w.commit()
	w.report()
	return nil
}

// start loads the applied offsets of the partitions that are new or must be restarted, and begins
// reading at them.
func (w *Writer) start(ctx context.Context) {
	var fresh []*partition
	var query []storage.Partition
	var tps []record.TopicPartition
	for _, p := range w.sorted() {
		if !p.started && p.blockage.due() {
			fresh, query, tps = append(fresh, p), append(query, w.storagePartition(p.tp)), append(tps, p.tp)
		}
	}
	if len(fresh) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
	defer cancel()
	offsets, err := w.cfg.Target.AppliedOffsets(ctx, query)
	if err != nil {
		w.reportOutage(ctx, fmt.Errorf("load the applied offsets: %w", err))
		return
	}
	if err := w.loadRejected(ctx); err != nil {
		w.reportOutage(ctx, err)
		return
	}
	low, err := w.admin.LowWatermarks(ctx, tps)
	if err != nil {
		w.reportOutage(ctx, err)
		return
	}
	high, err := w.admin.EndOffsets(ctx, tps)
	if err != nil {
		w.reportOutage(ctx, err)
		return
	}
	for i, p := range fresh {
		applied := offsets[query[i]]
		at := applied.Next
		if at < low[p.tp] || at > high[p.tp] {
			// The applied offset is outside the log. Block the partition, or the consumer would
			// silently start at another offset.
			w.block(p, fmt.Errorf("the target has applied %s[%d] up to offset %d, but the log holds offsets %d to %d: changes are missing, or the target was written from a different topic",
				p.tp.Topic, p.tp.Partition, at, low[p.tp], high[p.tp]))
			continue
		}
		if err := w.group.Start(p.tp, at); err != nil {
			w.reportOutage(ctx, err)
			return
		}
		w.unblock(p)
		*p = partition{tp: p.tp, started: true, position: applied, next: at, number: applied.Number}
		p.order.Begin(applied.Number)
		// Commit the offset to the group even if it is 0, because the database may have been
		// replaced by an empty one.
		w.uncommitted[p.tp] = kafka.AppliedPosition(record.AppliedOffset{Next: at, Number: applied.Number})
		w.cfg.Logger.Debug("storage partition started", "topic", p.tp.Topic, "partition", p.tp.Partition, "offset", at)
	}
	for _, p := range w.parts {
		if p.ready() {
			return // only a flush can show that the outage is over
		}
	}
	w.endOutage()
}

func (w *Writer) storagePartition(tp record.TopicPartition) storage.Partition {
	return storage.Partition{Concern: w.cfg.Concern, Generation: w.cfg.Generation, Partition: tp.Partition}
}

// regulate pauses the partitions that cannot accept more changes, and resumes the others.
func (w *Writer) regulate() error {
	var paused, resumed []record.TopicPartition
	for tp, p := range w.parts {
		pause := !p.started || p.corruption != nil || !w.outage.ok() || !p.blockage.ok()
		if p.paused == pause {
			continue
		}
		p.paused = pause
		if pause {
			paused = append(paused, tp)
		} else {
			resumed = append(resumed, tp)
		}
	}
	if err := w.group.Pause(paused...); err != nil {
		return err
	}
	return w.group.Resume(resumed...)
}

// pollSize is the number of records that are polled between checks of BatchBytes.
const pollSize = 16

// read polls for changes, up to one batch. It polls even while all partitions are paused, so that
// the member stays in its group.
func (w *Writer) read(ctx context.Context) error {
	changes, bytes := 0, 0
	for _, p := range w.parts {
		// Skip blocked partitions. Their changes were limited to one batch when they were read.
		if p.ready() && p.blockage.ok() {
			changes, bytes = changes+len(p.pending), bytes+p.bytes
		}
	}
	wait := 50 * time.Millisecond
	if changes > 0 && w.outage.ok() {
		wait = max(0, time.Until(w.nextFlush))
	}
	for ctx.Err() == nil && changes < w.cfg.BatchMax && bytes < w.cfg.BatchBytes {
		records, err := w.group.Poll(ctx, min(pollSize, w.cfg.BatchMax-changes), wait)
		if err != nil {
			return err
		}
		w.take(records)
		for _, r := range records {
			changes, bytes = changes+1, bytes+len(r.Value)
		}
		left := time.Until(w.nextFlush)
		if len(records) == 0 && (changes == 0 || left <= 0) {
			return nil
		}
		wait = max(0, left)
	}
	if !w.outage.ok() { // keep polling while a full batch waits for the target
		records, err := w.group.Poll(ctx, 1, wait)
		w.take(records)
		return err
	}
	return nil
}

func (w *Writer) take(records []record.Record) {
	for _, r := range records {
		if p := w.parts[record.TopicPartition{Topic: r.Topic, Partition: r.Partition}]; p != nil {
			n, waited := len(p.pending), p.gap
			if p.take(r); len(p.pending) > n {
				w.telemetry.recordPending(p, &r)
			}
			if p.gap && !waited {
				w.cfg.Logger.Warn("a change arrived out of order; waiting for the processor to resend it", "concern", w.cfg.Concern,
					"topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "sequence", p.number+1)
			}
		}
	}
}

// flush writes the pending changes of all partitions in one database transaction or, while
// isolating, in one transaction per partition.
func (w *Writer) flush(ctx context.Context) {
	var ready []*partition
	for _, p := range w.sorted() {
		if p.ready() && p.blockage.due() {
			ready = append(ready, p)
		}
	}
	if len(ready) == 0 || time.Now().Before(w.nextFlush) && !slices.ContainsFunc(ready, func(p *partition) bool { return len(p.pending) > 0 }) {
		return // only offsets have advanced, which can wait until nextFlush
	}
	if !w.isolating {
		w.flushPartitions(ctx, ready)
		return
	}
	for _, p := range ready {
		for began := time.Now(); ; {
			if !w.flushPartitions(ctx, []*partition{p}) {
				return
			}
			if p.batchLimit == 0 || !p.ready() || !p.blockage.ok() || ctx.Err() != nil || time.Since(began) > time.Second {
				break
			}
		}
	}
	w.isolating = false
	for _, p := range w.parts {
		w.isolating = w.isolating || !p.blockage.ok() || p.batchLimit > 0
	}
}

// flushPartitions writes the next batch of each given partition in one database transaction. It
// returns false if the target is unavailable.
func (w *Writer) flushPartitions(ctx context.Context, parts []*partition) bool {
	batches := make([]storage.Batch, len(parts))
	changes := 0
	for i, p := range parts {
		batches[i] = p.batch(w.storagePartition(p.tp), w.rejected)
		changes += p.batchSize
	}
	// Let the transaction finish after ctx ends, for up to StopTimeout.
	applyCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), w.cfg.ApplyTimeout)
	defer cancel()
	defer context.AfterFunc(ctx, func() {
		select {
		case <-time.After(w.cfg.StopTimeout):
			cancel()
		case <-applyCtx.Done():
		}
	})()
	began := time.Now()
	err := w.cfg.Target.Apply(applyCtx, batches)
	w.telemetry.recordFlush(parts, began, changes, err)
	switch {
	case errors.Is(err, storage.ErrStale):
		w.cfg.Logger.Warn("another writer has advanced an applied offset; reloading it", "concern", w.cfg.Concern)
		for _, p := range parts {
			p.started = false
			p.clear()
		}
		return true
	case errors.Is(err, storage.ErrPermanent):
		w.handlePermanent(parts, err)
		return true
	case err != nil:
		w.reportOutage(ctx, err)
		return false
	}
	for i, p := range parts {
		p.advance(batches[i])
		w.uncommitted[p.tp] = kafka.AppliedPosition(record.AppliedOffset{Next: batches[i].Next, Number: batches[i].Number})
		w.unblock(p)
	}
	w.commitRetry, w.nextFlush = backoff{}, time.Now().Add(w.cfg.Linger*time.Duration(min(1+changes/1000, 4)))
	w.flushes.Add(1)
	w.changes.Add(uint64(changes)) //nolint:gosec // a length is never negative
	w.endOutage()
	return true
}

// commit commits the applied offsets to the consumer group, where processors read them.
func (w *Writer) commit() {
	if len(w.uncommitted) == 0 || !w.commitRetry.due() {
		return
	}
	if err := w.group.Commit(w.uncommitted); err != nil {
		w.commitRetry.fail(w.cfg.RetryMax, err)
		w.cfg.Logger.Debug("cannot commit the group offsets", "group", w.cfg.Group, "error", err)
		return
	}
	w.commitRetry = backoff{}
	clear(w.uncommitted)
}
