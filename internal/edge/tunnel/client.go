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
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Client calls other nodes. A connection to a node is made when it is called
// first, and again, later each time, when it was lost. Safe for concurrent use.
type Client struct {
	cfg   Config
	creds grpccredentials.TransportCredentials
	find  func(id string) (addr string, ok bool)
	tls   bool

	mu     sync.Mutex
	peers  map[string]*peer
	closed bool
}

// peer is a node that was called.
type peer struct {
	conn *grpc.ClientConn
	// A node that does not answer is left alone until then, longer each time.
	until time.Time
	pause time.Duration
}

const (
	// keepaliveTime is how often it is tried whether a node that is silent is
	// there. The library takes no less.
	keepaliveTime = 10 * time.Second
	// shortestPause and longestPause bound how long a node that did not answer is
	// left alone.
	shortestPause, longestPause = 250 * time.Millisecond, 8 * time.Second
	// maxMessageBytes is above what one message of an answer can have: an instance
	// that is as large as may be, and what fits before it.
	maxMessageBytes = 16 << 20
)

// NewClient returns a client; find tells where a node's tunnel is now.
func NewClient(cfg Config, find func(id string) (addr string, ok bool)) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, err
	}
	id, err := cfg.identity()
	if err != nil {
		return nil, err
	}
	c := &Client{cfg: cfg, creds: insecure.NewCredentials(), find: find, tls: id != nil, peers: map[string]*peer{}}
	if id != nil {
		c.creds = newTLS(id)
	}
	return c, nil
}

func newTLS(id *identity) grpccredentials.TransportCredentials {
	return grpccredentials.NewTLS(id.client())
}

// Close ends all connections.
func (c *Client) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for id, p := range c.peers {
		_ = p.conn.Close()
		delete(c.peers, id)
	}
}

// Forget ends the connection to a node that has gone.
func (c *Client) Forget(id string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if p := c.peers[id]; p != nil {
		_ = p.conn.Close()
		delete(c.peers, id)
	}
}

// errAway says that a node cannot be asked now; whoever asks goes to the log.
func errAway(id string, why any) *txn.Error {
	return txn.Errorf(errcode.Unavailable, "node %s cannot be asked: %v", id, why)
}

// peer returns the connection to a node.
func (c *Client) peer(id string) (edgev1.TunnelServiceClient, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errAway(id, "this node stops")
	}
	if p := c.peers[id]; p != nil {
		if time.Now().Before(p.until) {
			return nil, errAway(id, "it did not answer a moment ago")
		}
		return edgev1.NewTunnelServiceClient(p.conn), nil
	}
	addr, ok := c.find(id)
	switch {
	case !ok:
		return nil, errAway(id, "it is not there any more")
	case !c.tls && !onLoopback(addr):
		return nil, errAway(id, "it is on another machine, and this node has no certificate")
	}
	conn, err := grpc.NewClient(scheme+":///"+id,
		grpc.WithResolvers(nodes{c.find}), grpc.WithTransportCredentials(c.creds), grpc.WithDisableServiceConfig(),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(maxMessageBytes), grpc.ForceCodecV2(newCodec())),
		grpc.WithStaticStreamWindowSize(windowBytes), grpc.WithStaticConnWindowSize(windowBytes),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: keepaliveTime, Timeout: 3 * time.Second}),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1.6, Jitter: 0.2, MaxDelay: 5 * time.Second},
			MinConnectTimeout: 2 * time.Second,
		}),
	)
	if err != nil {
		return nil, errAway(id, err)
	}
	c.peers[id] = &peer{conn: conn}
	return edgev1.NewTunnelServiceClient(conn), nil
}

// outcome notes whether a node has answered, and returns the error that the
// caller gets.
func (c *Client) outcome(id string, err error) error {
	code := status.Code(err)
	silent := code == codes.DeadlineExceeded
	c.mu.Lock()
	if p := c.peers[id]; p != nil && silent {
		p.pause = min(max(2*p.pause, shortestPause), longestPause)
		p.until = time.Now().Add(p.pause/2 + rand.N(p.pause)) //nolint:gosec // jitter
	} else if p != nil && err == nil {
		p.pause = 0
	}
	c.mu.Unlock()
	switch {
	case err == nil:
		return nil
	case code == codes.Unavailable || code == codes.DeadlineExceeded || code == codes.Canceled:
		return errAway(id, status.Convert(err).Message())
	}
	return txn.Errorf(edge.TxnCode(code), "node %s: %s", id, status.Convert(err).Message())
}

// Read reads instances from the caches of a node. The error says that the node as
// a whole did not answer; that of a key is in its answer. With ctx's end the node
// counts as silent, and is left alone for a while.
func (c *Client) Read(ctx context.Context, id string, r Read) ([]Answer, error) {
	node, err := c.peer(id)
	if err != nil {
		return nil, err
	}
	in := &edgev1.TunnelReadRequest{Concern: r.Concern, Keys: r.Keys, Session: r.Session}
	for _, t := range r.After {
		in.After = append(in.After, t[:])
	}
	call, cancel := context.WithCancel(ctx)
	defer cancel() // of the stream, where it is not read to its end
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
		if size += proto.Size(out); size > c.cfg.MaxAnswerBytes {
			return nil, txn.Errorf(errcode.ResourceExhausted, "the instances have more than %d bytes together; read fewer at once", c.cfg.MaxAnswerBytes)
		}
		for _, a := range out.GetAnswers() {
			i := int(a.GetIndex())
			if i >= len(answers) || given[i] || a.GetInstance() == nil && a.GetError() == nil {
				return nil, txn.Errorf(errcode.Internal, "node %s answers what was not asked", id)
			}
			given[i] = true
			missing--
			if a.GetError() != nil {
				answers[i].Err = protocol.ErrorFromProto(a.GetError())
			} else {
				answers[i].Instance = a.GetInstance()
			}
		}
	}
	if missing != 0 {
		return nil, txn.Errorf(errcode.Internal, "node %s left %d of %d keys out", id, missing, len(r.Keys))
	}
	return answers, c.outcome(id, nil)
}

// Result asks an edge how a transaction ended. It returns nil if the edge does not
// know it, or it has not ended and wait is not set. known is called as soon as
// the edge says that it knows it.
func (c *Client) Result(ctx context.Context, id string, t txn.ID, wait bool, known func()) (*rkcyv1.Response, error) {
	node, err := c.peer(id)
	if err != nil {
		return nil, err
	}
	call, cancel := context.WithCancel(ctx)
	defer cancel()
	stream, err := node.Result(call, &edgev1.TunnelResultRequest{TxnId: t[:], Wait: wait})
	if err != nil {
		return nil, c.outcome(id, err)
	}
	for {
		out, err := stream.Recv()
		switch {
		case errors.Is(err, io.EOF):
			return nil, c.outcome(id, nil)
		case err != nil && ctx.Err() != nil: // its end is not known; it may be there all the same
			return nil, errAway(id, ctx.Err())
		case err != nil:
			return nil, c.outcome(id, err)
		case out.GetResponse() != nil:
			return out.GetResponse(), c.outcome(id, nil)
		}
		known()
	}
}

// scheme is that of targets that are nodes, by id.
const scheme = "rkcy-node"

// nodes resolves the ids of nodes by what the user of the client knows now.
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

// ResolveNow implements resolver.Resolver. It is asked again when a connection
// has failed.
func (r nodeResolver) ResolveNow(resolver.ResolveNowOptions) {
	addr, ok := r.find(r.id)
	if !ok {
		r.conn.ReportError(errors.New("the node is not there any more"))
		return
	}
	// What it says of an error shows in the state of the connection.
	_ = r.conn.UpdateState(resolver.State{Addresses: []resolver.Address{{Addr: addr}}})
}

// Close implements resolver.Resolver.
func (nodeResolver) Close() {}
