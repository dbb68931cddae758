package processor

import (
	"cmp"
	"context"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/saga"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// tracedStep holds the span attributes of one execution of a command, or of one run of a function.
type tracedStep struct {
	parent trace.SpanContext // the span of the request
	span   trace.SpanContext // the span of the step, once it has been created
	// run is the run of the function within which the command has run. It is nil if the command has run
	// between two runs, or has no function.
	run *tracedStep
	// function is the function that has run, or that has called the command. It is empty for a single command.
	function string
	// suspended is set if the run of a function has ended because a result was missing.
	suspended      bool
	id             txn.ID
	partition      logrecord.TopicPartition
	offset         int64
	waited         bool
	attempt, visit uint32
	config         uint64
	err            *txn.Error
}

func traceStep(s *engine.Execution) *tracedStep {
	h := s.Visit.GetTxn().GetHeaders()
	t := &tracedStep{
		parent: txnctx.Trace(h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate]), id: txn.ID(s.Visit.GetTxn().GetId()),
		partition: s.Partition, offset: s.Offset, waited: s.Waited,
		attempt: s.Visit.GetAttempt(), visit: s.Visit.GetVisit(), suspended: s.Suspended,
		function: cmp.Or(s.Step.GetFunction(), txnstate.Unit(s.Visit).GetFunction(), s.Visit.GetTxn().GetCall().GetFunction()),
	}
	if set, _ := s.Config.(*handlerctx.ConfigSet); set != nil {
		t.config = set.Version
	}
	if s.Err != nil {
		t.err = txn.AsError(s.Err)
	}
	return t
}

// trace emits the spans of a batch: one for each traced command and each run of a function, in the trace of its
// request, and one for the commit. The commit span belongs to the trace of the first traced step. It links to every
// step span, and each of those links back to it.
func (t *processorTelemetry) trace(b *stepBatch, began, ended time.Time, failure error) {
	var commit trace.Span
	for i := range b.steps {
		s := &b.steps[i]
		if s.traced == nil {
			continue
		}
		parent := trace.ContextWithRemoteSpanContext(context.Background(), s.traced.parent)
		if commit == nil {
			_, commit = t.tracer.Start(parent, "commit", trace.WithTimestamp(began),
				trace.WithSpanKind(trace.SpanKindProducer), trace.WithAttributes(
					attribute.String("messaging.system", "kafka"), attribute.String("messaging.operation.name", "commit"),
					attribute.String("messaging.operation.type", "send"), attribute.String("messaging.consumer.group.name", t.group),
					attribute.Int("messaging.batch.message_count", len(b.steps)),
				))
		}
		commit.AddLink(trace.Link{SpanContext: t.traceStep(parent, s, commit.SpanContext(), ended, failure)})
	}
	if failure != nil {
		commit.SetStatus(codes.Error, failure.Error())
	}
	commit.End(trace.WithTimestamp(ended))
}

func (t *processorTelemetry) traceStep(
	parent context.Context, s *stepTimes, commit trace.SpanContext, ended time.Time, failure error,
) trace.SpanContext {
	start, of := s.began, s.traced
	if !s.queued.IsZero() && s.queued.Before(start) { // the record's timestamp may come from a clock that is ahead of ours
		start = s.queued
	}
	attributes := []attribute.KeyValue{
		attribute.String("txn.id", of.id.String()),
		attribute.Int64("rkcy.visit", int64(of.visit)), attribute.Int64("rkcy.attempt", int64(of.attempt)),
		attribute.Int64("rkcy.config_version", int64(of.config)), attribute.Bool("rkcy.lock.waiters", of.waited),
		attribute.Float64("rkcy.queue_ms", millis(s.began.Sub(start))),
		attribute.Float64("rkcy.execution_ms", millis(s.ended.Sub(s.began))),
		attribute.Float64("rkcy.commit_ms", millis(ended.Sub(s.ended))),
		attribute.String("messaging.system", "kafka"), attribute.String("messaging.operation.name", "process"),
		attribute.String("messaging.operation.type", "process"), attribute.String("messaging.consumer.group.name", t.group),
		attribute.String("messaging.destination.name", of.partition.Topic),
		attribute.Int("messaging.destination.partition.id", int(of.partition.Partition)),
	}
	if !s.queued.IsZero() && of.offset >= 0 { // otherwise the step bypassed the log
		attributes = append(attributes, attribute.Int64("messaging.kafka.offset", of.offset))
	}
	if of.err != nil {
		attributes = append(attributes, attribute.String("rkcy.code", errcode.Name(of.err.Code)))
	}
	name := of.function
	if name != "" {
		attributes = append(attributes, attribute.String("rkcy.function", name))
	}
	if s.command == nil {
		attributes = append(attributes, attribute.Bool("rkcy.suspended", of.suspended))
	} else {
		name = s.command.concern + "." + s.command.command
		attributes = append(attributes, attribute.String("rkcy.concern", s.command.concern),
			attribute.String("rkcy.command", s.command.command))
	}
	if of.run != nil {
		parent = trace.ContextWithSpanContext(parent, of.run.span)
	}
	_, span := t.tracer.Start(parent, name, trace.WithTimestamp(start), trace.WithSpanKind(trace.SpanKindConsumer),
		trace.WithLinks(trace.Link{SpanContext: commit}), trace.WithAttributes(attributes...))
	span.AddEvent("execution begins", trace.WithTimestamp(s.began))
	span.AddEvent("execution ends", trace.WithTimestamp(s.ended))
	switch {
	case failure != nil:
		span.SetStatus(codes.Error, "the outcome of the commit is unknown; the step runs again unless it was committed: "+failure.Error())
	case of.err != nil && isPlatformError(of.err.Code) && of.err.Details[errdetail.NoRetry] == "":
		// The application can use those codes too. Its errors have the detail NoRetry, and are regular outcomes.
		span.SetStatus(codes.Error, of.err.Message)
	}
	span.End(trace.WithTimestamp(ended))
	of.span = span.SpanContext()
	return of.span
}

// isPlatformError reports whether code indicates a failure of the platform. Other codes are regular
// outcomes of a transaction and do not mark its span as failed.
func isPlatformError(code errcode.Code) bool {
	return code == errcode.Internal || code == errcode.DataLoss || code == errcode.Unavailable || code == errcode.Unimplemented
}

func millis(d time.Duration) float64 { return float64(d) / float64(time.Millisecond) }

// call starts to measure an external call, and returns a function to call with its result. The
// returned context carries the trace of the request, so that the handler's clients can propagate
// it.
func (t *processorTelemetry) call(ctx context.Context, c *saga.Call) (context.Context, func(error)) {
	if t == nil {
		return ctx, func(error) {}
	}
	began, of := time.Now(), t.commands[c.Command]
	span := trace.SpanFromContext(ctx)
	if parent := txnctx.Trace(c.Headers[txnctx.HeaderTraceparent], c.Headers[txnctx.HeaderTracestate]); parent.IsValid() {
		ctx = trace.ContextWithRemoteSpanContext(ctx, parent)
		if t.tracer != nil {
			ctx, span = t.tracer.Start(ctx, of.concern+"."+of.command+" call", trace.WithAttributes(
				attribute.String("txn.id", c.Context.TxnID().String()), attribute.Int("rkcy.call", c.Context.Attempt())))
		}
	}
	return ctx, func(err error) {
		code := "OK"
		if err != nil {
			code = errcode.Name(txn.CodeOf(err))
			span.SetStatus(codes.Error, err.Error())
		}
		span.End()
		t.calls.Record(ctx, time.Since(began).Seconds(), metric.WithAttributes(attribute.String(telemetry.LabelConcern, of.concern),
			attribute.String(telemetry.LabelCommand, of.command), attribute.String(telemetry.LabelCode, code)))
	}
}

// onMiss returns the value of engine.Config.OnMiss.
func (t *processorTelemetry) onMiss() func(*rkcyv1.Visit) func(concern string, failed bool) {
	if t == nil {
		return nil
	}
	return func(v *rkcyv1.Visit) func(string, bool) {
		h := v.GetTxn().GetHeaders()
		return t.miss(txnctx.Trace(h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate]))
	}
}

// miss starts to measure a request's wait for the database, and returns a function to call when it ends. It adds a
// span only to a trace that is sampled.
func (t *processorTelemetry) miss(request trace.SpanContext) func(concern string, failed bool) {
	if t == nil {
		return func(string, bool) {}
	}
	began := time.Now()
	return func(concern string, failed bool) {
		ctx, outcome := context.Background(), telemetry.OutcomeDone
		if failed {
			outcome = telemetry.OutcomeFailed
		}
		if t.tracer != nil && request.IsSampled() {
			var span trace.Span
			ctx, span = t.tracer.Start(trace.ContextWithSpanContext(ctx, request), "load", trace.WithTimestamp(began),
				trace.WithAttributes(attribute.String("rkcy.concern", concern)))
			if failed {
				span.SetStatus(codes.Error, "the load has failed; the processor's log has the cause")
			}
			span.End()
		}
		t.misses.Record(ctx, time.Since(began).Seconds(), metric.WithAttributes(
			attribute.String(telemetry.LabelConcern, concern), attribute.String(telemetry.LabelOutcome, outcome)))
	}
}
