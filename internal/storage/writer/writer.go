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
	Stream kafka.Config
	// Group is the consumer group of this Concern and target.
	Group      string
	Concern    string
	Generation uint32
	// Topic is the Concern's storage topic.
	Topic  string
	Target storage.Target
	// TargetName is what metrics and traces call the target.
	TargetName string
	// TracerProvider and MeterProvider, where set, are told of batches.
	TracerProvider trace.TracerProvider
	MeterProvider  metric.MeterProvider
	// BatchMax and BatchBytes bound the changes in one database transaction,
	// and with them what is in memory. Defaults 20,000 and 16 MiB.
	BatchMax   int
	BatchBytes int
	// Linger is how long after one database transaction the next one waits for
	// more changes, unless it is full before: what changes several times meanwhile
	// is written once. A change that comes after a quiet time is written at once.
	// After thousands of changes the wait is up to four times as long. Default 100 ms.
	Linger time.Duration
	// ApplyTimeout bounds one database transaction. Default 30 s.
	ApplyTimeout time.Duration
	// StopTimeout is how much longer a database transaction may take once Run
	// has been told to end. Default 5 s.
	StopTimeout time.Duration
	// RetryMax is the longest pause between attempts while the database is
	// away. Default 2 s.
	RetryMax time.Duration
	// SessionTimeout of the group member. Default 6 s.
	SessionTimeout time.Duration
	Logger         *slog.Logger
}

// WithDefaults returns the configuration with zero values replaced.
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

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	var faults []error
	if c.Group == "" || c.Topic == "" || c.Concern == "" || c.Generation == 0 {
		faults = append(faults, errors.New("group, topic, concern and generation are needed"))
	}
	if c.Target == nil {
		faults = append(faults, errors.New("target is missing"))
	}
	if c.BatchMax < 0 || c.BatchBytes < 0 || c.Linger < 0 || c.ApplyTimeout < 0 || c.StopTimeout < 0 || c.RetryMax < 0 {
		faults = append(faults, errors.New("a limit is negative"))
	}
	return errors.Join(faults...)
}

// Writer is the storage worker of one Concern and one target: a member of a
// consumer group. It never gives up on a database that is away, and never
// skips a change: an instance that cannot be written is parked, and whatever else cannot
// be holds up its partition, and only that.
type Writer struct {
	cfg   Config
	group *kafka.Group
	admin *kafka.Admin

	parts map[record.TopicPartition]*partition
	// outage is how the target as a whole fails.
	outage backoff
	// isolating applies one partition at a time, to find out which one is refused.
	isolating bool
	// rejected has the instances that the target refuses, as far as is known, with the
	// reason. Their changes are not tried, which would have others wait.
	rejected      map[string]string
	rejectedRetry backoff
	// retryDone is closed when an attempt to write what is parked has ended; nil: there is none.
	retryDone  chan struct{}
	background sync.WaitGroup
	// nextFlush is until when the next batch gathers.
	nextFlush time.Time
	// uncommitted are positions that the group could not be told yet, with the number of the
	// last change: processors go by it.
	uncommitted map[record.TopicPartition]kafka.Position
	commitRetry backoff

	flushes   atomic.Uint64
	changes   atomic.Uint64
	failure   atomic.Pointer[Status] // only Failing, Unavailable and Stopped are set
	oldest    atomic.Pointer[time.Time]
	telemetry *instruments
}

// New returns a writer. Run starts it.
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

// Status is what a writer tells about itself.
type Status struct {
	// Batches and Changes applied.
	Batches, Changes uint64
	// Failing says why the target, or which partition, cannot be written; ""
	// while all can.
	Failing string
	// Unavailable is set while the target as a whole cannot be written.
	Unavailable bool
	// Stopped is the part of Failing that names the partitions that are stopped, and why.
	Stopped string
	// Oldest is when the oldest change came into the log that was read and is not
	// in the target; zero if there is none.
	Oldest time.Time
}

// Status is safe for concurrent use.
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

// Run works until ctx ends; then it finishes the database transaction under
// way and returns nil. It is called once.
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

// step does one round: start, read, write, tell.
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

// start reads the watermarks of new partitions, and of those that have to begin
// again, and starts them.
func (w *Writer) start(ctx context.Context) {
	var fresh []*partition
	var ask []storage.Partition
	var tps []record.TopicPartition
	for _, p := range w.sorted() {
		if !p.started && p.blockage.due() {
			fresh, ask, tps = append(fresh, p), append(ask, w.storagePartition(p.tp)), append(tps, p.tp)
		}
	}
	if len(fresh) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, w.cfg.ApplyTimeout)
	defer cancel()
	marks, err := w.cfg.Target.AppliedOffsets(ctx, ask)
	if err != nil {
		w.noteOutage(ctx, fmt.Errorf("watermarks: %w", err))
		return
	}
	if err := w.loadRejected(ctx); err != nil {
		w.noteOutage(ctx, err)
		return
	}
	low, err := w.admin.LowWatermarks(ctx, tps)
	if err != nil {
		w.noteOutage(ctx, err)
		return
	}
	high, err := w.admin.EndOffsets(ctx, tps)
	if err != nil {
		w.noteOutage(ctx, err)
		return
	}
	for i, p := range fresh {
		mark := marks[ask[i]]
		at := mark.Next
		if at < low[p.tp] || at > high[p.tp] {
			// Reading would begin elsewhere, without a word.
			w.block(p, fmt.Errorf("the target has %s[%d] up to offset %d, but the log has %d to %d: changes are missing, or the topic is not the one that was written from",
				p.tp.Topic, p.tp.Partition, at, low[p.tp], high[p.tp]))
			continue
		}
		if err := w.group.Start(p.tp, at); err != nil {
			w.noteOutage(ctx, err)
			return
		}
		w.unblock(p)
		*p = partition{tp: p.tp, started: true, position: mark, next: at, number: mark.Number}
		p.order.Begin(mark.Number)
		w.uncommitted[p.tp] = kafka.AppliedPosition(record.AppliedOffset{Next: at, Number: mark.Number}) // also 0: the database may be another than the group was told of
		w.cfg.Logger.Debug("storage partition starts", "topic", p.tp.Topic, "partition", p.tp.Partition, "offset", at)
	}
	for _, p := range w.parts {
		if p.ready() {
			return // only writing will show whether the target can be written
		}
	}
	w.endOutage()
}

func (w *Writer) storagePartition(tp record.TopicPartition) storage.Partition {
	return storage.Partition{Concern: w.cfg.Concern, Generation: w.cfg.Generation, Partition: tp.Partition}
}

// regulate pauses the partitions that must not be read now, and resumes the
// others.
func (w *Writer) regulate() error {
	var stop, goOn []record.TopicPartition
	for tp, p := range w.parts {
		pause := !p.started || p.corruption != nil || !w.outage.ok() || !p.blockage.ok()
		if p.paused == pause {
			continue
		}
		p.paused = pause
		if pause {
			stop = append(stop, tp)
		} else {
			goOn = append(goOn, tp)
		}
	}
	if err := w.group.Pause(stop...); err != nil {
		return err
	}
	return w.group.Resume(goOn...)
}

// pollSize is how many records are taken before their size is looked at.
const pollSize = 16

// read takes what there is, up to one batch. While all is paused the member
// goes on polling, so that the group does not take it for dead.
func (w *Writer) read(ctx context.Context) error {
	changes, bytes := 0, 0
	for _, p := range w.parts {
		// What is held up counts on its own: it was one batch when it was read.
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
	if !w.outage.ok() { // full, and not to be written yet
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
				w.cfg.Logger.Warn("a change has not arrived, while a later one has; both come again", "concern", w.cfg.Concern,
					"topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "sequence", p.number+1)
			}
		}
	}
}

// flush writes what is pending, of all partitions in one transaction, unless
// one of them was refused.
func (w *Writer) flush(ctx context.Context) {
	var ready []*partition
	for _, p := range w.sorted() {
		if p.ready() && p.blockage.due() {
			ready = append(ready, p)
		}
	}
	if len(ready) == 0 || time.Now().Before(w.nextFlush) && !slices.ContainsFunc(ready, func(p *partition) bool { return len(p.pending) > 0 }) {
		return // what does not count is not worth a transaction each time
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

// flushPartitions writes what some partitions have pending. false: the target is away.
func (w *Writer) flushPartitions(ctx context.Context, parts []*partition) bool {
	batches := make([]storage.Batch, len(parts))
	changes := 0
	for i, p := range parts {
		batches[i] = p.batch(w.storagePartition(p.tp), w.rejected)
		changes += p.batchSize
	}
	// A transaction that has begun is finished after ctx has ended, if it does
	// not take long.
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
		w.cfg.Logger.Warn("another writer has moved a watermark; reading it again", "concern", w.cfg.Concern)
		for _, p := range parts {
			p.started = false
			p.clear()
		}
		return true
	case errors.Is(err, storage.ErrPermanent):
		w.handlePermanent(parts, err)
		return true
	case err != nil:
		w.noteOutage(ctx, err)
		return false
	}
	for i, p := range parts {
		p.advance(batches[i])
		w.uncommitted[p.tp] = kafka.AppliedPosition(record.AppliedOffset{Next: batches[i].Next, Number: batches[i].Number})
		w.unblock(p)
	}
	w.commitRetry, w.nextFlush = backoff{}, time.Now().Add(w.cfg.Linger*time.Duration(min(1+changes/1000, 4)))
	w.flushes.Add(1)
	w.changes.Add(uint64(changes)) //nolint:gosec // a length
	w.endOutage()
	return true
}

// commit tells the processors how far the target has come.
func (w *Writer) commit() {
	if len(w.uncommitted) == 0 || !w.commitRetry.due() {
		return
	}
	if err := w.group.Commit(w.uncommitted); err != nil {
		w.commitRetry.fail(w.cfg.RetryMax, err)
		w.cfg.Logger.Debug("group offsets could not be committed", "group", w.cfg.Group, "error", err)
		return
	}
	w.commitRetry = backoff{}
	clear(w.uncommitted)
}
