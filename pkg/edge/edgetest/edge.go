package edgetest

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Edge is an edge server that runs until the test ends. Inject and the methods of Clients are safe
// for concurrent use; Stop must be called from the test's goroutine.
type Edge struct {
	*Clients
	// Server is the running server, with its store and its cluster.
	Server *edge.Server

	t      testing.TB
	cfg    Config
	faults *faults
	tokens *devtoken.Issuer // nil unless Config.RequireCredentials is set
	stop   context.CancelFunc
	done   chan error
	ended  bool
}

// Start starts an edge and waits until it is ready.
//
// It does not call service.Definition.Open. To test what that adds, such as accounts, use package platformtest.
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
	if cfg.RequireCredentials {
		e.tokens = devtoken.New()
		cfg.Edge.Authenticator = e.tokens
	}
	// An opened service would need its keys, and its background work would use up the faults of the test.
	services := slices.Clone(cfg.Services)
	for i := range services {
		services[i].Open = nil
	}
	server, err := edge.NewServer(cfg.Edge, e.faults, services...)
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
		t.Fatalf("the edge exited before it was ready: %v", err)
	case <-time.After(cfg.Timeout):
		t.Fatalf("the edge is not ready after %v", cfg.Timeout)
	}
	e.Server = server
	e.Clients = Connect(t, server.HTTPAddr(), server.GRPCAddr())
	return e
}

// Stop shuts the edge down gracefully, finishing the requests that it has accepted.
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
	case <-time.After(e.cfg.Timeout):
		e.t.Errorf("the edge has not stopped after %v", e.cfg.Timeout)
	}
}

// Inject applies f to every transaction that a handler runs, until the returned function is called.
// If several faults are injected, the oldest runs first.
func (e *Edge) Inject(f Fault) (remove func()) { return e.faults.add(f) }

// Run implements txn.Runner. Injected faults apply.
func (e *Edge) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	return e.faults.Run(ctx, step)
}

// Token returns a token for [Clients.As] that identifies the name, tenant and role of who. Without a role, that is an
// end user. It needs Config.RequireCredentials.
func (e *Edge) Token(who auth.Principal) string {
	e.t.Helper()
	if e.tokens == nil {
		e.t.Fatal("the edge does not accept tokens; set Config.RequireCredentials")
	}
	token, err := e.tokens.Token(who)
	if err != nil {
		e.t.Fatal(err)
	}
	return token
}

// Config configures an Edge.
type Config struct {
	// Services lists the application's services, like Application.Services.
	Services []service.Definition
	// Runner runs the services' transactions. It must have their functions.
	Runner txn.Runner
	// Edge configures the server. By default it listens on free ports and logs to the test. Set Edge.Concerns if the
	// application has memberships or custom visibility rules.
	Edge edge.Config
	// RequireCredentials makes the edge accept only the tokens from Edge.Token. Use it to test end users and roles.
	RequireCredentials bool
	// Timeout is the timeout for starting and for stopping the edge. Default 1 min.
	Timeout time.Duration
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.Timeout == 0 {
		c.Timeout = time.Minute
	}
	return c
}

// Validate returns an error that lists every problem with c.
func (c Config) Validate() error {
	errs := []error{c.Edge.Validate()}
	if len(c.Services) == 0 {
		errs = append(errs, errors.New("no services are configured; set Services"))
	}
	if c.Runner == nil {
		errs = append(errs, errors.New("the Runner is missing; use one from package concerntest or platformtest"))
	}
	if c.Edge.TLS != (edge.TLSConfig{}) {
		errs = append(errs, errors.New("the test clients do not support TLS; leave it unset"))
	}
	if c.RequireCredentials && c.Edge.Authenticator != nil {
		errs = append(errs, errors.New("RequireCredentials would replace Edge.Authenticator; set only one of them"))
	}
	if c.Timeout < 0 {
		errs = append(errs, errors.New("the field Timeout must not be negative"))
	}
	return errors.Join(errs...)
}

// output writes to the test log.
type output struct{ t testing.TB }

func (o output) Write(line []byte) (int, error) {
	// t.Log panics if a goroutine logs after the test has ended.
	defer func() { _ = recover() }()
	o.t.Log(string(line[:max(len(line)-1, 0)]))
	return len(line), nil
}
