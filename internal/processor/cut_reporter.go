package processor

import (
	"context"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// reportInterval is the minimum time between the cut reports of a worker. A database applies
// whole cuts, so the interval adds to its lag.
const reportInterval = 100 * time.Millisecond

// cutReporter connects a worker to the cut topic: it writes the worker's reports, and follows
// those of the other workers. See docs/design/storage.md#cuts.
type cutReporter struct {
	member *member
	// wake is signaled when a report is queued.
	wake chan struct{}
	// following starts the goroutine that follows the topic.
	following sync.Once
	// lastReport is when the engine last returned a report. It belongs to the worker goroutine.
	lastReport time.Time

	// mu guards the remaining fields.
	mu  sync.Mutex
	log engine.CutLog
	// queued is the next report to write, or nil.
	queued *rkcyv1.CutReport
}

// permit returns the worker's current knowledge of the cut topic, for engine.Input.CutLog. It returns nil if
// the last report is too recent, which keeps the engine from producing another report yet. It must be called on the
// worker goroutine.
func (r *cutReporter) permit(p pace) *engine.CutLog {
	if time.Since(r.lastReport) < p.stretch(reportInterval) {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return new(r.log)
}

// enqueue writes a report in the background. The report replaces one that is still waiting, because
// it says everything that the older one does.
func (r *cutReporter) enqueue(report *rkcyv1.CutReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.queued = merged(r.queued, report)
	supervise.Signal(r.wake)
}

// merged returns the report that replaces two unwritten ones. Either may be nil.
func merged(older, newer *rkcyv1.CutReport) *rkcyv1.CutReport {
	switch {
	case newer == nil:
		return older
	case older.GetCloses() && !newer.GetCloses():
		// Other workers answer this flag with barriers. If it were lost, their locked partitions would hold the
		// databases back.
		newer = proto.CloneOf(newer)
		newer.Closes = true
	}
	return newer
}

// run writes the queued reports until ctx ends, and retries those that fail.
func (r *cutReporter) run(ctx context.Context) {
	var failed *rkcyv1.CutReport
	var retry <-chan time.Time
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.wake:
		case <-retry:
		}
		// A report that has failed is never written after a newer one, but replaced by it.
		r.mu.Lock()
		report := merged(failed, r.queued)
		r.queued = nil
		r.mu.Unlock()
		failed, retry = nil, nil
		if report == nil { // an earlier round has taken the report that caused this signal
			continue
		}
		if _, err := r.write(ctx, report); err != nil && ctx.Err() == nil {
			r.member.cfg.Logger.Warn("cannot write a cut report; retrying", "error", err)
			failed, retry = report, time.After(time.Second)
		}
	}
}

// write appends a report to the cut topic, and returns its offset.
func (r *cutReporter) write(ctx context.Context, report *rkcyv1.CutReport) (int64, error) {
	offset, err := WriteReport(ctx, r.member.bulk, r.member.cfg.CutTopic, report)
	if err != nil {
		return 0, err
	}
	r.observe(offset, report) // without waiting to read it back
	// The first report is that of a takeover. It puts the engine beyond all earlier reports, so those need not be read.
	r.following.Do(func() { r.member.wg.Go(func() { r.follow(r.member.base, offset+1) }) })
	return offset, nil
}

// WriteReport appends a report to a cut topic, and returns its offset.
func WriteReport(ctx context.Context, p *kafka.Producer, topic string, report *rkcyv1.CutReport) (int64, error) {
	value, err := proto.Marshal(report)
	if err != nil {
		return 0, err
	}
	offsets, err := p.Deliver(ctx, []logrecord.Record{{Topic: topic, Value: value}}).Wait(ctx)
	return offsets[logrecord.TopicPartition{Topic: topic}], err
}

func (r *cutReporter) observe(offset int64, report *rkcyv1.CutReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.log.Add(offset, report)
}

// follow reads the cut topic from the given offset until ctx ends.
func (r *cutReporter) follow(ctx context.Context, from int64) {
	for {
		reader, err := kafka.NewReader(r.member.cfg.Stream)
		if err == nil {
			err = reader.Follow(ctx, logrecord.TopicPartition{Topic: r.member.cfg.CutTopic}, from, nil, func(rec logrecord.Record) {
				report := &rkcyv1.CutReport{}
				from = rec.Offset + 1                          // where a retry resumes
				if proto.Unmarshal(rec.Value, report) == nil { // any other record only takes up its offset
					r.observe(rec.Offset, report)
					supervise.Signal(r.member.wake) // it may ask this worker to close a cut number
				}
			})
			reader.Close()
		}
		if err == nil {
			return
		}
		r.member.cfg.Logger.Warn("cannot read the cut topic; retrying", "error", err)
		if supervise.Sleep(ctx, 5*time.Second) != nil {
			return
		}
	}
}
