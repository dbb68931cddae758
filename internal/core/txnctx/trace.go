package txnctx

import (
	"context"

	"go.opentelemetry.io/otel/propagation"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
)

// Names of the headers that carry a trace in transactions and log records. Their values follow the
// W3C Trace Context recommendation.
const (
	HeaderTraceparent = "traceparent"
	HeaderTracestate  = "tracestate"
)

// TraceHeaders returns the headers that propagate the trace in ctx. It returns nil unless the trace
// is sampled, so other requests have no overhead.
func TraceHeaders(ctx context.Context) map[string]string {
	if !trace.SpanContextFromContext(ctx).IsSampled() {
		return nil
	}
	headers := propagation.MapCarrier{}
	propagation.TraceContext{}.Inject(ctx, headers)
	return headers
}

// RecordHeaders converts the result of TraceHeaders for a log record.
func RecordHeaders(carried map[string]string) (out []logrecord.Header) {
	for _, name := range [...]string{HeaderTraceparent, HeaderTracestate} {
		if v := carried[name]; v != "" {
			out = append(out, logrecord.Header{Key: name, Value: []byte(v)})
		}
	}
	return out
}

// Trace parses the trace headers. The result is invalid if they are empty, malformed or not
// sampled.
func Trace(traceparent, tracestate string) trace.SpanContext {
	if !Sampled(traceparent) {
		return trace.SpanContext{}
	}
	ctx := propagation.TraceContext{}.Extract(context.Background(),
		propagation.MapCarrier{HeaderTraceparent: traceparent, HeaderTracestate: tracestate})
	return trace.SpanContextFromContext(ctx)
}

// Sampled reports whether traceparent has the sampled flag. It checks only the length and the flag,
// so it is cheap enough to call for every record.
func Sampled(traceparent string) bool {
	const length = len("00-") + 32 + len("-") + 16 + len("-01")
	if len(traceparent) != length {
		return false
	}
	switch traceparent[length-1] {
	case '1', '3', '5', '7', '9', 'b', 'd', 'f':
		return true
	}
	return false
}
