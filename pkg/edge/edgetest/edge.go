package edgetest

import (
	"context"
	"errors"
	"log/slog"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Edge is an edge that runs until the test ends, with clients of it. Inject and the
// methods of Clients are safe for concurrent use, Stop is for the goroutine of the
// test.
type Edge struct {
	*Clients

	t      testing.TB
	cfg    Config
	faults *faults
	stop   context.CancelFunc
	done   chan error
	ended  bool
}

// Start starts an edge, and waits until it serves.
func Start(t testing.TB, cfg Config) *Edge {
	t.Helper()
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		t.Fatalf("edge: %v", err)
	}
	if cfg.Edge.Logger == nil {
		cfg.Edge.Logger = slog.New(slog.NewTextHandler(output{t}, &slog.HandlerOptions{Level: slog.LevelWarn}))
	}
	e := &Edge{t: t, cfg: cfg, faults: &faults{runner: cfg.Runner, known: map[int]Fault{}}, done: make(chan error, 1)}
	server, err := edge.New(cfg.Edge, cfg.Services(edge.Runner{Runner: e.faults})...)
	if err != nil {
		t.Fatal(err)
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(t.Context()))
	e.stop = stop
	go func() { e.done <- server.Run(ctx) }()
	t.Cleanup(e.Stop)
	select {
	case <-server.Ready():
	case err := <-e.done:
		e.ended = true
		t.Fatalf("the edge ended before it was ready: %v", err)
	case <-time.After(cfg.Patience):
		t.Fatalf("the edge is not ready after %v", cfg.Patience)
	}
	e.Clients = Connect(t, server.HTTPAddr(), server.GRPCAddr())
	return e
}

// Stop ends the edge in order: it answers what it has accepted.
func (e *Edge) Stop() {
	e.t.Helper()
	e.stop()
	if e.ended {
		return
	}
	e.ended = true
	select {
	case err := <-e.done:
		if err != nil {
			e.t.Error(err)
		}
	case <-time.After(e.cfg.Patience):
		e.t.Errorf("the edge has not ended after %v", e.cfg.Patience)
	}
}

// Inject puts a fault before the transactions of handlers, until remove is called.
// Of several, the oldest is asked first.
func (e *Edge) Inject(f Fault) (remove func()) { return e.faults.add(f) }

// Run implements txn.Runner, as handlers of the edge see it.
func (e *Edge) Run(ctx context.Context, b *txn.Builder) (*txn.Result, error) {
	return e.faults.Run(ctx, b)
}

// Config configures an Edge.
type Config struct {
	// Services are those of the application, as node.Application has them.
	Services func(txn.Runner) []edge.Service
	// Runner runs the transactions of their handlers.
	Runner txn.Runner
	// Edge configures the server. Addresses and a logger are there without.
	Edge edge.Config
	// Patience is how long the edge may take to start, and to stop. Default 1 min.
	Patience time.Duration
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.Patience == 0 {
		c.Patience = time.Minute
	}
	return c
}

// Validate reports every fault of the configuration.
func (c Config) Validate() error {
	faults := []error{c.Edge.Validate()}
	if c.Services == nil {
		faults = append(faults, errors.New("there are no services"))
	}
	if c.Runner == nil {
		faults = append(faults, errors.New("there is nobody to run transactions; give a Runner, of package concerntest or platformtest say"))
	}
	if c.Edge.TLS != (edge.TLSConfig{}) {
		faults = append(faults, errors.New("the clients of a test do not encrypt; leave TLS out"))
	}
	if c.Patience < 0 {
		faults = append(faults, errors.New("the patience is negative"))
	}
	return errors.Join(faults...)
}

// output writes lines to the log of a test.
type output struct{ t testing.TB }

func (o output) Write(line []byte) (int, error) {
	// What ends after the test may still log.
	defer func() { _ = recover() }()
	o.t.Log(string(line[:max(len(line)-1, 0)]))
	return len(line), nil
}
