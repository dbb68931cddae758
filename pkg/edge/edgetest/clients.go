package edgetest

import (
	"context"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/metadata"

	"github.com/rocketcycle/rocketcycle/internal/edge/connectconn"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
)

// authorization is the metadata key that carries a token or an API key.
const authorization = "authorization"

// Clients provides connections to one edge, for use with generated gRPC stubs. The connections do
// not retry, and are closed when the test ends. Clients is safe for concurrent use.
type Clients struct {
	t          testing.TB
	web, calls *relay // relays to the HTTP and gRPC addresses
	key        string

	mu   sync.Mutex
	grpc *grpc.ClientConn
	http *httpConn
}

// Connect returns clients for the edge at the given host:port addresses.
func Connect(t testing.TB, httpAddr, grpcAddr string) *Clients {
	t.Helper()
	c := &Clients{t: t}
	for _, way := range []struct {
		addr string
		to   **relay
	}{{httpAddr, &c.web}, {grpcAddr, &c.calls}} {
		r, err := newRelay(t.Context(), way.addr)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(r.close)
		*way.to = r
	}
	return c
}

// As returns clients for the same edge that authenticate with an API key or a token.
func (c *Clients) As(key string) *Clients {
	return &Clients{t: c.t, web: c.web, calls: c.calls, key: key}
}

// GRPC returns a gRPC connection.
func (c *Clients) GRPC() *grpc.ClientConn {
	c.t.Helper()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.grpc != nil {
		return c.grpc
	}
	withKey := func(ctx context.Context) context.Context {
		if c.key != "" {
			ctx = metadata.AppendToOutgoingContext(ctx, authorization, "Bearer "+c.key)
		}
		return ctx
	}
	conn, err := grpc.NewClient(c.calls.addr(), grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithDisableRetry(),
		// Use a short backoff so that Reconnect takes effect quickly.
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 5 * time.Millisecond, Multiplier: 1.6, MaxDelay: 50 * time.Millisecond},
			MinConnectTimeout: time.Second,
		}),
		grpc.WithUnaryInterceptor(func(
			ctx context.Context, method string, in, out any, conn *grpc.ClientConn, call grpc.UnaryInvoker,
			opts ...grpc.CallOption,
		) error {
			return call(withKey(ctx), method, in, out, conn, opts...)
		}),
		grpc.WithStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, conn *grpc.ClientConn, method string, open grpc.Streamer,
			opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			return open(withKey(ctx), desc, conn, method, opts...)
		}))
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(func() { _ = conn.Close() })
	c.grpc = conn
	return conn
}

// HTTP returns a connection that sends JSON to each method's google.api.http route, as a browser
// would. It does not support streams.
func (c *Clients) HTTP() grpc.ClientConnInterface { return c.httpConn() }

func (c *Clients) httpConn() *httpConn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.http == nil {
		transport := http.DefaultTransport.(*http.Transport).Clone()
		c.http = &httpConn{url: c.URL(), key: c.key, client: &http.Client{Transport: transport}}
		c.t.Cleanup(transport.CloseIdleConnections)
	}
	return c.http
}

// WebSocket returns a connection that sends each call as a protobuf frame on a new WebSocket. It
// does not support streams.
func (c *Clients) WebSocket() grpc.ClientConnInterface {
	return socketConn{url: "ws://" + c.web.addr() + edge.SocketPath, key: c.key}
}

// Connect returns a connection that uses the Connect protocol with JSON, as a browser does by default. It
// supports server streams.
func (c *Clients) Connect() grpc.ClientConnInterface { return c.connectConn(connect.WithProtoJSON()) }

// GRPCWeb returns a connection that uses gRPC-Web. It supports server streams.
func (c *Clients) GRPCWeb() grpc.ClientConnInterface { return c.connectConn(connect.WithGRPCWeb()) }

func (c *Clients) connectConn(option connect.ClientOption) connectconn.Conn {
	conn := connectconn.Conn{Client: c.httpConn().client, URL: c.URL(), Options: []connect.ClientOption{option}}
	if c.key != "" {
		conn.Metadata = metadata.Pairs(authorization, "Bearer "+c.key)
	}
	return conn
}

// Each runs f as a subtest for each protocol: gRPC, HTTP, WebSocket, Connect and gRPC-Web.
func (c *Clients) Each(t *testing.T, f func(t *testing.T, conn grpc.ClientConnInterface)) {
	t.Helper()
	t.Run("gRPC", func(t *testing.T) { f(t, c.GRPC()) })
	t.Run("HTTP", func(t *testing.T) { f(t, c.HTTP()) })
	t.Run("WebSocket", func(t *testing.T) { f(t, c.WebSocket()) })
	t.Run("Connect", func(t *testing.T) { f(t, c.Connect()) })
	t.Run("gRPC-Web", func(t *testing.T) { f(t, c.GRPCWeb()) })
}

// URL returns the edge's base URL, http://host:port.
func (c *Clients) URL() string { return "http://" + c.web.addr() }

// Disconnect closes all connections to the edge, and blocks new ones until Reconnect is called. The
// edge keeps running.
func (c *Clients) Disconnect() {
	c.web.set(true)
	c.calls.set(true)
}

// Reconnect allows new connections after Disconnect.
func (c *Clients) Reconnect() {
	c.web.set(false)
	c.calls.set(false)
}

// Client returns a regular client, with retries and failover, for the given edges. Their addresses
// are appended to cfg.Addrs.
func Client(t testing.TB, cfg client.Config, edges ...*Clients) *client.Client {
	t.Helper()
	cfg.Addrs = slices.Clone(cfg.Addrs)
	for _, e := range edges {
		cfg.Addrs = append(cfg.Addrs, e.calls.addr())
		if cfg.APIKey == "" && cfg.Token == nil && e.key != "" {
			cfg.Token = func() (string, error) { return e.key, nil }
		}
	}
	out, err := client.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(out.Close)
	return out
}
