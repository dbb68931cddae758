package processor

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"go.opentelemetry.io/otel/attribute"
	"go.opentelemetry.io/otel/codes"
	sdkmetric "go.opentelemetry.io/otel/sdk/metric"
	"go.opentelemetry.io/otel/sdk/metric/metricdata"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"
	"go.opentelemetry.io/otel/sdk/trace/tracetest"
	"go.opentelemetry.io/otel/trace"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnfunc"
	"github.com/rocketcycle/rocketcycle/internal/testkit/enginetest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func testRecorder(t testing.TB, tracer trace.TracerProvider) (*stepRecorder, engine.Execution) {
	t.Helper()
	set, err := datamodel.New(enginetest.ListDefinition("list"))
	if err != nil {
		t.Fatal(err)
	}
	served := &engine.Concern{Model: set}
	telemetry, err := newProcessorTelemetry(Config{
		Group: "group", MeterProvider: sdkmetric.NewMeterProvider(sdkmetric.WithReader(sdkmetric.NewManualReader())),
		TracerProvider: tracer,
	}, map[string]*engine.Concern{"topic": served})
	if err != nil {
		t.Fatal(err)
	}
	id := txn.NewID()
	return newStepRecorder(telemetry), engine.Execution{
		Partition: logrecord.TopicPartition{Topic: "topic", Partition: 3}, Command: slices.Collect(set.All())[0],
		Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Id: id[:]}, Attempt: 1}, Offset: 9, Time: time.Now(),
		Config: &handlerctx.ConfigSet{Version: 4},
	}
}

// observe reports an execution, and those within it, as an engine does.
func observe(r *stepRecorder, outer engine.Execution, within ...engine.Execution) {
	if !r.Started(outer.Visit) {
		return
	}
	for _, inner := range within {
		observe(r, inner)
	}
	r.Finished(&outer)
}

// Steps that are not sampled cause no allocations, with or without a tracer.
func TestStepsAreRecordedWithoutAllocation(t *testing.T) {
	for name, tracer := range map[string]trace.TracerProvider{"no tracer": nil, "not sampled": sdktrace.NewTracerProvider()} {
		r, s := testRecorder(t, tracer)
		now := time.Now()
		batch := func() {
			for range 100 {
				observe(r, s)
			}
			r.finish(r.take(), now, now, nil)
		}
		batch() // warm up the buffers
		batch()
		if n := testing.AllocsPerRun(20, batch); n > 3 { // per batch of 100 steps
			t.Errorf("%s: %v allocations for 100 steps", name, n)
		}
	}
}

func BenchmarkStepRecorder(b *testing.B) {
	r, s := testRecorder(b, sdktrace.NewTracerProvider())
	b.ReportAllocs()
	n := 0
	for b.Loop() {
		observe(r, s)
		n++
		if n%100 == 0 {
			r.finish(r.take(), s.Time, s.Time, nil)
		}
	}
}

func TestCommitSpanLinksAllTracesOfBatch(t *testing.T) {
	spans := tracetest.NewInMemoryExporter()
	r, s := testRecorder(t, sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans)))
	for i := range 3 {
		s.Visit.Txn.Headers = map[string]string{
			txnctx.HeaderTraceparent: "00-0" + string(rune('1'+i)) + "000000000000000000000000000000-0200000000000000-01",
		}
		observe(r, s)
	}
	failure := errors.New("fenced")
	r.finish(r.take(), time.Now(), time.Now(), failure)
	var commit tracetest.SpanStub
	traces := map[trace.TraceID]int{}
	for _, span := range spans.GetSpans() {
		traces[span.SpanContext.TraceID()]++
		if span.Name == "commit" {
			commit = span
		}
		if span.Status.Code != codes.Error {
			t.Errorf("%s: the span does not report the failed commit", span.Name)
		}
	}
	if len(traces) != 3 || len(commit.Links) != 3 {
		t.Errorf("spans in %d traces, the commit has %d links; want 3 and 3", len(traces), len(commit.Links))
	}
}

// Only a command that runs within a function is a child of its run. An unknown function is not recorded.
func TestSpansOfSuspendedFunction(t *testing.T) {
	spans := tracetest.NewInMemoryExporter()
	r, command := testRecorder(t, sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans)))
	command.Visit.Txn.Call = &rkcyv1.Step{Function: txnfunc.ListName}
	command.Visit.Txn.Headers = map[string]string{txnctx.HeaderTraceparent: "00-01000000000000000000000000000000-0200000000000000-01"}
	r.Started(nil)
	r.Finished(&command)
	r.Started(nil)
	r.Started(nil)
	r.Finished(&command)
	r.Finished(&engine.Execution{Visit: command.Visit, Step: command.Visit.GetTxn().GetCall(), Suspended: true})
	r.Started(nil)
	r.Finished(&engine.Execution{Visit: command.Visit, Step: &rkcyv1.Step{Function: "unknown"}})
	r.finish(r.take(), time.Now(), time.Now(), nil)
	got, request := spans.GetSpans(), trace.SpanID{2}
	if len(got) != 4 || got[1].Name != txnfunc.ListName || !slices.Contains(got[1].Attributes, attribute.Bool("rkcy.suspended", true)) {
		t.Fatalf("got %v", got)
	}
	for i, want := range []trace.SpanID{request, request, got[1].SpanContext.SpanID()} {
		if parent := got[i].Parent.SpanID(); parent != want ||
			!slices.Contains(got[i].Attributes, attribute.String("rkcy.function", txnfunc.ListName)) {
			t.Errorf("span %d has parent %v, want %v; attributes %v", i, parent, want, got[i].Attributes)
		}
	}
}

func TestProcessorTracesAndMeasuresSteps(t *testing.T) {
	r := newRig(t, 4)
	spans, reader := tracetest.NewInMemoryExporter(), sdkmetric.NewManualReader()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans))
	p, stop := r.startWith(func(c *Config) {
		c.TracerProvider, c.MeterProvider = provider, sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))
		c.ConfigSet = func() *handlerctx.ConfigSet { return (*handlerctx.ConfigSet)(nil).With(17, "rules", nil) }
	})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for _, key := range []string{"a", "b"} {
		if _, err := txn.Do(ctx, r.client, listStep(txn.CommandCreate, key)); err != nil {
			t.Fatal(err)
		}
	}
	ctx, request := provider.Tracer("test").Start(ctx, "request")
	result, err := r.client.Run(ctx, listSteps("Append", "a", "b"))
	if err != nil {
		t.Fatal(err)
	}
	request.End()
	stop() // spans are emitted after the commit
	steps, commits := 0, 0
	var run trace.SpanID
	for _, s := range spans.GetSpans() {
		if s.SpanContext.TraceID() != request.SpanContext().TraceID() {
			t.Errorf("%s is in another trace", s.Name)
		}
		has := map[string]string{}
		for _, a := range s.Attributes {
			has[string(a.Key)] = a.Value.String()
		}
		switch s.Name {
		case "commit":
			commits++
		case txnfunc.ListName: // its span is emitted before those of its calls
			if run.IsValid() || s.Parent.SpanID() != request.SpanContext().SpanID() ||
				has["rkcy.suspended"] != "false" || has["txn.id"] != result.ID.String() {
				t.Errorf("a run of the function with parent %v and attributes %v", s.Parent, has)
			}
			run = s.SpanContext.SpanID()
		case "list.Append":
			steps++
			for name, want := range map[string]string{
				"txn.id": result.ID.String(), "rkcy.attempt": "1", "rkcy.config_version": "17", "messaging.system": "kafka",
				"messaging.destination.name": r.prefix + ".list.process", "rkcy.function": txnfunc.ListName,
			} {
				if has[name] != want {
					t.Errorf("%s is %q, want %q", name, has[name], want)
				}
			}
			if len(s.Links) != 1 || s.Parent.SpanID() != run {
				t.Errorf("a step with %d links, parent %v", len(s.Links), s.Parent)
			}
		case "request":
			if has["txn.id"] != result.ID.String() {
				t.Errorf("the request span lacks the transaction ID: %v", has)
			}
		default:
			t.Errorf("a span %q", s.Name)
		}
	}
	if steps != 2 || commits == 0 {
		t.Errorf("%d steps and %d commits", steps, commits)
	}
	var got metricdata.ResourceMetrics
	if err := reader.Collect(t.Context(), &got); err != nil {
		t.Fatal(err)
	}
	counts := map[string]uint64{}
	for _, m := range got.ScopeMetrics[0].Metrics {
		for _, point := range m.Data.(metricdata.Histogram[float64]).DataPoints {
			counts[m.Name] += point.Count
			if v, _ := point.Attributes.Value("function"); (v.AsString() == txnfunc.ListName) != (m.Name == "rkcy.function.duration") {
				t.Errorf("%s has the function %q", m.Name, v.AsString())
			}
			if v, ok := point.Attributes.Value(attribute.Key("command")); ok &&
				!slices.Contains([]string{"Append", "create"}, v.AsString()) {
				t.Errorf("%s has the command %q", m.Name, v.AsString())
			}
		}
	}
	for _, name := range []string{"rkcy.step.duration", "rkcy.step.execution.duration", "rkcy.step.commit.duration"} {
		if counts[name] != 4 {
			t.Errorf("%s has %d values, want 4: %v", name, counts[name], counts)
		}
	}
	if counts["rkcy.step.queue.duration"] < 3 || counts["rkcy.commit.duration"] == 0 || counts["rkcy.function.duration"] != 1 {
		t.Errorf("%v", counts)
	}
	if s := p.Status(); s.Stats.Ended[0] != 3 {
		t.Errorf("%+v", s)
	}
}

func TestCacheMissHasSpanAndDuration(t *testing.T) {
	r, db := newRig(t, 1), newMemoryDatabase()
	db.insert(t, "called", "read")
	spans, reader := tracetest.NewInMemoryExporter(), sdkmetric.NewManualReader()
	provider := sdktrace.NewTracerProvider(sdktrace.WithSyncer(spans))
	p, stop := r.startWith(func(c *Config) {
		c.Loader, c.TracerProvider, c.MeterProvider = db, provider, sdkmetric.NewMeterProvider(sdkmetric.WithReader(reader))
	})
	ctx, request := provider.Tracer("test").Start(t.Context(), "request")
	for range 2 { // only the first call misses
		if _, err := txn.Do(ctx, r.client, listStep("Append", "called")); err != nil {
			t.Fatal(err)
		}
	}
	db.down.Store(true)
	if found, err := p.Read(ctx, Read{Concern: "list", Keys: []string{"read"}}); err != nil || found[0].Err == nil {
		t.Fatalf("a read without the database: %v, %v", found, err)
	}
	stop()
	var statuses []codes.Code
	for _, s := range spans.GetSpans() {
		if s.Name == "load" && s.Parent.SpanID() == request.SpanContext().SpanID() &&
			slices.Contains(s.Attributes, attribute.String("rkcy.concern", "list")) {
			statuses = append(statuses, s.Status.Code)
		}
	}
	if want := []codes.Code{codes.Unset, codes.Error}; !slices.Equal(statuses, want) {
		t.Errorf("the request's load spans have the statuses %v, want %v", statuses, want)
	}
	var got metricdata.ResourceMetrics
	if err := reader.Collect(t.Context(), &got); err != nil {
		t.Fatal(err)
	}
	counts := map[string]uint64{}
	for _, m := range got.ScopeMetrics[0].Metrics {
		for _, point := range m.Data.(metricdata.Histogram[float64]).DataPoints {
			if m.Name == "rkcy.cache.miss.duration" {
				counts[point.Attributes.Encoded(attribute.DefaultEncoder())] = point.Count
			}
		}
	}
	if counts["concern=list,outcome=done"] != 1 || counts["concern=list,outcome=failed"] != 1 {
		t.Errorf("measured misses: %v, want one of each outcome", counts)
	}
}

func (r *rig) startWith(change func(*Config)) (*Processor, func()) {
	r.t.Helper()
	cfg := r.config(0)
	change(&cfg)
	p, err := New(cfg)
	if err != nil {
		r.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- p.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			r.t.Error(err)
		}
	})
	r.t.Cleanup(stop)
	return p, stop
}

func TestOnlyTheFirstCommandsOfAFunctionAreMeasured(t *testing.T) {
	r, command := testRecorder(t, nil)
	run := engine.Execution{Visit: command.Visit, Step: &rkcyv1.Step{Function: txnfunc.ListName}}
	for range 2 {
		observe(r, run, slices.Repeat([]engine.Execution{command}, 1000)...)
	}
	if got, want := len(r.take().steps), 2*(1+measuredPerRun); got != want {
		t.Errorf("%d steps were measured, want %d", got, want)
	}
}

func TestLargeBatchesAreSampled(t *testing.T) {
	r, command := testRecorder(t, nil)
	run := engine.Execution{Visit: command.Visit, Step: &rkcyv1.Step{Function: txnfunc.ListName}}
	batch := func(runs int) (measured int) {
		for range runs {
			observe(r, run, command)
		}
		return len(r.take().steps)
	}
	total := 0
	batch(1000)
	for range 100 {
		n := batch(1000)
		total += n / 2
		if n%2 != 0 {
			t.Fatal("a function was measured without its command, or the reverse")
		}
	}
	if want := 100 * measuredPerBatch; total < want/2 || total > 2*want {
		t.Errorf("%d runs of 100 large batches were measured, want about %d", total, want)
	}
	batch(3)
	if batch(3) != 6 {
		t.Error("a small batch was sampled")
	}
}
