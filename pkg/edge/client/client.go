package client

import (
	"context"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
)

// gRPC metadata keys.
const (
	idempotencyKey   = "idempotency-key"
	txnIDKey         = "rkcy-txn-id"
	apiKeyKey        = "x-api-key"
	authorizationKey = "authorization"
)

// Client sends requests to one or more edges. It is safe for concurrent use.
type Client struct {
	cfg     Config
	session session
	skew    atomic.Pointer[skew]
	life    context.Context //nolint:containedctx // canceled by Close
	end     context.CancelFunc
	calls   sync.WaitGroup // also counts the call streams
	waiters sync.Pool
	home    int // index in cfg.Addrs of the first edge
	// partitionKeyFields caches the results of partitionKeyField.
	partitionKeyFields sync.Map

	mu            sync.Mutex
	at            int // index in cfg.Addrs of the current edge
	conns         map[string]*grpc.ClientConn
	streams       map[*grpc.ClientConn]*shared
	subscriptions map[*refresher]struct{}
	closed        bool
}

var _ grpc.ClientConnInterface = (*Client)(nil)

// New returns a client, which connects on first use.
func New(cfg Config) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge client: %w", err)
	}
	c := &Client{cfg: cfg, conns: map[string]*grpc.ClientConn{}, streams: map[*grpc.ClientConn]*shared{}}
	c.subscriptions = map[*refresher]struct{}{}
	c.home = rand.IntN(len(cfg.Addrs)) //nolint:gosec // load balancing needs no secure randomness
	c.at = c.home
	c.waiters.New = func() any { return newWaiter() }
	c.life, c.end = context.WithCancel(context.Background())
	return c, nil
}

// Close cancels all calls and waits for them to return. Requests that were already sent may still
// take effect.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.end()
	c.calls.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for addr, conn := range c.conns {
		_ = conn.Close()
		delete(c.conns, addr)
	}
}

// enter registers a call so that Close waits for it. The caller must call c.calls.Done when the call ends.
func (c *Client) enter() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return errClosed()
	}
	c.calls.Add(1)
	return nil
}

// untilClosed returns a context that Close cancels.
func (c *Client) untilClosed(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.life, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func errClosed() error { return status.Error(codes.Canceled, "the client is closed") }

// current returns the connection to the current edge, and its address.
func (c *Client) current() (*grpc.ClientConn, string, error) {
	c.mu.Lock()
	addr := c.cfg.Addrs[c.at]
	conn, closed := c.conns[addr], c.closed
	c.mu.Unlock()
	if conn != nil && !closed {
		return conn, addr, nil
	}
	conn, err := c.connection(addr)
	return conn, addr, err
}

// connection returns the connection to addr, creating it if necessary.
func (c *Client) connection(addr string) (*grpc.ClientConn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClosed()
	}
	if conn := c.conns[addr]; conn != nil {
		return conn, nil
	}
	conn, err := c.dial(addr)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "edge %s: %v", addr, err)
	}
	c.conns[addr] = conn
	return conn, nil
}

// failed interprets the error of a call on conn; see outcome.OfAttempt. If the edge is to blame,
// it switches the client to the next edge, unless another call has already done so.
func (c *Client) failed(ctx context.Context, conn *grpc.ClientConn, err error, sent bool) *status.Status {
	if c.life.Err() != nil {
		return status.Convert(errClosed())
	}
	st := outcome.OfAttempt(ctx, status.Convert(err), strings.TrimPrefix(conn.Target(), scheme), sent)
	if !blamesEdge(st) {
		return st
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.conns[c.cfg.Addrs[c.at]] == conn {
		c.at = (c.at + 1) % len(c.cfg.Addrs)
	}
	if !sent && st.Code() == codes.Unavailable { // as an edge would, say that any request may be repeated
		st, _ = st.WithDetails(&errdetails.RetryInfo{}) // fails only for the code OK
	}
	return st
}

// blamesEdge reports whether st says that the edge is unavailable, or has let the deadline pass without a word.
func blamesEdge(st *status.Status) bool {
	return st.Code() == codes.Unavailable && !outcome.IsFinal(st) || st.Code() == codes.DeadlineExceeded && outcome.Info(st) == nil
}

// NewStream implements grpc.ClientConnInterface. It tries each edge once. Unlike Subscribe and SubscribeList, it does not
// reopen a broken stream.
func (c *Client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	for attempt := 1; ; attempt++ {
		conn, _, err := c.current()
		if err != nil {
			return nil, err
		}
		opened, err := conn.NewStream(ctx, desc, method, opts...) // a failure makes the next edge current
		if status.Code(err) != codes.Unavailable || attempt == len(c.cfg.Addrs) {
			return opened, err
		}
	}
}

// withRetries calls the callback "do" with the connection to the current edge, until it succeeds or a retry would
// not help. Unless the request is safe to send twice (repeatable is true), it is retried only if the edge reports that
// it had no effect.
func (c *Client) withRetries(ctx context.Context, deadline time.Time, repeatable bool, do func(*grpc.ClientConn) error) error {
	for attempt := 1; ; attempt++ {
		conn, _, err := c.current()
		if err != nil {
			return err
		}
		err = do(conn)
		if err == nil {
			return nil
		}
		if c.life.Err() != nil {
			return errClosed()
		}
		if attempt >= c.cfg.Attempts || ctx.Err() != nil {
			return err
		}
		st := status.Convert(err)
		wait, requested := outcome.RetryDelay(st)
		unavailable := st.Code() == codes.Unavailable && !outcome.IsFinal(st)
		if safe := requested || unavailable && repeatable; !safe {
			return err
		}
		if !c.pause(ctx, deadline, attempt, wait) {
			return err // the last attempt's error is more informative than a deadline error
		}
	}
}

// pause waits before the next attempt. It returns false if ctx ends or the client is closed during the wait, or if the
// deadline is too close. deadline is the zero time if there is none.
func (c *Client) pause(ctx context.Context, deadline time.Time, attempt int, least time.Duration) bool {
	d := c.cfg.pauseAfter(attempt)
	d = max(d/2+rand.N(d/2+1), least) //nolint:gosec // jitter needs no secure randomness
	if !deadline.IsZero() && time.Until(deadline) < d {
		return false
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-c.life.Done():
		return false
	case <-timer.C:
		return true
	}
}
