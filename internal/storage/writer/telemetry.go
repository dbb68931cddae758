package writer

import (
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/record"
	"github.com/rocketcycle/rocketcycle/internal/telemetry"
)

// maxTraced limits the pending changes per partition for which spans are created.
const maxTraced = 256

// instruments records a writer's spans and metrics. A nil value records nothing.
type instruments struct {
	tracer               trace.Tracer // nil if tracing is off
	attributes           []attribute.KeyValue
	apply, delay         metric.Float64Histogram
	labels, done, failed []metric.RecordOption
}

// tracedChange is a pending change that belongs to a trace.
type tracedChange struct {
	parent trace.SpanContext
	at     record.TopicPartition
	offset int64
	time   time.Time
}

func newInstruments(cfg Config) (*instruments, error) {
	if cfg.TracerProvider == nil && cfg.MeterProvider == nil {
		return nil, nil //nolint:nilnil // nil means that telemetry is off
	}
	i := telemetry.New(cfg.MeterProvider)
	concern, target := attribute.String(telemetry.LabelConcern, cfg.Concern), attribute.String(telemetry.LabelTarget, cfg.TargetName)
	option := func(more ...attribute.KeyValue) []metric.RecordOption {
		return []metric.RecordOption{metric.WithAttributeSet(attribute.NewSet(append(more, concern, target)...))}
	}
	t := &instruments{
		apply: i.Histogram("rkcy.storage.apply.duration"), delay: i.Histogram("rkcy.storage.delay"),
		labels: option(),
		done:   option(attribute.String(telemetry.LabelOutcome, telemetry.OutcomeDone)),
		failed: option(attribute.String(telemetry.LabelOutcome, telemetry.OutcomeFailed)),
		attributes: []attribute.KeyValue{
			attribute.String("rkcy.concern", cfg.Concern), attribute.String("rkcy.target", cfg.TargetName),
			attribute.String("messaging.system", "kafka"), attribute.String("messaging.consumer.group.name", cfg.Group),
		},
	}
	if cfg.TracerProvider != nil {
		t.tracer = cfg.TracerProvider.Tracer(telemetry.Scope)
	}
	return t, i.Err()
}

// recordPending records the timestamp and trace context of a change that was just added to p.
func (t *instruments) recordPending(p *partition, r *record.Record) {
	if len(p.pending) == 1 {
		p.oldest = r.Time
	}
	if t == nil || t.tracer == nil || len(r.Headers) == 0 || len(p.traced) == maxTraced {
		return
	}
	if parent := txnctx.Trace(r.Header(txnctx.HeaderTraceparent), r.Header(txnctx.HeaderTracestate)); parent.IsValid() {
		p.traced = append(p.traced, tracedChange{
			parent: parent, at: record.TopicPartition{Topic: r.Topic, Partition: r.Partition}, offset: r.Offset, time: r.Time,
		})
	}
}

// recordFlush records a flush that has just ended.
func (t *instruments) recordFlush(parts []*partition, began time.Time, changes int, failure error) {
	if t == nil {
		return
	}
	ctx, ended := context.Background(), time.Now()
	for _, p := range parts {
		if len(p.traced) > 0 {
			ctx = trace.ContextWithSpanContext(ctx, t.trace(parts, began, ended, changes, failure))
			break
		}
	}
	if failure != nil {
		t.apply.Record(ctx, ended.Sub(began).Seconds(), t.failed...)
		return
	}
	t.apply.Record(ctx, ended.Sub(began).Seconds(), t.done...)
	var oldest time.Time
	for _, p := range parts {
		if !p.oldest.IsZero() && (oldest.IsZero() || p.oldest.Before(oldest)) {
			oldest = p.oldest
		}
	}
	if !oldest.IsZero() {
		t.delay.Record(ctx, max(ended.Sub(oldest), 0).Seconds(), t.labels...)
	}
}

// trace creates a span for the flush, in the trace of the first traced change and linked to all of
// them. It also creates a span in each change's own trace, from its arrival in the log until it was
// written.
func (t *instruments) trace(parts []*partition, began, ended time.Time, changes int, failure error) trace.SpanContext {
	var apply trace.Span
	for _, p := range parts {
		for _, c := range p.traced {
			parent := trace.ContextWithRemoteSpanContext(context.Background(), c.parent)
			if apply == nil {
				_, apply = t.tracer.Start(parent, "apply", trace.WithTimestamp(began), trace.WithSpanKind(trace.SpanKindClient), trace.WithAttributes(t.attributes...),
					trace.WithAttributes(attribute.Int("messaging.batch.message_count", changes), attribute.String("db.operation.name", "apply")))
			}
			apply.AddLink(trace.Link{SpanContext: c.parent})
			if failure != nil {
				continue // the change gets its span when a retry succeeds
			}
			start := c.time
			if start.IsZero() || start.After(began) {
				start = began
			}
			_, span := t.tracer.Start(parent, "store", trace.WithTimestamp(start), trace.WithSpanKind(trace.SpanKindConsumer),
				trace.WithLinks(trace.Link{SpanContext: apply.SpanContext()}), trace.WithAttributes(t.attributes...), trace.WithAttributes(
					attribute.String("messaging.operation.name", "process"), attribute.String("messaging.operation.type", "process"),
					attribute.String("messaging.destination.name", c.at.Topic), attribute.Int("messaging.destination.partition.id", int(c.at.Partition)),
					attribute.Int64("messaging.kafka.offset", c.offset)))
			span.End(trace.WithTimestamp(ended))
		}
	}
	if failure != nil {
		apply.SetStatus(codes.Error, failure.Error())
	}
	apply.End(trace.WithTimestamp(ended))
	return apply.SpanContext()
}

// oldestPending returns the log timestamp of the oldest pending change, or zero if there is none.
func (w *Writer) oldestPending() (oldest time.Time) {
	for _, p := range w.parts {
		if len(p.pending) > 0 && !p.oldest.IsZero() && (oldest.IsZero() || p.oldest.Before(oldest)) {
			oldest = p.oldest
		}
	}
	return oldest
}
