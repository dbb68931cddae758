package client

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"
	"google.golang.org/genproto/googleapis/api/annotations"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Names of metadata; on HTTP, headers of the same names.
const (
	idempotencyKey = "idempotency-key"
	txnIDKey       = "rkcy-txn-id"
	apiKeyKey      = "x-api-key"
)

// Client calls edges. Its methods are safe for concurrent use.
type Client struct {
	cfg     Config
	session session
	life    context.Context //nolint:containedctx // ends with Close
	end     context.CancelFunc
	calls   sync.WaitGroup

	mu     sync.Mutex
	at     int // of cfg.Addrs
	conns  map[string]transport
	closed bool
}

var _ grpc.ClientConnInterface = (*Client)(nil)

// transport is a connection to one edge.
type transport interface {
	// invoke returns what the edge told beside its answer.
	invoke(ctx context.Context, method string, in, out proto.Message, md metadata.MD) (metadata.MD, error)
	// stream gives take the serialized messages of a stream.
	stream(ctx context.Context, method string, in proto.Message, take func([]byte) error) error
	close()
}

// New returns a client. It connects when it is used.
func New(cfg Config) (*Client, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, fmt.Errorf("edge client: %w", err)
	}
	c := &Client{cfg: cfg, conns: map[string]transport{}, at: rand.IntN(len(cfg.Addrs))} //nolint:gosec // to spread load
	c.life, c.end = context.WithCancel(context.Background())
	return c, nil
}

// Close ends what runs and waits for it. What was sent may take effect.
func (c *Client) Close() {
	c.mu.Lock()
	c.closed = true
	c.mu.Unlock()
	c.end()
	c.calls.Wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for addr, t := range c.conns {
		t.close()
		delete(c.conns, addr)
	}
}

// enter binds a call to the life of the client.
func (c *Client) enter(ctx context.Context) (context.Context, func(), error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, errClosed()
	}
	c.calls.Add(1)
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(c.life, cancel)
	return ctx, func() {
		stop()
		cancel()
		c.calls.Done()
	}, nil
}

func errClosed() error { return status.Error(codes.Canceled, "the client is closed") }

// transport returns the connection in use, and its address.
func (c *Client) transport() (transport, string, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, "", errClosed()
	}
	addr := c.cfg.Addrs[c.at]
	t, err := c.connection(addr)
	return t, addr, err
}

// transportAt returns the connection to a node, which may be none of cfg.Addrs.
func (c *Client) transportAt(addr string) (transport, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errClosed()
	}
	return c.connection(addr)
}

// connection returns a connection, opened if there is none. mu is held.
func (c *Client) connection(addr string) (transport, error) {
	if t := c.conns[addr]; t != nil {
		return t, nil
	}
	t, err := c.dial(addr)
	if err != nil {
		return nil, status.Errorf(codes.InvalidArgument, "edge %s: %v", addr, err)
	}
	c.conns[addr] = t
	return t, nil
}

func (c *Client) dial(addr string) (transport, error) {
	var t transport
	var err error
	switch {
	case c.cfg.WebSocket:
		t = newSocket(c.cfg, addr)
	case c.cfg.HTTP:
		t = newWeb(c.cfg, addr)
	default:
		t, err = newRPC(c.cfg, addr)
	}
	if err == nil && c.cfg.Gather > 0 {
		t = newGatherer(c.cfg, t)
	}
	return t, err
}

// lost makes the next edge the one in use, unless somebody did.
func (c *Client) lost(addr string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.cfg.Addrs[c.at] == addr {
		c.at = (c.at + 1) % len(c.cfg.Addrs)
	}
}

// Invoke implements grpc.ClientConnInterface. Outgoing metadata in ctx goes along;
// with an idempotency-key in it that is used, unless it is empty. Of the options only grpc.Header has an
// effect.
func (c *Client) Invoke(ctx context.Context, method string, args, reply any, opts ...grpc.CallOption) error {
	in, ok := args.(proto.Message)
	out, too := reply.(proto.Message)
	if !ok || !too {
		return status.Errorf(codes.Internal, "%T and %T are not messages", args, reply)
	}
	ctx, leave, err := c.enter(ctx)
	if err != nil {
		return err
	}
	defer leave()
	if _, has := ctx.Deadline(); !has {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, c.cfg.Timeout)
		defer cancel()
	}
	md, _ := metadata.FromOutgoingContext(ctx)
	if md = md.Copy(); md == nil {
		md = metadata.MD{}
	}
	if !hasKey(md) {
		md.Delete(idempotencyKey) // an empty one
		if hasEffects(method) {
			md.Set(idempotencyKey, newKey())
		}
	}
	var told metadata.MD
	err = c.again(ctx, repeatable(method, in, md), func(t transport) (bool, error) {
		var err error
		told, err = t.invoke(ctx, method, in, out, md)
		return false, err
	})
	for _, o := range opts {
		if h, ok := o.(grpc.HeaderCallOption); ok {
			*h.HeaderAddr = told
		}
	}
	if !onlyReads(method) { // nothing waits for a transaction that has read
		c.session.told(told.Get(txnIDKey)...)
	}
	return err
}

// NewStream implements grpc.ClientConnInterface. A stream is not opened again when it
// breaks; Watch and Subscribe are. Over a WebSocket and HTTP there are streams of the
// server that are marked lasting.
func (c *Client) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	t, _, err := c.transport()
	if err != nil {
		return nil, err
	}
	if g, ok := t.(*gatherer); ok {
		t = g.transport
	}
	if r, ok := t.(*rpc); ok {
		return r.conn.NewStream(r.outgoing(ctx, nil), desc, method, opts...)
	}
	if desc.ClientStreams {
		return nil, status.Errorf(codes.Unimplemented, "%s is a stream of the client, which only gRPC has", method)
	}
	return newServerStream(ctx, c, t, method), nil
}

// again does something until it succeeds, or trying again does not help. do says
// whether something new came of it; the counting begins anew then. What must not be
// repeated is done again only where an edge says that it did nothing.
func (c *Client) again(ctx context.Context, repeatable bool, do func(transport) (fresh bool, err error)) error {
	for attempt := 1; ; attempt++ {
		t, addr, err := c.transport()
		if err != nil {
			return err
		}
		fresh, err := do(t)
		if err == nil {
			return nil
		}
		if fresh {
			attempt = 1
		}
		if fresh && isBehind(err) { // and has caught up now
			continue
		}
		wait, asked := retry(err)
		away := status.Code(err) == codes.Unavailable
		if c.life.Err() != nil {
			return errClosed()
		}
		if away && ctx.Err() == nil {
			c.lost(addr)
		}
		if safe := asked || away && repeatable; !safe || attempt >= c.cfg.Attempts || ctx.Err() != nil {
			return err
		}
		if !c.pause(ctx, attempt, wait) {
			return err // which says more than that the time is over
		}
	}
}

// retry says whether an edge asks to try again, since nothing was done, and how long
// to wait at least.
func retry(err error) (wait time.Duration, asked bool) {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.RetryInfo); ok {
			wait, asked = info.GetRetryDelay().AsDuration(), true
		}
	}
	return wait, asked
}

// repeatable reports whether a request has no more effects sent twice than once: it
// has an idempotency key, which the platform's own methods ignore, or only reads.
func repeatable(method string, in proto.Message, md metadata.MD) bool {
	if batch, ok := in.(*edgev1.BatchRequest); ok {
		return !slices.ContainsFunc(batch.GetItems(), func(i *edgev1.Envelope) bool {
			return !onlyReads(i.GetMethod()) && (i.GetIdempotencyKey() == "" || !hasEffects(i.GetMethod()))
		})
	}
	return onlyReads(method) || hasKey(md) && hasEffects(method)
}

// hasKey reports whether there is an idempotency key. An empty one is none.
func hasKey(md metadata.MD) bool {
	return slices.ContainsFunc(md.Get(idempotencyKey), func(k string) bool { return k != "" })
}

// pause waits before the next attempt. It returns false if there is no time for one.
func (c *Client) pause(ctx context.Context, attempt int, least time.Duration) bool {
	d := min(c.cfg.Backoff<<min(attempt-1, 16), c.cfg.MaxBackoff)
	d = max(d/2+rand.N(d/2+1), least) //nolint:gosec // so that not all come at once
	if at, ok := ctx.Deadline(); ok && time.Until(at) < d {
		return false
	}
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
		return false
	case <-timer.C:
		return true
	}
}

// hasEffects tells the requests that need an idempotency key. The platform's own
// are no transactions of a client, and have none.
func hasEffects(method string) bool {
	return !strings.HasPrefix(dotted(method), "rkcy.") && !onlyReads(method)
}

// reading has what onlyReads has found out about methods.
var reading sync.Map

// onlyReads reports whether a method says that it has no effects.
func onlyReads(method string) bool {
	if known, ok := reading.Load(method); ok {
		return known == true
	}
	d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(dotted(method)))
	if err != nil {
		return false
	}
	options, _ := d.Options().(*descriptorpb.MethodOptions)
	rule, _ := proto.GetExtension(d.Options(), annotations.E_Http).(*annotations.HttpRule)
	reads := options.GetIdempotencyLevel() == descriptorpb.MethodOptions_NO_SIDE_EFFECTS || rule.GetGet() != ""
	reading.Store(method, reads)
	return reads
}

// contextError is the status of a call whose context has ended.
func contextError(ctx context.Context) error {
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return status.Error(codes.DeadlineExceeded, "the deadline passed; whether the request took effect is not known, its idempotency key tells")
	}
	return status.Error(codes.Canceled, "the caller stopped waiting")
}

// newKey returns an idempotency key. The time in a UUIDv7 lets processors
// recognize a new key without a database lookup.
func newKey() string { return uuid.Must(uuid.NewV7()).String() }
