package gateway

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// conn is one WebSocket connection. It has a reader goroutine, a writer goroutine, and one
// goroutine per running request.
//
//	reader ─► permit, goroutine ─► dispatch ─► outbox ─► writer
//
// The room channel is a counting semaphore. Each incoming frame holds one of its tokens until the response
// has been written. The server therefore stops reading from a client that does not read its responses,
// which bounds the number of queued responses. OutboxBytes bounds their size.
type conn struct {
	server *sockets
	ws     *websocket.Conn
	origin origin
	kind   websocket.MessageType
	caller account // is charged for this connection's requests
	room   chan struct{}
	wake   chan struct{} // wakes the writer
	// readerBlocked is set while the reader waits for a token in c.room. It cannot receive pongs
	// during that time.
	readerBlocked atomic.Bool
	frames        atomic.Uint64 // number of frames read
	framesAtPing  atomic.Uint64 // value of frames at the last ping tick
	requests      sync.WaitGroup

	mu          sync.Mutex
	outbox      []outgoing
	outboxBytes int
	space       chan struct{} // closed when outbox space is freed; nil if there are no waiters
	// pending maps the ID of each unfinished request, batch or stream to its cancel function.
	pending  map[string]context.CancelFunc
	draining bool
	end      *closing  // set once; nothing is sent after that
	active   time.Time // time of the last request or response
}

func newConn(s *sockets, ws *websocket.Conn, o origin, caller account) *conn {
	kind := websocket.MessageBinary
	if o.codec == frame.JSON {
		kind = websocket.MessageText
	}
	ws.SetReadLimit(int64(s.cfg.MaxRequestBytes))
	return &conn{
		server: s, ws: ws, origin: o, kind: kind, caller: caller,
		room: make(chan struct{}, s.cfg.WebSocket.MaxInFlight), wake: make(chan struct{}, 1),
		pending: map[string]context.CancelFunc{}, active: time.Now(),
	}
}

// serve runs the connection until it has closed and all its goroutines have finished. Canceling ctx
// aborts the running requests.
func (c *conn) serve(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.write(ctx)
	}()
	c.read(ctx, written)
	cancel() // responses can no longer be delivered
	<-written
	c.requests.Wait()
	_ = c.ws.CloseNow()
}

// read handles incoming frames until the connection ends.
func (c *conn) read(ctx context.Context, written <-chan struct{}) {
	for {
		kind, data, err := c.ws.Read(ctx)
		if err != nil {
			return
		}
		c.frames.Add(1)
		select {
		case c.room <- struct{}{}:
		default:
			c.readerBlocked.Store(true)
			select {
			case c.room <- struct{}{}:
				c.readerBlocked.Store(false)
			case <-written:
				return
			case <-ctx.Done():
				return
			}
		}
		c.take(ctx, kind, data)
	}
}

// take handles one incoming frame. The caller has acquired a token of the c.room semaphore for the frame; the
// token is released when the frame's response has been written.
func (c *conn) take(ctx context.Context, kind websocket.MessageType, data []byte) {
	if kind != c.kind {
		c.reject("", newStatus(codes.InvalidArgument, "", nil, "a %v message is not valid with the subprotocol %s", kind, c.origin.codec))
		return
	}
	f, err := c.origin.codec.Client(data)
	id := frame.RequestID(f)
	if err != nil {
		c.reject(id, newStatus(codes.InvalidArgument, "", nil, "%s", err))
		return
	}
	switch kind := f.GetKind().(type) {
	case *edgev1.ClientFrame_Request:
		if m := c.server.methods["/"+strings.TrimPrefix(kind.Request.GetMethod(), "/")]; m != nil && m.lasting && !m.internal {
			c.stream(ctx, kind.Request, m)
			return
		}
		ctx = c.withAcceptedFrame(ctx, kind.Request)
		c.begin(ctx, id, func(ctx context.Context) *edgev1.ServerFrame {
			return &edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Response{Response: c.server.dispatch(ctx, c.origin, kind.Request)}}
		})
	case *edgev1.ClientFrame_Batch:
		c.begin(ctx, id, func(ctx context.Context) *edgev1.ServerFrame {
			out, st := c.server.runBatch(ctx, c.origin, kind.Batch, c.server.cfg.DefaultTimeout)
			if st != nil {
				return errorFrame(id, st)
			}
			return &edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Batch{Batch: out}}
		})
	case *edgev1.ClientFrame_Cancel:
		c.cancel(id)
	default:
		c.reject(id, newStatus(codes.InvalidArgument, "", nil, "a frame must have exactly one of request, batch, cancel"))
	}
}

// begin starts a request or batch in a new goroutine, or rejects it if no permit is available.
func (c *conn) begin(ctx context.Context, id string, run func(context.Context) *edgev1.ServerFrame) {
	s := c.server
	if id == "" {
		c.reject(id, missingRequestID())
		return
	}
	if st := checkRequestID(id); st != nil {
		c.reject(id, st)
		return
	}
	own, st := s.limit.callers.enter(s.limit.pool, c.caller)
	if st != nil {
		c.reject(id, st)
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	if st := c.register(id, cancel); st != nil {
		cancel()
		s.limit.callers.leave(s.limit.pool, own)
		c.reject(id, st)
		return
	}
	c.requests.Go(func() {
		defer s.limit.callers.leave(s.limit.pool, own)
		defer cancel()
		c.respond(id, run(ctx))
	})
}

func missingRequestID() *status.Status {
	return newStatus(codes.InvalidArgument, "", nil, "request_id is missing; it is required on a WebSocket to match responses to requests")
}

func (c *conn) register(id string, cancel context.CancelFunc) *status.Status {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.end != nil || c.draining:
		return stopping()
	case c.pending[id] != nil:
		return newStatus(codes.AlreadyExists, "", nil, "request_id %q is already used by a pending request", id)
	}
	c.pending[id] = cancel
	c.active = time.Now()
	return nil
}

// cancel cancels a pending request. If it succeeds, the cancel frame gets no separate response.
func (c *conn) cancel(id string) {
	c.mu.Lock()
	cancel := c.pending[id]
	c.mu.Unlock()
	if cancel == nil {
		c.reject(id, newStatus(codes.NotFound, "", nil, "no pending request has request_id %q", id))
		return
	}
	cancel()
	<-c.room
}

func errorFrame(id string, st *status.Status) *edgev1.ServerFrame {
	return &edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Response{Response: failed(id, st)}}
}

// reject sends an error response to a frame that did not start a request.
func (c *conn) reject(id string, st *status.Status) {
	if len(id) > maxRequestID {
		id = "" // too long to be a request ID; don't echo it
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active = time.Now()
	c.send(errorFrame(id, st), c.releaseToken)
}

// respond queues the response to a request and removes the request from the c.pending map.
func (c *conn) respond(id string, f *edgev1.ServerFrame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, id)
	c.active = time.Now()
	c.send(f, c.releaseToken)
}

// send queues a frame. If the written callback is not nil, it is called after the frame is written.
// c.mu must be held.
func (c *conn) send(f *edgev1.ServerFrame, written func()) {
	if c.end != nil {
		return
	}
	data, err := c.origin.codec.Marshal(f)
	if err != nil {
		c.server.cfg.Logger.Error("a frame cannot be encoded", "error", err)
		c.end = &closing{websocket.StatusInternalError, "a frame cannot be encoded"}
	} else {
		c.outbox = append(c.outbox, outgoing{data, written})
		c.outboxBytes += len(data)
		// Disconnect a client that reads too slowly. A single response is allowed to exceed the
		// limit.
		if c.outboxBytes > c.server.cfg.WebSocket.OutboxBytes && len(c.outbox) > 1 {
			c.end = &closing{websocket.StatusTryAgainLater, "responses are not read fast enough; retry with the same idempotency keys and resume watches from the last position"}
			c.outbox, c.outboxBytes = nil, 0
			c.freed()
		}
	}
	c.wakeWriter()
}

// wakeWriter wakes the writer.
func (c *conn) wakeWriter() {
	select {
	case c.wake <- struct{}{}:
	default:
	}
}

// finish makes the writer close the connection.
func (c *conn) finish(code websocket.StatusCode, reason string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.end == nil {
		c.end = &closing{code, reason}
		c.freed()
	}
	c.wakeWriter()
}
