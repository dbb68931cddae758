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

// partition is the state of a storage partition that is assigned to the writer.
type partition struct {
	tp      record.TopicPartition
	started bool
	paused  bool
	// position is the target's applied offset, at which the next batch starts.
	position storage.AppliedOffset
	pending  []*rkcyv1.Change
	bytes    int
	// ends is parallel to pending. It holds each change's size, and the applied offset after it.
	ends []changeEnd
	// batchLimit, if not 0, limits the number of changes in a batch while the writer searches for a
	// rejected row by bisection. batchSize is the number of changes in the last batch.
	batchLimit, batchSize int
	// next and number are the offset and sequence number that the target will have reached once all
	// pending changes are written.
	next   int64
	number uint64
	// order filters out duplicate and out-of-order records.
	order record.Sequence
	// gap is true if the change with the next sequence number is missing although later changes
	// have arrived.
	gap bool
	// corruption is the error from decoding the record at offset p.next, or nil. The changes before
	// that record are still written.
	corruption error
	// blockage tracks failures that affect only this partition.
	blockage backoff
	// oldest is the log timestamp of the first pending change. traced holds the pending changes
	// that belong to a trace.
	oldest time.Time
	traced []tracedChange
}

type changeEnd struct {
	storage.AppliedOffset
	bytes int
}

// batch returns the next batch to write. The rejected map gives the reason for each rejected row,
// by key.
func (p *partition) batch(of storage.Partition, rejected map[string]string) storage.Batch {
	p.batchSize = len(p.pending)
	b := storage.Batch{Partition: of, From: p.position.Next, FromNumber: p.position.Number, Next: p.next, Number: p.number}
	if p.batchLimit > 0 && p.batchLimit < p.batchSize {
		p.batchSize = p.batchLimit
		b.Next, b.Number = p.ends[p.batchLimit-1].Next, p.ends[p.batchLimit-1].Number
	}
	b.Changes = p.pending[:p.batchSize]
	if len(rejected) == 0 {
		return b
	}
	b.Rejected = map[string]string{}
	for _, c := range b.Changes {
		if reason, ok := rejected[c.GetKey()]; ok {
			b.Rejected[c.GetKey()] = reason
		}
	}
	return b
}

// advance records that b has been written.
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

// clear drops the pending changes.
func (p *partition) clear() {
	p.pending, p.ends, p.bytes, p.batchLimit, p.traced, p.oldest = nil, p.ends[:0], 0, 0, nil, time.Time{}
}

// take decodes a record and appends its change to pending.
func (p *partition) take(r record.Record) {
	if !p.started || p.corruption != nil || r.Offset < p.next {
		return // the record has been read already, or will be read again
	}
	if !p.order.Take(&r) && !failpoint.Off(failpoint.StorageSequence) {
		// The record is a duplicate, or has overtaken a missing change and will be resent. In the
		// second case, do not advance the offset until the gap is filled, so that the log retains
		// the record.
		if p.gap = p.gap || r.Sequence > p.number; !p.gap {
			p.next = r.Next()
		}
		return
	}
	c, err := wire.Change(r.Value)
	if err == nil && c.GetKey() == "" && c.GetIdempotency() == nil {
		err = errors.New("the change has no key")
	}
	if err != nil {
		// Only processors write to this topic, so the record is corrupt. Skipping it would silently
		// lose a change.
		p.corruption = fmt.Errorf("storage record at %s[%d]@%d is not a valid change: %w", r.Topic, r.Partition, r.Offset, err)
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

// ready reports whether there is anything to write: changes, or just an offset that has advanced
// past skipped records.
func (p *partition) ready() bool {
	return p.started && (p.next > p.position.Next || len(p.pending) > 0)
}

// backoff tracks a series of consecutive failures, and schedules the next attempt.
type backoff struct {
	reason string
	since  time.Time
	pause  time.Duration
	until  time.Time
	logged string
}

// ok reports whether the last attempt succeeded.
func (s *backoff) ok() bool { return s.reason == "" }

// due reports whether it is time for the next attempt.
func (s *backoff) due() bool { return s.reason == "" || !time.Now().Before(s.until) }

// fail records a failure. It reports whether the error differs from the previous one, and so should
// be logged.
func (s *backoff) fail(longest time.Duration, err error) (changed bool) {
	if s.ok() {
		s.since = time.Now()
	}
	s.reason = err.Error()
	s.pause = min(max(2*s.pause, 50*time.Millisecond), longest)
	s.until = time.Now().Add(s.pause/2 + rand.N(s.pause/2+1)) //nolint:gosec // jitter needs no secure randomness
	same := digits.ReplaceAllString(s.reason, "#")
	changed = same != s.logged
	s.logged = same
	return changed
}

// digits matches numbers, such as ports and process IDs, that vary between otherwise equal errors.
var digits = regexp.MustCompile(`[0-9]+`)

// sorted returns the partitions in ascending order.
func (w *Writer) sorted() []*partition {
	return slices.SortedFunc(maps.Values(w.parts), func(a, b *partition) int { return int(a.tp.Partition - b.tp.Partition) })
}

// reportOutage records a failure of the target and schedules the next attempt.
func (w *Writer) reportOutage(ctx context.Context, err error) {
	if ctx.Err() != nil && w.outage.ok() {
		return // the writer is stopping
	}
	if w.outage.fail(w.cfg.RetryMax, err) {
		w.cfg.Logger.Warn("the storage target is unavailable; retrying", "concern", w.cfg.Concern, "error", err)
	}
}

func (w *Writer) endOutage() {
	if !w.outage.ok() {
		w.cfg.Logger.Info("the storage target is available again", "concern", w.cfg.Concern)
	}
	w.outage = backoff{}
}

// block pauses a partition until a retry succeeds.
func (w *Writer) block(p *partition, err error) {
	if p.blockage.fail(w.cfg.RetryMax, err) {
		w.cfg.Logger.Error("a storage partition is blocked; retrying", "concern", w.cfg.Concern,
			"topic", p.tp.Topic, "partition", p.tp.Partition, "offset", p.position.Next, "error", err)
	}
}

func (w *Writer) unblock(p *partition) {
	if !p.blockage.ok() {
		w.cfg.Logger.Info("a storage partition has resumed", "concern", w.cfg.Concern, "topic", p.tp.Topic, "partition", p.tp.Partition)
	}
	p.blockage = backoff{}
}

// report publishes the current failures for Status. It logs a corrupt record once.
func (w *Writer) report() {
	var reasons []string
	if !w.outage.ok() {
		reasons = append(reasons, w.outage.reason)
	}
	first := len(reasons) // index of the first reason that concerns a partition
	for _, p := range w.sorted() {
		if p.corruption != nil && len(p.pending) == 0 && p.blockage.reason != p.corruption.Error() {
			p.blockage = backoff{reason: p.corruption.Error()}
			w.cfg.Logger.Error("a storage partition has stopped at a corrupt record; repair the log and restart the writer", "concern", w.cfg.Concern,
				"topic", p.tp.Topic, "partition", p.tp.Partition, "offset", p.next, "error", p.corruption)
		}
		if !p.blockage.ok() {
			reasons = append(reasons, p.blockage.reason)
		}
		if p.gap {
			reasons = append(reasons, fmt.Sprintf("%s[%d] waits for change number %d, which has not arrived although later ones have", p.tp.Topic, p.tp.Partition, p.number+1))
		}
	}
	stopped := strings.Join(reasons[first:], "; ")
	if len(w.rejected) > 0 {
		key := slices.Min(slices.Collect(maps.Keys(w.rejected)))
		reasons = append(reasons, fmt.Sprintf("%d instances of %s have rejected rows, for example %q: %s", len(w.rejected), w.cfg.Concern, key, w.rejected[key]))
	}
	oldest := w.oldestPending()
	w.oldest.Store(&oldest)
	if len(reasons) == 0 {
		w.failure.Store(nil)
		return
	}
	w.failure.Store(&Status{Failing: strings.Join(reasons, "; "), Unavailable: !w.outage.ok(), Stopped: stopped})
}
