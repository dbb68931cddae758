package writer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/failpoint"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/record/wire"
	"github.com/rocketcycle/rocketcycle/pkg/storage"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// partition is one partition that a writer owns.
type partition struct {
	tp      record.TopicPartition
	started bool
	paused  bool
	// position is the watermark that the next batch follows on.
	position storage.AppliedOffset
	pending  []*rkcyv1.Change
	bytes    int
	// ends has the watermark behind each pending change, and its size.
	ends []changeEnd
	// most, where not 0, is how many changes are written at once, to find the one that is
	// refused; tried is how many were.
	batchLimit, batchSize int
	// next and number are the watermark once what is pending is written.
	next   int64
	number uint64
	// order tells which records count.
	order record.Sequence
	// waits: the change after number has not arrived, and later ones have.
	gap bool
	// corruption is why the record at next cannot be used. What lies before it is
	// written all the same.
	corruption error
	// blockage is how this partition alone fails.
	blockage backoff
	// oldest is when the first pending change came into the log; traced are
	// those that are part of traces.
	oldest time.Time
	traced []tracedChange
}

type changeEnd struct {
	storage.AppliedOffset
	bytes int
}

// batch returns what is to be written next. parked are the instances that are.
func (p *partition) batch(of storage.Partition, parked map[string]string) storage.Batch {
	p.batchSize = len(p.pending)
	b := storage.Batch{Partition: of, From: p.position.Next, FromNumber: p.position.Number, Next: p.next, Number: p.number}
	if p.batchLimit > 0 && p.batchLimit < p.batchSize {
		p.batchSize = p.batchLimit
		b.Next, b.Number = p.ends[p.batchLimit-1].Next, p.ends[p.batchLimit-1].Number
	}
	b.Changes = p.pending[:p.batchSize]
	if len(parked) == 0 {
		return b
	}
	b.Rejected = map[string]string{}
	for _, c := range b.Changes {
		if reason, ok := parked[c.GetKey()]; ok {
			b.Rejected[c.GetKey()] = reason
		}
	}
	return b
}

// advance notes that a batch is in the target.
func (p *partition) advance(b storage.Batch) {
	p.position = storage.AppliedOffset{Next: b.Next, Number: b.Number}
	if len(b.Changes) == len(p.pending) {
		p.clear()
		return
	}
	for _, m := range p.ends[:len(b.Changes)] {
		p.bytes -= m.bytes
	}
	p.pending, p.ends, p.traced = p.pending[len(b.Changes):], p.ends[len(b.Changes):], nil
	p.batchLimit *= 2
}

// clear drops what is pending.
func (p *partition) clear() {
	p.pending, p.ends, p.bytes, p.batchLimit, p.traced, p.oldest = nil, p.ends[:0], 0, 0, nil, time.Time{}
}

// take adds a record to what is pending.
func (p *partition) take(r record.Record) {
	if !p.started || p.corruption != nil || r.Offset < p.next {
		return // it will be read again, or has been
	}
	if !p.order.Take(&r) && !failpoint.Off(failpoint.StorageSequence) {
		// What was sent too early comes again, and stays in the log until then.
		if p.gap = p.gap || r.Sequence > p.number; !p.gap {
			p.next = r.Next()
		}
		return
	}
	c, err := wire.Change(r.Value)
	if err == nil && c.GetKey() == "" && c.GetIdempotency() == nil {
		err = errors.New("it has no key")
	}
	if err != nil {
		// Only processors write here, so this is damage. Going on would lose
		// a change without a word.
		p.corruption = fmt.Errorf("storage record at %s[%d]@%d is no change: %w", r.Topic, r.Partition, r.Offset, err)
		return
	}
	p.next, p.gap = r.Next(), false
	if r.Sequence != 0 {
		p.number = r.Sequence
	}
	p.pending = append(p.pending, c)
	p.ends = append(p.ends, changeEnd{storage.AppliedOffset{Next: p.next, Number: p.number}, len(r.Value)})
	p.bytes += len(r.Value)
}

// ready says whether there is something to write. Without a change it is that records
// which do not count are behind.
func (p *partition) ready() bool {
	return p.started && (p.next > p.position.Next || len(p.pending) > 0)
}

// backoff is a row of failures: why, and when to try again.
type backoff struct {
	reason string
	since  time.Time
	pause  time.Duration
	until  time.Time
	logged string
}

// ok says that there is none.
func (s *backoff) ok() bool { return s.reason == "" }

// due says that it is time to try again.
func (s *backoff) due() bool { return s.reason == "" || !time.Now().Before(s.until) }

// fail notes one more failure, and says whether people should hear of it: not
// of the same thing again and again.
func (s *backoff) fail(longest time.Duration, err error) (news bool) {
	if s.ok() {
		s.since = time.Now()
	}
	s.reason = err.Error()
	s.pause = min(max(2*s.pause, 50*time.Millisecond), longest)
	s.until = time.Now().Add(s.pause/2 + rand.N(s.pause/2+1)) //nolint:gosec // jitter
	same := digits.ReplaceAllString(s.reason, "#")
	news = same != s.logged
	s.logged = same
	return news
}

// digits differ between errors that are the same: ports, process ids.
var digits = regexp.MustCompile(`[0-9]+`)

// sorted returns the partitions in the order of their numbers.
func (w *Writer) sorted() []*partition {
	return slices.SortedFunc(maps.Values(w.parts), func(a, b *partition) int { return int(a.tp.Partition - b.tp.Partition) })
}

// noteOutage plans the next attempt to reach the target.
func (w *Writer) noteOutage(ctx context.Context, err error) {
	if ctx.Err() != nil && w.outage.ok() {
		return // it is us who end
	}
	if w.outage.fail(w.cfg.RetryMax, err) {
		w.cfg.Logger.Warn("storage is held up; trying again", "concern", w.cfg.Concern, "error", err)
	}
}

func (w *Writer) endOutage() {
	if !w.outage.ok() {
		w.cfg.Logger.Info("storage goes on", "concern", w.cfg.Concern)
	}
	w.outage = backoff{}
}

// block keeps a partition from going on until trying again succeeds.
func (w *Writer) block(p *partition, err error) {
	if p.blockage.fail(w.cfg.RetryMax, err) {
		w.cfg.Logger.Error("a storage partition is held up; trying again", "concern", w.cfg.Concern,
			"topic", p.tp.Topic, "partition", p.tp.Partition, "offset", p.position.Next, "error", err)
	}
}

func (w *Writer) unblock(p *partition) {
	if !p.blockage.ok() {
		w.cfg.Logger.Info("a storage partition goes on", "concern", w.cfg.Concern, "topic", p.tp.Topic, "partition", p.tp.Partition)
	}
	p.blockage = backoff{}
}

// report updates what Status tells, and says once that a record is damaged.
func (w *Writer) report() {
	var reasons []string
	if !w.outage.ok() {
		reasons = append(reasons, w.outage.reason)
	}
	first := len(reasons) // of the partitions
	for _, p := range w.sorted() {
		if p.corruption != nil && len(p.pending) == 0 && p.blockage.reason != p.corruption.Error() {
			p.blockage = backoff{reason: p.corruption.Error()}
			w.cfg.Logger.Error("a storage partition stands still until its log is repaired and the writer is started again", "concern", w.cfg.Concern,
				"topic", p.tp.Topic, "partition", p.tp.Partition, "offset", p.next, "error", p.corruption)
		}
		if !p.blockage.ok() {
			reasons = append(reasons, p.blockage.reason)
		}
		if p.gap {
			reasons = append(reasons, fmt.Sprintf("%s[%d] waits for change number %d, which has not arrived, while later ones have", p.tp.Topic, p.tp.Partition, p.number+1))
		}
	}
	stopped := strings.Join(reasons[first:], "; ")
	if len(w.rejected) > 0 {
		key := slices.Min(slices.Collect(maps.Keys(w.rejected)))
		reasons = append(reasons, fmt.Sprintf("%d instances of %s are parked, as %q: %s", len(w.rejected), w.cfg.Concern, key, w.rejected[key]))
	}
	oldest := w.oldestPending()
	w.oldest.Store(&oldest)
	if len(reasons) == 0 {
		w.failure.Store(nil)
		return
	}
	w.failure.Store(&Status{Failing: strings.Join(reasons, "; "), Unavailable: !w.outage.ok(), Stopped: stopped})
}
