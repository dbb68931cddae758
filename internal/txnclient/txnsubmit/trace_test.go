package txnsubmit_test

import (
	"context"
	"testing"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func traced(ctx context.Context, sampled bool) (context.Context, trace.SpanContext) {
	state, _ := trace.ParseTraceState("vendor=1")
	sc := trace.NewSpanContext(trace.SpanContextConfig{
		TraceID: trace.TraceID{1, 2}, SpanID: trace.SpanID{3}, TraceState: state, TraceFlags: trace.TraceFlags(0).WithSampled(sampled),
	})
	return trace.ContextWithSpanContext(ctx, sc), sc
}

func TestTraceHeaders(t *testing.T) {
	ctx, want := traced(t.Context(), true)
	h := txnctx.TraceHeaders(ctx)
	got := txnctx.Trace(h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate])
	if !got.IsRemote() || !got.WithRemote(false).Equal(want) {
		t.Errorf("%v became %v", want, got)
	}
	if ctx, _ := traced(t.Context(), false); txnctx.TraceHeaders(ctx) != nil {
		t.Error("got headers for an unsampled trace")
	}
	if txnctx.TraceHeaders(t.Context()) != nil {
		t.Error("got headers without a trace")
	}
	for _, bad := range []string{
		"", "00", h[txnctx.HeaderTraceparent] + "-more", "zz" + h[txnctx.HeaderTraceparent][2:],
		"00-00000000000000000000000000000000-0300000000000000-01",
	} {
		if sc := txnctx.Trace(bad, ""); sc.IsValid() {
			t.Errorf("%q became %v", bad, sc)
		}
	}
}

// sent is a Sender that keeps the last record and never responds.
type sent struct{ value []byte }

func (s *sent) Send(_ context.Context, _ string, _ int32, _, value []byte) error {
	s.value = value
	return nil
}

type everywhere struct{}

func (everywhere) Route(string, string) (string, int32, error) { return "topic", 0, nil }

func TestTransactionsCarryTheirTrace(t *testing.T) {
	s := &sent{}
	c, err := txnsubmit.New(txnsubmit.Config{Router: everywhere{}, Sender: s})
	if err != nil {
		t.Fatal(err)
	}
	for _, sampled := range []bool{true, false} {
		ctx, want := traced(t.Context(), sampled)
		if _, err := c.Submit(ctx, txn.Step{
			Concern: "thing", Key: "key", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ,
		}); err != nil {
			t.Fatal(err)
		}
		r := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(s.value, r); err != nil {
			t.Fatal(err)
		}
		h := r.GetVisit().GetTxn().GetHeaders()
		if got := txnctx.Trace(h[txnctx.HeaderTraceparent], h[txnctx.HeaderTracestate]); got.IsValid() != sampled ||
			sampled && got.TraceID() != want.TraceID() {
			t.Errorf("sampled %v: the transaction carries %v", sampled, h)
		}
	}
}

func (everywhere) IdempotencyCoordinator() string { return "thing" }

func BenchmarkTraceHeadersOff(b *testing.B) {
	b.ReportAllocs()
	for b.Loop() {
		txnctx.TraceHeaders(b.Context())
	}
}
