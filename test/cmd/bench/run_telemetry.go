package main

import (
	"context"
	"crypto/rand"
	"fmt"
	mrand "math/rand/v2"
	"net"

	"go.opentelemetry.io/otel/trace"
	collectorv1 "go.opentelemetry.io/proto/otlp/collector/trace/v1"
	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/ops/otelexport"
)

// variant is a telemetry configuration.
type variant struct {
	name string
	on   bool
	// traced is the fraction of trades that are traced.
	traced float64
}

// variants returns the configurations to measure. The first is the baseline.
func variants() []variant {
	return []variant{{"off", false, 0}, {"on, 1 % traced", true, 0.01}, {"on, all traced", true, 1}}
}

func (v variant) workload() string { return wlTelemetry + " " + v.name }

// telemetry measures trades with and without metrics and traces, on a separate platform for each
// variant.
func (r *runner) telemetry(ctx context.Context, kind, bootstrap string) error {
	endpoint, stop, err := startCollector(ctx)
	if err != nil {
		return err
	}
	defer stop()
	var cfgs []nodeConfig
	for i, v := range variants() {
		cfg, err := r.nodeConfig(ctx, fmt.Sprintf("telemetry%d", i), kind, bootstrap, node.AllRoles())
		if err != nil {
			return err
		}
		if v.on {
			cfg.Telemetry = &otelexport.Config{Service: "bench", MetricsListen: "127.0.0.1:0", OTLPEndpoint: endpoint}
		}
		cfgs = append(cfgs, cfg)
	}
	return r.beside(ctx, cfgs, kind, func(runs []*gameRun) error {
		return r.trading(ctx, runs, func(i int, g *gameRun) error {
			v := variants()[i]
			return g.cell(ctx, sysRocketcycle, v.workload(), scaleInFlight, tracedOp(v.traced, tradeOp(g.client, r.o.Characters)))
		})
	})
}

// tracedOp starts a sampled trace for the given fraction of op's calls.
func tracedOp(share float64, op operation) operation {
	return func(ctx context.Context, caller int, rnd *mrand.Rand) error {
		if rnd.Float64() < share {
			c := trace.SpanContextConfig{TraceFlags: trace.FlagsSampled}
			_, _ = rand.Read(c.TraceID[:]) // never fails
			_, _ = rand.Read(c.SpanID[:])
			ctx = trace.ContextWithSpanContext(ctx, trace.NewSpanContext(c))
		}
		return op(ctx, caller, rnd)
	}
}

// startCollector starts a collector that discards all traces.
func startCollector(ctx context.Context) (endpoint string, stop func(), err error) {
	var listen net.ListenConfig
	listener, err := listen.Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return "", nil, err
	}
	server := grpc.NewServer()
	collectorv1.RegisterTraceServiceServer(server, collector{})
	go func() { _ = server.Serve(listener) }()
	return listener.Addr().String(), server.Stop, nil
}

type collector struct {
	collectorv1.UnimplementedTraceServiceServer
}

// Export implements collectorv1.TraceServiceServer.
func (collector) Export(context.Context, *collectorv1.ExportTraceServiceRequest) (*collectorv1.ExportTraceServiceResponse, error) {
	return &collectorv1.ExportTraceServiceResponse{}, nil
}

// median returns the median of a measurement over the rounds of a workload, or 0 if there are none.
func (r *result) median(broker, workload string, of func(cell) float64) float64 {
	var all []float64
	for _, c := range r.Cells {
		if c.Broker == broker && c.Workload == workload {
			all = append(all, of(c))
		}
	}
	if len(all) == 0 {
		return 0
	}
	return median(all)
}

// judgeTelemetry adds the ratios of a trade's CPU cost with telemetry to its cost without, using
// the medians over all rounds.
func (r *result) judgeTelemetry(broker string, add func(ratio)) {
	cost := func(v variant, of func(cell) float64) float64 { return r.median(broker, v.workload(), of) }
	nodeCPU := func(c cell) float64 { return c.Node.CPUPer }
	rate := func(c cell) float64 { return c.Rate }
	off, others := variants()[0], variants()[1:]
	if cost(off, cell.cpu) == 0 {
		return
	}
	for i, v := range others {
		add(ratio{
			Broker: broker, Name: fmt.Sprintf("trade, telemetry %s: CPU / %s", v.name, off.name),
			Value: cost(v, cell.cpu) / cost(off, cell.cpu), Target: choose(i == 0, 1.05, 0), Less: true,
			Note: fmt.Sprintf("of the node %.2f, rate %.2f", cost(v, nodeCPU)/cost(off, nodeCPU), cost(v, rate)/cost(off, rate)),
		})
	}
}
