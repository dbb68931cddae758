package dispatch

import (
	"context"
	"net/http"
	"time"

	"go.opentelemetry.io/otel/attribute"
	otelcodes "go.opentelemetry.io/otel/codes"
	"go.opentelemetry.io/otel/metric"
	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"
	tracenoop "go.opentelemetry.io/otel/trace/noop"
	rpccode "google.golang.org/genproto/googleapis/rpc/code"
	"google.golang.org/grpc/codes"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Observer traces and measures calls, following OpenTelemetry's conventions for RPC servers.
type Observer struct {
	tracer trace.Tracer
	// traces is false if the tracer only passes on the traces of clients.
	traces   bool
	duration metric.Float64Histogram // nil without a meter
	traffic  *traffic
}

func newObserver(cfg Config) (o Observer, err error) {
	o.traffic = &traffic{}
	provider := cfg.TracerProvider
	o.traces = provider != nil
	if !o.traces {
		provider = tracenoop.NewTracerProvider()
	}
	o.tracer = provider.Tracer(telemetry.Scope)
	if cfg.MeterProvider != nil {
		instruments := telemetry.New(cfg.MeterProvider)
		o.duration = instruments.Histogram("rpc.server.call.duration")
		err = instruments.Err()
	}
	return o, err
}

// Prepare computes the attributes of a method's spans and measurements, so that a call need not.
func (o Observer) Prepare(m *Method) {
	o.traffic.addMethod(m)
	m.spanOptions = []trace.SpanStartOption{
		trace.WithSpanKind(trace.SpanKindServer),
		trace.WithAttributes(attribute.String("rpc.method", m.Name[1:]), attribute.String("rpc.system.name", "grpc")),
	}
	if o.duration == nil || m.Subscription {
		return
	}
	for code := range codes.Unauthenticated + 1 {
		labels := attribute.NewSet(attribute.String(telemetry.LabelMethod, m.Name[1:]),
			attribute.String(telemetry.LabelStatus, codeName(code)))
		m.labels = append(m.labels, []metric.RecordOption{metric.WithAttributeSet(labels)})
	}
}

func codeName(c codes.Code) string { return rpccode.Code(c).String() }

// maxTraceState is the length of a tracestate header that W3C Trace Context asks to be passed on. A longer one is
// dropped, because a client could pad it to 16 KiB, which each record of its transaction and the history would keep.
const maxTraceState = 512

// begin continues the call's trace or starts a new one, and returns its traceparent to the client.
func (o Observer) begin(r *RequestCtx) {
	parent := r.option(txnctx.HeaderTraceparent)
	if !o.traces && len(parent) == 0 {
		return
	}
	ctx := r.Conn.Ctx
	if len(parent) > 0 {
		carrier := propagation.MapCarrier{txnctx.HeaderTraceparent: parent[0]}
		if state := r.values(txnctx.HeaderTracestate); len(state) > 0 && len(state[0]) <= maxTraceState {
			carrier[txnctx.HeaderTracestate] = state[0]
		}
		ctx = propagation.TraceContext{}.Extract(ctx, carrier)
	}
	_, r.span = o.tracer.Start(ctx, r.Target.Name[1:], r.Target.spanOptions...) // observer.end ends it
	if sc := r.span.SpanContext(); sc.IsValid() {
		r.setHeader(txnctx.HeaderTraceparent, traceparent(sc))
	}
}

func traceparent(sc trace.SpanContext) string {
	return "00-" + sc.TraceID().String() + "-" + sc.SpanID().String() + "-" + sc.TraceFlags().String()
}

// end ends the span of a finished call, and records its duration.
func (o Observer) end(r *RequestCtx) {
	ctx, code := context.Background(), r.code()
	if code > codes.Unauthenticated { // a method can return any number
		code = codes.Unknown
	}
	if r.span != nil && r.span.IsRecording() {
		ctx = trace.ContextWithSpan(ctx, r.span) // for an exemplar
		if isServerFault(code) {
			r.span.SetStatus(otelcodes.Error, r.Status.Message())
		}
		r.span.SetAttributes(attribute.String("rpc.response.status_code", codeName(code)))
		r.span.End()
	}
	if r.Target == nil || r.Target.Subscription {
		return
	}
	took := time.Since(r.Start)
	if r.Target.labels != nil {
		o.duration.Record(ctx, took.Seconds(), r.Target.labels[code]...)
	}
	if r.Conn.tunneled { // the client's edge counts the call
		return
	}
	o.traffic.codes[code].Add(1)
	r.Target.traffic.add(code, r.Start)
	if r.reservation.Amount(admission.Methods) > 0 { // quick rejections would make an overloaded edge look fast
		o.traffic.addDuration(took)
	}
}

// CountRefusal counts a request that was refused before it became a call.
func (o Observer) CountRefusal(code codes.Code) { o.traffic.codes[code].Add(1) }

// Traffic returns the counters of the finished calls.
func (o Observer) Traffic() *adminv1.EdgeTraffic { return o.traffic.report() }

func isServerFault(c codes.Code) bool {
	return c == codes.Unknown || c == codes.DeadlineExceeded || c == codes.Unimplemented || c == codes.Internal ||
		c == codes.Unavailable || c == codes.DataLoss
}

// TraceparentOf returns the traceparent of a request, if it is valid.
func TraceparentOf(h http.Header) string {
	text := HeaderValue(h, "Traceparent")
	if text == "" {
		return ""
	}
	ctx := propagation.TraceContext{}.Extract(context.Background(), propagation.MapCarrier{txnctx.HeaderTraceparent: text})
	if sc := trace.SpanContextFromContext(ctx); sc.IsValid() {
		return traceparent(sc) // not text, which can have any length in a later version of the format
	}
	return ""
}
