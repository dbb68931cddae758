package tunnel

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	grpccredentials "google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Client calls other nodes. It connects to a node on first use and reconnects with exponential
// backoff. It is safe for concurrent use.
type Client struct {
	cfg   Config
	creds grpccredentials.TransportCredentials
	find  func(id string) (addr string, ok bool)
	tls   bool

	mu     sync.Mutex
	peers  map[string]*peer
	closed bool
}

// peer is the connection to one node.
type peer struct {
	conn *grpc.ClientConn
	// until is the end of the backoff after a timeout. Calls fail immediately before then.
	until time.Time
	// backoff grows with each consecutive timeout.
	backoff supervise.Backoff
	// calls counts the running calls of the application.
	calls int
}

const (
	// keepaliveTime is the ping interval on a silent connection. It is the minimum that gRPC
	// allows.
	keepaliveTime = 10 * time.Second
	// minBackoff and maxBackoff bound the backoff after a call times out.
	minBackoff, maxBackoff = 250 * time.Millisecond, 8 * time.Second
	// maxMessageBytes is the size limit of a gRPC message from another node. The server splits a response into
	// messages of about chunkBytes, so the largest possible one is nearly chunkBytes plus an instance of the
	// maximum size. The limit is above that.
	maxMessageBytes = 16 << 20
)

// NewClient returns a client. It uses the find function to look up the current tunnel address of a
// node.
func NewClient(cfg Config, find func(id string) (addr string, ok bool)) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	id, err := cfg.identity()
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, creds: insecure.NewCredentials(), find: find, tls: id != nil, peers: map[string]*peer{}}
	if id != nil {
		c.creds = grpccredentials.NewTLS(id.client())
	}
	return c, nil
}

// Close closes all connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for id, p := range c.peers {
		_ = p.conn.Close()
		delete(c.peers, id)
	}
}

// Forget closes the connection to a node that has left the cluster.
func (c *Client) Forget(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A node leaves when it begins to drain. The application's calls cannot fall back to the log, so they may finish.
	if p := c.peers[id]; p != nil && p.calls == 0 {
		_ = p.conn.Close()
	}
	delete(c.peers, id)
}

// errUnavailable returns the error for an unavailable node. Callers fall back to the log.
func errUnavailable(id string, why any) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "node %s is unavailable: %v", id, why)
}

// peer returns a client for the platform's calls to a node.
func (c *Client) peer(id string) (edgev1.TunnelServiceClient, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	p, err := c.connect(id)
	if err != nil {
		return nil, err
	}
	return edgev1.NewTunnelServiceClient(p.conn), nil
}

// connect returns the connection to a node. c.mu must be held.
func (c *Client) connect(id string) (*peer, error) {
	if c.closed {
		return nil, errUnavailable(id, "this node is shutting down")
	}
	if p := c.peers[id]; p != nil {
		if time.Now().Before(p.until) {
			return nil, errUnavailable(id, "backing off after a timeout")
		}
		return p, nil
	}
	conn, err := c.dial(id)
	if err != nil {
		return nil, err
	}
	c.peers[id] = &peer{conn: conn, backoff: supervise.Backoff{Min: minBackoff, Max: maxBackoff}}
	return c.peers[id], nil
}

// dial returns a new connection to a node, which connects on first use.
func (c *Client) dial(id string) (*grpc.ClientConn, error) {
	addr, ok := c.find(id)
	switch {
	case !ok:
		return nil, errUnavailable(id, "it has left the cluster")
	case !c.tls && !onLoopback(addr):
		return nil, errUnavailable(id, "it is on another machine, and this node has no certificate")
	}
	conn, err := grpc.NewClient(scheme+":///"+id,
		grpc.WithResolvers(nodes{c.find}), grpc.WithTransportCredentials(c.creds), grpc.WithDisableServiceConfig(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.ForceCodecV2(frame.NewMessageCodec())),
		grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: 3 * time.Second}),
		// By default, gRPC closes a connection after 30 minutes without calls, which AwaitCrash would take for the node's doing.
		grpc.WithIdleTimeout(0),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 5 * time.Second},
			MinConnectTimeout: 2 * time.Second,
		}),
	)
	if err != nil {
		return nil, errUnavailable(id, err)
	}
	return conn, nil
}

// outcome updates a node's backoff from the result of a call, and converts err to a txn.Error.
func (c *Client) outcome(id string, err error) error {
	code := status.Code(err)
	timedOut := code == codes.DeadlineExceeded
	c.mu.Lock()
	// Only a timeout needs a backoff. Other failures are quick, but each call to a frozen node would wait for its deadline.
	if p := c.peers[id]; p != nil && timedOut {
		pause := p.backoff.Next()
		p.until = time.Now().Add(pause/2 + rand.N(pause)) //nolint:gosec // jitter needs no secure randomness
	} else if p != nil && err == nil {
		p.backoff.Reset()
	}
	c.mu.Unlock()
	switch {
	case err == nil:
		return nil
	case code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled:
		return errUnavailable(id, status.Convert(err).Message())
	}
	return txn.Errorf(rpcstatus.TxnCode(code), "node %s: %s", id, status.Convert(err).Message())
}

// Read reads instances from a node's caches. It returns an error if the call as a whole failed;
// errors for individual keys are in Answer.Err. If ctx's deadline expires, the client backs off
// from the node.
func (c *Client) Read(ctx context.Context, id string, r Read) ([]Answer, error) {
	node, err := c.peer(id)
	if err != nil {
		return nil, err
	}
	in := &edgev1.TunnelReadRequest{Concern: r.Concern, Keys: r.Keys}
	call, cancel := context.WithCancel(ctx)
	defer cancel() // releases the stream on an early return
	stream, err := node.Read(call, in)
	if err != nil {
		return nil, c.outcome(id, err)
	}
	answers := make([]Answer, len(r.Keys))
	given := make([]bool, len(r.Keys))
	missing, size := len(r.Keys), 0
	for {
		out, err := stream.Recv()
		if errors.Is(err, io.EOF) {
			break
		}
		if err != nil {
			return nil, c.outcome(id, err)
		}
		size += codec.Size(out)
		if size > c.cfg.MaxAnswerBytes { // no client sees this error: the edge falls back to reading each key through the log
			return nil, txn.Errorf(errcode.ResourceExhausted, "the instances exceed %d bytes in total; read fewer at once",
				c.cfg.MaxAnswerBytes)
		}
		for _, a := range out.GetResults() {
			i := int(a.GetIndex())
			if i >= len(answers) || given[i] || a.GetInstance() == nil && a.GetError() == nil {
				return nil, txn.Errorf(errcode.Internal, "node %s returned an unexpected or empty result", id)
			}
			given[i] = true
			missing--
			if a.GetError() != nil {
				answers[i].Err = txnstate.ErrorFromProto(a.GetError())
			} else {
				answers[i].Instance = a.GetInstance()
			}
		}
	}
	if missing != 0 {
		return nil, txn.Errorf(errcode.Internal, "node %s returned no result for %d of %d keys", id, missing, len(r.Keys))
	}
	return answers, c.outcome(id, nil)
}

// scheme is the gRPC target scheme for addressing a node by ID.
const scheme = "rkcy-node"

// nodes resolves node IDs to addresses with the find function passed to NewClient.
type nodes struct {
	find func(id string) (addr string, ok bool)
}

// Scheme implements resolver.Builder.
func (nodes) Scheme() string { return scheme }

// Build implements resolver.Builder.
func (n nodes) Build(target resolver.Target, conn resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	r := nodeResolver{nodes: n, id: target.Endpoint(), conn: conn}
	r.ResolveNow(resolver.ResolveNowOptions{})
	return r, nil
}

type nodeResolver struct {
	nodes
	id   string
	conn resolver.ClientConn
}

// ResolveNow implements resolver.Resolver. gRPC calls it again after a connection fails.
func (r nodeResolver) ResolveNow(resolver.ResolveNowOptions) {
	addr, ok := r.find(r.id)
	if !ok {
		r.conn.ReportError(errors.New("the node has left the cluster"))
		return
	}
	// The error can be ignored, because it is also reflected in the connection's state.
	_ = r.conn.UpdateState(resolver.State{Addresses: []resolver.Address{{Addr: addr}}})
}

// Close implements resolver.Resolver.
func (nodeResolver) Close() {}
