package writer

import (
	"context"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
)

// maxTraced limits the unwritten changes for which spans are created.
const maxTraced = 1024

// backlog tracks the age and the traces of the changes that have been read but not written. The zero
// value is empty.
type backlog struct {
	// times lists, for each partition, the timestamps of its changes in order. Once a list is full,
	// further changes share its last timestamp, which overstates their age.
	times  map[storageapi.Partition][]timedChange
	traced []tracedChange
}

// maxTimes limits the length of a list in backlog.times.
const maxTimes = 1024

type timedChange struct {
	// last is the sequence number of the last change that shares this entry's timestamp.
	last uint64
	time time.Time
}

// tracedChange is an unwritten change that belongs to a trace.
type tracedChange struct {
	parent    trace.SpanContext
	partition storageapi.Partition
	topic     string
	offset    int64
	number    uint64
	time      time.Time
}

// add records changes of p that have just been read.
func (b *backlog) add(p storageapi.Partition, changes []logrecord.Record, t *instruments) {
	if len(changes) == 0 {
		return
	}
	if b.times == nil {
		b.times = map[storageapi.Partition][]timedChange{}
	}
	times := b.times[p]
	for i := range changes {
		r := &changes[i]
		// A timestamp that is not later shares the last entry too, so the first entry is always the oldest.
		if len(times) > 0 && (len(times) == maxTimes || !r.Time.After(times[len(times)-1].time)) {
			times[len(times)-1].last = r.Sequence
		} else {
			times = append(times, timedChange{r.Sequence, r.Time})
		}
		if len(r.Headers) > 0 && t != nil && t.tracer != nil {
			b.addTrace(p, r)
		}
	}
	b.times[p] = times
}

func (b *backlog) addTrace(p storageapi.Partition, r *logrecord.Record) {
	if len(b.traced) == maxTraced {
		return
	}
	if parent := txnctx.Trace(r.Header(txnctx.HeaderTraceparent), r.Header(txnctx.HeaderTracestate)); parent.IsValid() {
		b.traced = append(b.traced, tracedChange{
			parent: parent, partition: p, topic: r.Topic, offset: r.Offset, number: r.Sequence, time: r.Time,
		})
	}
}

// drop forgets the changes before the applied offsets.
func (b *backlog) drop(applied map[storageapi.Partition]storageapi.AppliedOffset) {
	for p, times := range b.times {
		b.times[p] = slices.DeleteFunc(times, func(c timedChange) bool { return c.last <= applied[p].Number })
	}
	b.traced = slices.DeleteFunc(b.traced, func(c tracedChange) bool { return c.number <= applied[c.partition].Number })
}

// oldest returns the log timestamp of the oldest change of each Concern that has any.
func (b *backlog) oldest() map[string]time.Time {
	oldest := map[string]time.Time{}
	for p, times := range b.times {
		if at, ok := oldest[p.Concern]; len(times) > 0 && (!ok || times[0].time.Before(at)) {
			oldest[p.Concern] = times[0].time
		}
	}
	return oldest
}

// instruments records a writer's spans and metrics. A nil value records nothing.
type instruments struct {
	tracer       trace.Tracer // nil if tracing is off
	target       attribute.KeyValue
	attributes   []attribute.KeyValue
	apply, delay metric.Float64Histogram
}

func newInstruments(cfg Config, group string) (*instruments, error) {
	if cfg.TracerProvider == nil && cfg.MeterProvider == nil {
		return nil, nil // nil means that telemetry is off
	}
	i := telemetry.New(cfg.MeterProvider)
	t := &instruments{
		apply: i.Histogram("rkcy.storage.apply.duration"), delay: i.Histogram("rkcy.storage.delay"),
		target: attribute.String(telemetry.LabelTarget, cfg.TargetName),
		attributes: []attribute.KeyValue{
			attribute.String("rkcy.target", cfg.TargetName), attribute.String("messaging.system", "kafka"),
			attribute.String("messaging.consumer.group.name", group),
		},
	}
	if cfg.TracerProvider != nil {
		t.tracer = cfg.TracerProvider.Tracer(telemetry.Scope)
	}
	return t, i.Err()
}

// recordUpdate records an attempt to write u that has just ended, once for each Concern in u.
func (t *instruments) recordUpdate(u *storageapi.Update, b *backlog, began time.Time, failure error) {
	if t == nil {
		return
	}
	ctx, ended := context.Background(), time.Now()
	traced := slices.DeleteFunc(slices.Clone(b.traced), func(c tracedChange) bool { return c.number > u.To.Applied[c.partition].Number })
	if len(traced) > 0 {
		ctx = trace.ContextWithSpanContext(ctx, t.trace(traced, began, ended, countChanges(u), failure))
	}
	outcome := attribute.String(telemetry.LabelOutcome, telemetry.OutcomeDone)
	if failure != nil {
		outcome = attribute.String(telemetry.LabelOutcome, telemetry.OutcomeFailed)
	}
	for name, oldest := range b.oldest() {
		if !slices.ContainsFunc(u.Batches, func(b storageapi.Batch) bool { return b.Partition.Concern == name }) {
			// Its changes belong to a later cut.
			continue
		}
		concern := attribute.String(telemetry.LabelConcern, name)
		t.apply.Record(ctx, ended.Sub(began).Seconds(), metric.WithAttributes(concern, t.target, outcome))
		if failure == nil {
			// The record's timestamp may come from a clock that is ahead of ours.
			t.delay.Record(ctx, max(ended.Sub(oldest), 0).Seconds(), metric.WithAttributes(concern, t.target))
		}
	}
}

// trace creates a span for the update, in the trace of the first traced change and linked to all of
// them. It also creates a span in each change's own trace, from its arrival in the log until it was
// written.
func (t *instruments) trace(traced []tracedChange, began, ended time.Time, changes int, failure error) trace.SpanContext {
	_, apply := t.tracer.Start(trace.ContextWithRemoteSpanContext(context.Background(), traced[0].parent), "apply",
		trace.WithTimestamp(began), trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(t.attributes...),
		trace.WithAttributes(attribute.Int("messaging.batch.message_count", changes), attribute.String("db.operation.name", "apply")))
	for _, c := range traced {
		apply.AddLink(trace.Link{SpanContext: c.parent})
		if failure != nil {
			continue // the change gets its span when a retry succeeds
		}
		start := c.time
		if start.IsZero() || start.After(began) { // a clock that is ahead of ours would give the span a negative length
			start = began
		}
		_, span := t.tracer.Start(trace.ContextWithRemoteSpanContext(context.Background(), c.parent), "store",
			trace.WithTimestamp(start), trace.WithSpanKind(trace.SpanKindConsumer),
			trace.WithLinks(trace.Link{SpanContext: apply.SpanContext()}), trace.WithAttributes(t.attributes...), trace.WithAttributes(
				attribute.String("rkcy.concern", c.partition.Concern),
				attribute.String("messaging.operation.name", "process"), attribute.String("messaging.operation.type", "process"),
				attribute.String("messaging.destination.name", c.topic),
				attribute.Int("messaging.destination.partition.id", int(c.partition.Partition)),
				attribute.Int64("messaging.kafka.offset", c.offset)))
		span.End(trace.WithTimestamp(ended))
	}
	if failure != nil {
		apply.SetStatus(codes.Error, failure.Error())
	}
	apply.End(trace.WithTimestamp(ended))
	return apply.SpanContext()
}
