package otelexport

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"go.opentelemetry.io/otel/attribute"
	sdktrace "go.opentelemetry.io/otel/sdk/trace"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestStartRejectsInvalidConfig(t *testing.T) {
	for want, cfg := range map[string]Config{
		"host:port":           {MetricsListen: "here"},
		"neither host:port":   {OTLPEndpoint: "ftp://x:1"},
		"host and port":       {OTLPEndpoint: "collector"},
		"between 0 and 1":     {TraceRatio: 1.5},
		"ratio -1":            {TraceRatio: -1},
		"OTLP endpoint \"a b": {OTLPEndpoint: "a b:1"},
	} {
		if _, err := Start(t.Context(), cfg); txn.CodeOf(err) != errcode.InvalidArgument || !strings.Contains(err.Error(), want) {
			t.Errorf("%+v: %v, want %q", cfg, err, want)
		}
	}
	p, err := Start(t.Context(), Config{MetricsListen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = p.Close(t.Context()) }()
	if _, err := Start(t.Context(), Config{MetricsListen: p.Addr()}); txn.CodeOf(err) != errcode.FailedPrecondition {
		t.Errorf("an address in use: %v", err)
	}
}

// A loopback listener rejects foreign host names, which prevents DNS rebinding.
func TestLoopbackRejectsForeignHostNames(t *testing.T) {
	p, err := Start(t.Context(), Config{MetricsListen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = p.Close(t.Context()) }()
	defer http.DefaultClient.CloseIdleConnections()
	for _, path := range []string{"/metrics", "/healthz"} {
		for host, want := range map[string]int{"": 200, "localhost:80": 200, "evil.example": 421, "192.0.2.1:80": 421} {
			r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addr()+path, nil)
			if err != nil {
				t.Fatal(err)
			}
			r.Host = host
			res, err := http.DefaultClient.Do(r)
			if err != nil {
				t.Fatal(err)
			}
			_ = res.Body.Close()
			if res.StatusCode != want || res.Header.Get("Cache-Control") != "no-store" ||
				res.Header.Get("X-Content-Type-Options") != "nosniff" {
				t.Errorf("%s for %q: %d %v, want %d", path, host, res.StatusCode, res.Header, want)
			}
		}
	}
}

// Latency histograms carry exemplars of traced requests if the scraper asks for OpenMetrics.
func TestExemplars(t *testing.T) {
	p, err := Start(t.Context(), Config{MetricsListen: "127.0.0.1:0"})
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = p.Close(t.Context()) }()
	ctx, span := sdktrace.NewTracerProvider().Tracer("test").Start(t.Context(), "request")
	i := telemetry.New(p.Meter)
	i.Histogram("rkcy.commit.duration").Record(ctx, .003)
	i.Observe("rkcy.edge.shed", func(s telemetry.Sample) { s(5) })
	i.Observe("rkcy.platform.partitions", func(s telemetry.Sample) { s(2, attribute.String(telemetry.LabelConcern, "player")) })
	stop, err := i.Start(nil)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = stop() }()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addr()+"/metrics", nil)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Accept", "application/openmetrics-text;version=1.0.0")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{
		`trace_id="` + span.SpanContext().TraceID().String() + `"`, "rkcy_edge_shed_total 5.0",
		`rkcy_platform_partitions{concern="player"} 2.0`, "go_goroutines",
	} {
		if !strings.Contains(string(body), want) {
			t.Errorf("%q is missing in\n%s", want, body)
		}
	}
}

func TestUnknownInstruments(t *testing.T) {
	i := telemetry.New(nil)
	i.Histogram("rkcy.edge.shed")
	i.Observe("rkcy.nothing", nil)
	if err := i.Err(); err == nil || strings.Count(err.Error(), "the catalogue has no") != 2 {
		t.Errorf("%v", err)
	}
}
