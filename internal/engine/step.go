package engine

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/engine/cache"
	"github.com/rocketcycle/rocketcycle/internal/engine/invariant"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// New returns an engine that owns no partition.
func New(cfg Config) *Engine {
	e := &Engine{
		cfg: cfg.withDefaults(), parts: map[record.TopicPartition]*partition{}, cache: cache.New(cfg.CacheBytes),
		failed: map[instanceRef]error{}, parents: ParentsOf(cfg.Concerns), retired: map[string]string{}, noResult: &rkcyv1.StepResult{},
	}
	for topic, c := range cfg.Concerns {
		if c.Retired != nil {
			e.retired[topic] = c.Retired.Concern
		}
	}
	return e
}

// Input is everything that has happened since the last Step. Only Now is required. Input for a
// partition that the engine does not own is ignored.
type Input struct {
	// Now returns the time. Step calls it once, after it has read the database.
	Now func() time.Time
	// Records are records of process partitions, each partition's in order. Aggregated records must
	// be split, and all their inner records passed together.
	Records []record.Record
	// Submissions are records that bypassed the log.
	Submissions []*Submission
	// CallResults are the results of external calls.
	CallResults []*CallResult

	// Applied has, by process partition, the sequence number of the last change in the database.
	Applied map[record.TopicPartition]uint64
	// Stale has, by Concern, the keys of rows that other programs have changed.
	Stale map[string][]string
	// AllStale is set if other programs may have changed any row.
	AllStale bool
	// Offers are rows that direct reads have loaded.
	Offers []Offer
	// KeyScan is a scan from NextKeyScan that has ended.
	KeyScan *KeyScan

	// Config is the current set of config instances for handlers. Pass it with every Step.
	Config *concern.ConfigSet
	// Fenced has the edges whose new transactions are rejected. Pass it with every Step.
	Fenced map[uint64]bool
}

// Offer is a row that a direct read has loaded after a miss. The engine caches it unless it may be
// out of date.
type Offer struct {
	View     *cache.View
	Key      string
	Instance *rkcyv1.Instance
	// Version is that of the lookup that missed.
	Version uint64
}

// maxInputBytes is the size of the input records at which a batch is full.
const maxInputBytes = 16 << 20

// intake tracks the input of the batch being built.
type intake struct {
	// queue has the decoded messages that have not been processed yet.
	queue []*message
	// records and bytes measure the input of the batch.
	records, bytes int
	// accepted are the submissions that the batch has processed.
	accepted []*Submission
	// declined are the submissions to return to the caller.
	declined []*Submission
	// inner is a buffer for the inner records of a submission.
	inner []record.Record
}

// decline declines the queued submissions of a partition, or of all partitions if p is nil, and
// drops its queued messages.
func (q *intake) decline(p *partition) {
	q.queue = slices.DeleteFunc(q.queue, func(in *message) bool {
		if p != nil && in.part != p {
			return false
		}
		if in.submission != nil {
			q.declined = append(q.declined, in.submission)
		}
		return true
	})
}

func (q *intake) takeDeclined() (declined []*Submission) {
	declined, q.declined = q.declined, nil
	return declined
}

// guard calls f unless an invariant has failed. A failure ends direct reads at once.
func (e *Engine) guard(f func()) {
	if e.violation != nil {
		return
	}
	if e.violation = invariant.Catch(f); e.violation != nil {
		for _, p := range e.order {
			p.instances.View().Close()
		}
	}
}

// Step processes input and adds its effects to the batch being built. If the batch fills up, the
// engine keeps the remaining records for the next one; see Pending. Step returns the submissions
// that it has declined.
func (e *Engine) Step(in Input) (declined []*Submission) {
	if e.violation != nil {
		return in.Submissions
	}
	e.guard(func() {
		e.syncDatabase(&in)
		e.enqueue(in.Records, in.Submissions)
		e.load()
		e.fenced = in.Fenced
		e.begin(in.Now(), in.Config)
		e.lookUpKeys(e.intake.queue, func(keys []string) KeyLookup { return e.cfg.Database.LoadKeys(keys, e.cfg.IdempotencyWindow()) })
		for _, r := range in.CallResults {
			e.called(r)
		}
		e.processQueue()
	})
	return e.intake.takeDeclined()
}

// Tick fires the timers and deadlines that were due at the last Step. It can run handlers.
func (e *Engine) Tick() { e.guard(e.expire) }

// syncDatabase applies the part of the input that describes the database.
func (e *Engine) syncDatabase(in *Input) {
	for tp, applied := range in.Applied {
		e.advance(tp, applied)
	}
	e.invalidate(in.Stale, in.AllStale)
	for _, o := range in.Offers {
		for _, p := range e.order {
			if p.instances.View() == o.View && o.View.StillMissing(o.Key, o.Version) {
				e.loaded(p, o.Key, o.Instance)
			}
		}
	}
	if in.KeyScan != nil {
		e.endKeyScan(in.KeyScan)
	}
}

func (e *Engine) enqueue(records []record.Record, submissions []*Submission) {
	q := &e.intake
	for i := range records {
		r := &records[i]
		if r.Next() == r.Offset && e.repeats(r) {
			continue // usually the copy of a submission; the last inner record advances the offset
		}
		if in := e.decode(*r); in != nil {
			q.queue = append(q.queue, in)
			q.bytes += len(r.Value)
		}
	}
	for _, s := range submissions {
		if e.parts[record.TopicPartition{Topic: s.Record.Topic, Partition: s.Record.Partition}] == nil {
			q.declined = append(q.declined, s)
			continue
		}
		q.bytes += len(s.Record.Value)
		s.Record.Offset, s.transient = directOffset, true
		q.inner = s.Record.SplitTo(q.inner[:0])
		for _, r := range q.inner {
			in := e.decode(r)
			q.queue, s.transient = append(q.queue, in), s.transient && in.other.GetPositionRequest() != nil
		}
		q.queue[len(q.queue)-1].submission = s
	}
}

// load reads the missing instances that queued messages, waiters and timers need, with one read for
// each Concern. It covers messages that an earlier batch left, since their instances may have been evicted.
func (e *Engine) load() {
	var missing []instanceRef
	for _, in := range e.intake.queue {
		if key, ok := e.missing(in); ok {
			missing = append(missing, instanceRef{in.part, key})
		}
	}
	missing = append(missing, e.wants()...)
	slices.SortFunc(missing, func(a, b instanceRef) int {
		return cmp.Or(strings.Compare(a.part.tp.Topic, b.part.tp.Topic), strings.Compare(a.key, b.key))
	})
	for missing = slices.Compact(missing); len(missing) > 0; {
		c := missing[0].part.concern
		keys := make([]string, 0, len(missing))
		for len(keys) < len(missing) && missing[len(keys)].part.concern == c {
			keys = append(keys, missing[len(keys)].key)
		}
		rows := e.cfg.Database.Load(c.Name(), keys)
		for _, ref := range missing[:len(keys)] {
			if err := rows.ErrOf(ref.key); err != nil {
				e.unavailable(ref.part, ref.key, err)
			} else {
				e.loaded(ref.part, ref.key, rows.Instances[ref.key])
			}
		}
		missing = missing[len(keys):]
	}
}

// processQueue processes queued messages until the batch is full.
func (e *Engine) processQueue() {
	q := &e.intake
	within := false // an aggregated record, whose messages share an offset
	for n, in := range q.queue {
		if e.isFull() && !within {
			q.queue = slices.Delete(q.queue, 0, n)
			return
		}
		e.process(in)
		q.records++
		switch s := in.submission; {
		case s == nil:
		case in.declined:
			q.declined = append(q.declined, s)
		default:
			q.accepted = append(q.accepted, s)
		}
		within = in.record.Next() == in.record.Offset
		e.recycle(in)
	}
	q.queue = q.queue[:0]
}

// Ready ends the batch being built and returns it. The caller appends it to the journal, unless it
// is empty, and then calls Committed. The next batch can be built meanwhile.
//
// With checkpoint set, the batch also has the records that bring the state topics up to date.
//
// The error is an *invariant.Violation, from this or any earlier call. The caller must then Discard
// the engine; nothing after the last batch has had an effect.
func (e *Engine) Ready(checkpoint bool) (b *Batch, err error) {
	e.guard(func() { b = e.finish(checkpoint) })
	if e.violation != nil {
		return nil, e.violation
	}
	q := &e.intake
	b.Inputs, b.Submissions = q.records, q.accepted
	q.records, q.bytes, q.accepted = 0, 0, nil
	return b, nil
}

// Committed reports that the oldest batch in flight is in the journal. Direct reads now see its
// changes. Committed returns the external calls that the caller has to start.
func (e *Engine) Committed() (calls []*Call) {
	e.guard(func() { calls = e.committed() })
	return calls
}

// Delivered reports that the brokers have acknowledged all records of b and of earlier batches. last
// has the offset of the last record in each storage partition, and j is the position of the journal
// after b. Delivered returns the checkpoints to write, by process partition.
func (e *Engine) Delivered(b *Batch, last map[record.TopicPartition]int64, j JournalPosition) (checkpoints map[record.TopicPartition]Checkpoint) {
	e.guard(func() {
		e.arrived(last)
		checkpoints = e.checkpoints(b, j)
	})
	return checkpoints
}

// Adopt starts a restored partition. b must come from Restorer.Bid and have won. No batch may be in
// flight. Processing resumes at offset b.First.Next.
func (e *Engine) Adopt(b *Bid) {
	p := b.restorer.p
	p.begin(b)
	e.guard(func() { b.restorer.finish(e, b.First.Next) })
	if p.crashes >= carefulAfterCrashes {
		e.cfg.Logger.Warn("several owners of the partition have died in a row; it records each attempt of a handler until it is stable",
			"topic", p.tp.Topic, "partition", p.tp.Partition, "crashes", p.crashes)
	}
}

// Drop removes a partition and declines its queued submissions. The batch being built must have
// nothing of the partition.
func (e *Engine) Drop(tp record.TopicPartition) (declined []*Submission) {
	if p := e.parts[tp]; p != nil {
		e.intake.decline(p)
		e.drop(tp)
	}
	return e.intake.takeDeclined()
}

// Discard ends the engine, and declines the submissions that are in no finished batch. Only Status
// may be called afterwards.
func (e *Engine) Discard() (declined []*Submission) {
	e.discard()
	for _, p := range e.order {
		p.instances.View().Close()
	}
	e.intake.decline(nil)
	return append(e.intake.takeDeclined(), e.intake.accepted...)
}
