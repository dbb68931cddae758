package mux

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// Reasons for which a Conn closes its transport.
var (
	ErrDrained    = errors.New("the edge is stopping")
	ErrIdle       = errors.New("idle")
	ErrSlowReader = errors.New("responses are not read fast enough; " +
		"retry with the same idempotency keys and resume subscriptions from the last position")
)

var (
	// ErrBadFrame marks an error of Transport.Read after which the connection is still usable.
	ErrBadFrame = errors.New("invalid frame")
	// errLastFrame is the error of Transport.Read if the client has nothing more to send, but still reads.
	errLastFrame = errors.New("the client has sent its last frame")
)

// Transport carries frames. One goroutine reads, and another writes and closes.
type Transport interface {
	// Read returns the next frame, which then belongs to the caller.
	Read() ([]byte, error)
	// Write sends a frame, and does not keep it.
	Write(data []byte) error
	// Close tells the client why the connection ends.
	Close(reason error)
	// Abort makes Read and Write fail. Any goroutine may call it, more than once.
	Abort()
}

// Config configures a Conn. All fields but Draining and Pace are required.
type Config struct {
	Codec frame.Codec
	// Dispatch starts the calls of a frame, and sets Work in each that it has not answered. It must not block or keep
	// the slice.
	Dispatch func([]Arrival)
	// Status returns the error with which to reject a request or a frame.
	Status func(codes.Code, string) *status.Status
	// Draining ends when the connection must reject new calls with Stopping, and close after the running ones.
	Draining context.Context //nolint:containedctx // it is a signal for all connections
	Stopping *status.Status
	// MaxCalls limits the pending calls. Further ones are rejected with Full.
	MaxCalls int
	Full     *status.Status
	// OutboxBytes limits the unsent frames.
	OutboxBytes  int
	WriteTimeout time.Duration
	IdleTimeout  time.Duration
	// Unsent is told the size of the frames that are queued or being written, and last 0. Its calls do not overlap.
	Unsent func(bytes int)
	// Pace may delay a frame with the given number of requests and cancellations. An error ends the connection.
	Pace func(ctx context.Context, items, bytes int) error
}

// Conn serves one connection with two goroutines, however many calls are running.
//
//	reader ─► Dispatch ┄┄► Call.Respond ─► outbox ─► writer
type Conn struct {
	cfg       Config
	transport Transport
	wake      chan bool     // wakes the writer, and says whether further responses may follow soon
	paused    atomic.Bool   // the reader is waiting for the outbox to shrink, or for Config.Pace
	frames    atomic.Uint64 // number of frames read

	// The reader owns these fields. It reuses the slices for each frame.
	decoder   frame.Decoder
	envelopes [][]byte
	calls     []Arrival

	mu       sync.Mutex
	pending  map[string]*Call
	outbox   outbox
	writing  int           // the size of the frame that the writer has taken from the outbox
	space    chan struct{} // closed when the outbox shrinks; nil if there are no waiters
	draining bool
	active   time.Time   // when the writer last sent a frame
	idle     *time.Timer // calls closeIfIdle
	end      error       // set once; nothing is sent after that
}

// Call is a request that has not been answered yet.
type Call struct {
	id string
	// Work is canceled when the client cancels the call or leaves. The call must still be answered.
	Work interface{ Cancel() }

	conn *Conn
}

// Arrival is a new call with its request.
type Arrival struct {
	frame.Request
	*Call
}

// New returns a connection, which Serve starts.
func New(cfg Config, t Transport) *Conn {
	return &Conn{
		cfg: cfg, transport: t, wake: make(chan bool, 1), decoder: frame.Decoder{Codec: cfg.Codec}, pending: map[string]*Call{},
	}
}

// Serve runs the connection until it has closed or ctx ends. It then cancels the running calls, but does not wait for
// them.
func (c *Conn) Serve(ctx context.Context) {
	defer context.AfterFunc(ctx, c.abort)()
	if c.cfg.Draining != nil {
		defer context.AfterFunc(c.cfg.Draining, c.drain)()
	}
	defer c.watchIdle().Stop()
	written := make(chan struct{})
	go func() {
		defer close(written)
		c.write()
	}()
	defer func() { // also after a panic in Dispatch
		c.abort()
		c.cancelAll()
		<-written
	}()
	if err := c.read(ctx); errors.Is(err, errLastFrame) {
		c.drain()
		<-written
	}
}

// Close makes the writer close the connection, without sending what is queued.
func (c *Conn) Close(reason error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.close(reason)
}

// close is Close with c.mu held.
func (c *Conn) close(reason error) {
	if c.end == nil {
		c.end, c.outbox = reason, outbox{}
		c.reportUnsent()
		c.freed()
		c.wakeWriter()
	}
}

func (c *Conn) abort() {
	c.transport.Abort()
	c.Close(context.Canceled)
}

func (c *Conn) drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.draining = true
	c.wakeWriter()
}

// Progress returns the number of frames read, and whether reading has paused.
func (c *Conn) Progress() (frames uint64, paused bool) { return c.frames.Load(), c.paused.Load() }

// read handles frames until the transport fails.
func (c *Conn) read(ctx context.Context) error {
	for {
		if err := c.awaitRoom(ctx); err != nil {
			return err
		}
		data, err := c.transport.Read()
		if err != nil && !errors.Is(err, ErrBadFrame) {
			return err
		}
		c.frames.Add(1)
		var envelopes [][]byte
		var cancels []string
		if err == nil {
			envelopes, cancels, err = c.decoder.Split(c.envelopes[:0], data)
		}
		// A malformed frame is paced too, or a flood of them would be free.
		if err := c.pace(ctx, len(envelopes)+len(cancels), len(data)); err != nil {
			return err
		}
		if err != nil {
			c.reject("", c.cfg.Status(codes.InvalidArgument, err.Error()))
			continue
		}
		c.take(envelopes, cancels, len(data))
	}
}

func (c *Conn) pace(ctx context.Context, items, size int) error {
	if c.cfg.Pace == nil {
		return nil
	}
	c.paused.Store(true)
	defer c.paused.Store(false)
	return c.cfg.Pace(ctx, items, size)
}

// take starts the requests of a frame of the given size, and applies its cancellations.
func (c *Conn) take(envelopes [][]byte, cancels []string, size int) {
	calls := c.calls[:0]
	for _, e := range envelopes {
		if size > 2*frameBytes { // a small, slow call must not keep a large frame in memory
			e = bytes.Clone(e)
		}
		request, err := c.decoder.Request(e)
		call := &Call{id: request.ID, conn: c}
		if st := c.register(call, err); st != nil {
			c.reject(call.id, st)
			continue
		}
		calls = append(calls, Arrival{request, call})
	}
	if len(calls) > 0 {
		c.cfg.Dispatch(calls)
	}
	clear(envelopes)
	clear(calls)
	c.envelopes, c.calls = envelopes, calls
	for _, id := range cancels { // after Dispatch, which sets Work, because a frame may cancel its own requests
		c.cancel(id)
	}
}

// register makes a call pending, or returns the status with which to reject it. malformed is the decoder's error.
func (c *Conn) register(call *Call, malformed error) *status.Status {
	switch {
	case malformed != nil:
		return c.cfg.Status(codes.InvalidArgument, malformed.Error())
	case call.id == "":
		return c.cfg.Status(codes.InvalidArgument, "request_id is missing; it is required to match responses to requests")
	case len(call.id) > frame.MaxID:
		return c.cfg.Status(codes.InvalidArgument, fmt.Sprintf("request_id is longer than %d bytes", frame.MaxID))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.end != nil || c.draining:
		return c.cfg.Stopping
	case len(c.pending) >= c.cfg.MaxCalls:
		return c.cfg.Full
	case c.pending[call.id] != nil:
		return c.cfg.Status(codes.AlreadyExists, fmt.Sprintf("request_id %q is already used by a pending request", call.id))
	}
	c.pending[call.id] = call
	return nil
}

// reject answers a request that is not pending, or a whole frame.
func (c *Conn) reject(id string, st *status.Status) {
	if len(id) > frame.MaxID {
		id = "" // too long to be a request ID; don't echo it
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.respond(id, &frame.Response{Status: st})
}

// cancel cancels a pending call. If it succeeds, the cancellation gets no response of its own.
func (c *Conn) cancel(id string) {
	c.mu.Lock()
	call := c.pending[id]
	c.mu.Unlock()
	if call == nil {
		c.reject(id, c.cfg.Status(codes.NotFound, "no pending request has this request_id"))
		return
	}
	call.Work.Cancel() // it may respond at once, so c.mu must not be held
}

func (c *Conn) cancelAll() {
	c.mu.Lock()
	pending := c.pending
	c.pending = nil
	c.mu.Unlock()
	for _, call := range pending {
		if call.Work != nil { // it is nil only if Dispatch has panicked
			call.Work.Cancel()
		}
	}
}

// Respond ends the call. It copies r and never waits for the client. Any goroutine may call it, once.
func (call *Call) Respond(r *frame.Response) {
	c := call.conn
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, call.id)
	c.respond(call.id, r)
}

// CancelFunc adapts a function to Call.Work.
type CancelFunc func()

// Cancel calls f.
func (f CancelFunc) Cancel() { f() }
