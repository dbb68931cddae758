// Package changehandler delivers the committed changes of a Concern to the application. It reads
// one generation of a storage topic, and keeps its position in a consumer group.
//
// A Worker calls a function for every change, at least once and in order for each instance. A
// Publisher sends the events in the changes to their Kafka topics, exactly once.
//
//	w := changehandler.New(changehandler.Config{Log: log, Group: group, Topic: topic, Do: send, ...})
//	err := w.Run(ctx)
package changehandler

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Config configures a Worker or a Publisher. All fields except All, Partitions and Process are required.
type Config struct {
	Log kafka.Config
	// Group is the consumer group that holds the handler's offsets.
	Group string
	// Topic is the storage topic to read.
	Topic string
	// Partitions is the published partition count of Topic. If it is 0, all partitions are read.
	Partitions int32
	// Concern is the name of the Concern. It appears in log and error messages.
	Concern string
	// Primary is the consumer group of the storage workers that write to the primary database. A new
	// handler uses that group's committed position to work out the sequence number at which it starts.
	Primary string
	// Since is the time at which the handler was published. A new handler starts with the first
	// change after that time.
	Since time.Time
	// All makes a new handler start with the oldest change in the log instead.
	All bool
	// Do handles a change. It is called concurrently for different instances. It is called again
	// after an error, and may be called again after a success.
	Do func(context.Context, *rkcyv1.Change) error
	// Skip reports whether an operator has asked to skip the failing change with this ID.
	Skip func(id string) bool
	// Process is kafka.GroupConfig.Process.
	Process        string
	SessionTimeout time.Duration
	Logger         *slog.Logger
	// Guard detects that the committed offsets of Group were lost, or were reset by a tool. A partition whose
	// offset it rejects is not started.
	Guard *registry.OffsetGuard
}

// groupConfig returns the configuration of a member of the handler's group.
func (c *Config) groupConfig() kafka.GroupConfig {
	return kafka.GroupConfig{
		Group: c.Group, Topics: []string{c.Topic}, Partitions: map[string]int32{c.Topic: c.Partitions},
		SessionTimeout: c.SessionTimeout, Process: c.Process,
	}
}

const (
	// maxCalls limits the concurrent calls of Do in one Worker.
	maxCalls = 16
	// callTimeout bounds each call.
	callTimeout = 30 * time.Second
	// maxPending and maxPendingBytes limit the number and size of a partition's unhandled changes.
	// The partition is paused when it reaches either limit. maxPending must be small enough for the
	// list of pending changes to fit in the offset metadata.
	maxPending, maxPendingBytes = 400, 16 << 20
	// maxPollRecords limits the number of records in one poll. A partition can exceed maxPending by
	// up to this many changes, plus the rest of an aggregated record.
	maxPollRecords = 100
	// minBackoff and maxBackoff bound the delay before a failed call is retried.
	minBackoff, maxBackoff = 100 * time.Millisecond, time.Minute
	// commitInterval is the interval between offset commits.
	commitInterval = 200 * time.Millisecond
	// stopTimeout is how long running calls may continue after their partition is revoked.
	stopTimeout = 5 * time.Second
	// lookupTimeout bounds the requests that find where partitions start.
	lookupTimeout = 10 * time.Second
)

// Worker runs a change handler as a member of its consumer group. Several workers share the
// partitions.
type Worker struct {
	cfg        Config
	group      *kafka.Group
	admin      *kafka.Admin
	calls      chan struct{} // semaphore for calls of Do
	parts      map[logrecord.TopicPartition]*partition
	lastCommit time.Time
	retryAt    time.Time // when to retry the partitions that could not be started

	handled atomic.Uint64
	failing atomic.Pointer[string]
	oldest  atomic.Pointer[time.Time]
}

// New returns a worker. Run starts it.
func New(cfg Config) *Worker {
	return &Worker{cfg: cfg, calls: make(chan struct{}, maxCalls), parts: map[logrecord.TopicPartition]*partition{}}
}

// Status returns the number of handled changes, a description of the current failures or "", and
// the log time of the oldest pending change. It is safe for concurrent use.
func (w *Worker) Status() (handled uint64, failing string, oldest time.Time) {
	if f := w.failing.Load(); f != nil {
		failing = *f
	}
	if at := w.oldest.Load(); at != nil {
		oldest = *at
	}
	return w.handled.Load(), failing, oldest
}

// Run handles changes until ctx is done, and then waits up to stopTimeout for running calls. It
// must be called only once.
func (w *Worker) Run(ctx context.Context) error {
	admin, err := kafka.SharedAdmin(w.cfg.Log)
	if err != nil {
		return fmt.Errorf("change handler: %w", err)
	}
	defer admin.Close()
	w.admin = admin
	w.group, err = kafka.NewGroup(w.cfg.Log, w.cfg.groupConfig(), w)
	if err != nil {
		return fmt.Errorf("change handler: %w", err)
	}
	for ctx.Err() == nil {
		if err := w.poll(ctx); err != nil && ctx.Err() == nil {
			return errors.Join(fmt.Errorf("change handler: %w", err), w.group.Close())
		}
	}
	return w.group.Close()
}

// Assigned implements kafka.Listener.
func (w *Worker) Assigned(tps []logrecord.TopicPartition) {
	w.retryAt = time.Time{}
	for _, tp := range tps {
		w.parts[tp] = newPartition(w, tp)
	}
}

// Revoked implements kafka.Listener. Pending changes are left to the next owner.
func (w *Worker) Revoked(tps []logrecord.TopicPartition, lost bool) {
	var stopping []*partition
	for _, tp := range tps {
		if p := w.parts[tp]; p != nil {
			p.stopLoops()
			stopping = append(stopping, p)
		}
	}
	deadline := time.Now().Add(stopTimeout)
	for _, p := range stopping {
		p.drain(time.Until(deadline))
	}
	if !lost { // otherwise the next owner may have committed later positions already
		w.commit(stopping)
	}
	for _, tp := range tps {
		delete(w.parts, tp)
	}
}

// poll starts new partitions, dispatches one batch of records, and commits offsets when they are
// due.
func (w *Worker) poll(ctx context.Context) error {
	if time.Now().After(w.retryAt) {
		w.start(ctx)
	}
	var pause, resume []logrecord.TopicPartition
	for tp, p := range w.parts {
		if full := !p.started || p.full(); full != p.paused {
			p.paused = full
			if full {
				pause = append(pause, tp)
			} else {
				resume = append(resume, tp)
			}
		}
	}
	if err := w.group.Pause(pause...); err != nil {
		return err
	}
	if err := w.group.Resume(resume...); err != nil {
		return err
	}
	records, err := w.group.Poll(ctx, maxPollRecords, 50*time.Millisecond)
	if err != nil {
		return err
	}
	for _, r := range records {
		if p := w.parts[logrecord.TopicPartition{Topic: r.Topic, Partition: r.Partition}]; p != nil && p.started {
			p.add(r)
		}
	}
	if time.Since(w.lastCommit) > commitInterval {
		w.commit(slices.Collect(maps.Values(w.parts)))
		w.report()
		w.lastCommit = time.Now()
	}
	return nil
}

// start starts the partitions that are assigned but not yet running.
func (w *Worker) start(ctx context.Context) {
	var fresh []logrecord.TopicPartition
	for tp, p := range w.parts {
		if !p.started {
			fresh = append(fresh, tp)
		}
	}
	if len(fresh) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	starts, err := w.cfg.begin(ctx, w.admin, w.group, fresh)
	for tp, s := range starts {
		if failed := w.startAt(w.parts[tp], s); failed != nil {
			w.parts[tp].startErr = failed.Error()
			err = errors.Join(err, failed)
		}
	}
	if err != nil && !errors.Is(err, context.Canceled) {
		w.cfg.Logger.Error("cannot start the partitions of a change handler; retrying", "group", w.cfg.Group, "error", err)
		w.retryAt = time.Now().Add(time.Second)
	}
}

func (w *Worker) startAt(p *partition, s start) error {
	if s.err != nil {
		return s.err
	}
	p.begin(s.offset, s.metadata)
	if err := w.group.Start(p.tp, s.offset); err != nil {
		return err
	}
	p.started, p.paused, p.startErr = true, false, ""
	return nil
}

// start is the position at which a partition starts, or the error that prevents it.
type start struct {
	offset   int64
	metadata Metadata
	err      error
}

func (s start) position() kafka.Position {
	return kafka.Position{Offset: s.offset, Metadata: s.metadata.String()}
}

// locate returns the position at which each partition starts. If the handler has not committed a
// position in a partition itself, locate commits the start position.
func (c Config) locate(
	ctx context.Context, admin *kafka.Admin, group *kafka.Group, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]start, error) {
	committed, err := group.Committed(ctx, tps)
	if err != nil {
		return nil, err
	}
	rejections, err := c.Guard.Check(ctx, committed)
	if err != nil {
		return nil, err
	}
	starts, first := map[logrecord.TopicPartition]start{}, map[logrecord.TopicPartition]kafka.Position{}
	for _, tp := range tps {
		s, at := start{err: rejections[tp]}, committed[tp]
		if s.err == nil {
			at, s.metadata, s.err = c.resolve(ctx, admin, tp, at)
			s.offset = at.Offset
		}
		if s.err == nil && !committed[tp].IsGenuine() {
			first[tp] = s.position()
		}
		starts[tp] = s
	}
	if err := group.Commit(first); err != nil {
		return nil, err
	}
	return starts, nil
}

// begin returns the start position of each partition, as found by the locate method, and records in the
// platform topic that the handler has started the partitions. From then on, Config.Guard treats a missing
// offset in them as lost rather than as a first start.
func (c Config) begin(
	ctx context.Context, admin *kafka.Admin, group *kafka.Group, tps []logrecord.TopicPartition,
) (map[logrecord.TopicPartition]start, error) {
	starts, err := c.locate(ctx, admin, group, tps)
	if err != nil {
		return nil, err
	}
	var partitions []int32
	for tp, s := range starts {
		if s.err == nil {
			partitions = append(partitions, tp.Partition)
		}
	}
	if err := c.Guard.RecordStart(ctx, c.Topic, partitions); err != nil {
		return nil, err
	}
	return starts, nil
}

// resolve turns a committed position into a start offset and its metadata. It computes whatever is
// missing: a new handler has no committed position, and a position set by an operator has no
// metadata.
func (c Config) resolve(
	ctx context.Context, admin *kafka.Admin, tp logrecord.TopicPartition, at kafka.Position,
) (kafka.Position, Metadata, error) {
	lows, err := admin.LowWatermarks(ctx, []logrecord.TopicPartition{tp})
	if err != nil {
		return at, Metadata{}, err
	}
	low, metadata := lows[tp], Metadata{}
	switch {
	case at.Metadata != "":
		metadata, err = ParseMetadata(at.Metadata)
	case at.Offset >= 0:
		at.Offset, metadata, err = c.startAtOffset(ctx, admin, tp, at.Offset)
	case c.All:
		at.Offset, metadata, err = c.startAtOffset(ctx, admin, tp, low)
	default:
		var since map[logrecord.TopicPartition]int64
		if since, err = admin.OffsetsSince(ctx, []logrecord.TopicPartition{tp}, c.Since); err == nil {
			at.Offset, metadata, err = c.startAtOffset(ctx, admin, tp, max(low, since[tp]))
		}
	}
	if err == nil && at.Offset < low {
		err = fmt.Errorf("changes are missing: %s has handled %s[%d] up to offset %d, but the log begins at %d; %s",
			c.Group, tp.Topic, tp.Partition, at.Offset, low, c.Guard.Remedy())
	}
	return at, metadata, err
}

// startAtOffset returns the position at which to start reading in order to handle all changes from
// the given offset on. The position includes the sequence number of the preceding change, which is
// needed to recognize duplicates in the log.
func (c Config) startAtOffset(ctx context.Context, admin *kafka.Admin, tp logrecord.TopicPartition, offset int64) (int64, Metadata, error) {
	if offset == 0 {
		return 0, Metadata{}, nil
	}
	written, err := admin.GroupPositions(ctx, c.Primary, []logrecord.TopicPartition{tp})
	if err != nil {
		return 0, Metadata{}, err
	}
	known := written[tp].AppliedOffset()
	if known.Next < offset { // read from the primary's position, and skip the changes before offset
		return known.Next, Metadata{Sequence: known.Number, Next: offset}, nil
	}
	// Work backwards from the primary's position, where the sequence number is known.
	type run struct{ first, last uint64 }
	var runs []run
	reader, err := kafka.NewReader(c.Log)
	if err != nil {
		return 0, Metadata{}, err
	}
	defer reader.Close()
	ends, err := admin.EndOffsets(ctx, []logrecord.TopicPartition{tp})
	if err != nil {
		return 0, Metadata{}, err
	}
	// The applied offset may point into the middle of an aggregated record.
	_, err = reader.ReadUntil(ctx, tp, offset, max(known.Next, min(known.Next+1, ends[tp])), func(r logrecord.Record) error {
		if r.Next() > known.Next {
			return nil
		}
		if n := len(runs) - 1; n >= 0 && runs[n].last+1 == r.Sequence {
			runs[n].last++
		} else {
			runs = append(runs, run{r.Sequence, r.Sequence})
		}
		return nil
	})
	// A run is a series of consecutive numbers. Going backward, each that contains the current number lowers it. One that
	// does not is a late duplicate of older changes, or has come ahead of a missing one.
	number := known.Number
	for _, r := range slices.Backward(runs) {
		if r.first <= number && number <= r.last {
			number = r.first - 1
		}
	}
	return offset, Metadata{Sequence: number}, err
}

// idleMember is a group member that reads nothing.
type idleMember struct{ assigned []logrecord.TopicPartition }

func (k *idleMember) Assigned(tps []logrecord.TopicPartition) {
	k.assigned = append(k.assigned, tps...)
}
func (k *idleMember) Revoked([]logrecord.TopicPartition, bool) { k.assigned = nil }

// RenewOffsets briefly joins the group of a handler that no process runs and commits its offsets
// again, because brokers expire the offsets of a group without members. A new handler gets its
// first offsets.
func RenewOffsets(ctx context.Context, c Config) error {
	admin, err := kafka.NewAdmin(c.Log)
	if err != nil {
		return err
	}
	defer admin.Close()
	k := &idleMember{}
	group, err := kafka.NewGroup(c.Log, c.groupConfig(), k)
	if err != nil {
		return err
	}
	for len(k.assigned) == 0 && ctx.Err() == nil && err == nil {
		_, err = group.Poll(ctx, 1, 100*time.Millisecond)
	}
	if err != nil {
		return errors.Join(err, group.Close())
	}
	starts, err := c.locate(ctx, admin, group, k.assigned)
	renewed := map[logrecord.TopicPartition]kafka.Position{}
	for tp, s := range starts {
		if err = errors.Join(err, s.err); s.err == nil {
			renewed[tp] = s.position()
		}
	}
	err = errors.Join(err, group.Commit(renewed))
	return errors.Join(err, group.Close())
}

// commit commits the positions that have changed.
func (w *Worker) commit(parts []*partition) {
	at := map[logrecord.TopicPartition]kafka.Position{}
	for _, p := range parts {
		if now, ok := p.position(); ok && now != p.committed {
			at[p.tp] = now
		}
	}
	if err := w.group.Commit(at); err != nil {
		w.cfg.Logger.Debug("cannot commit the offsets of a change handler", "group", w.cfg.Group, "error", err)
		return
	}
	for tp, now := range at {
		w.parts[tp].committed = now
	}
}

// report updates the values that Status returns.
func (w *Worker) report() {
	var failures []string
	var oldest time.Time
	for tp, p := range w.parts {
		if gap := p.gap(tp); gap != "" {
			failures = append(failures, gap)
		}
		_, metadata, since := p.snapshot()
		if failure := metadata.Failure(); failure != "" {
			failures = append(failures, failure)
		}
		if !since.IsZero() && (oldest.IsZero() || since.Before(oldest)) {
			oldest = since
		}
	}
	slices.Sort(failures)
	text := strings.Join(failures, "; ")
	w.failing.Store(&text)
	w.oldest.Store(&oldest)
}
