package mux

import (
	"context"
	"runtime"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// frameBytes is the size at which a frame takes no further responses.
	frameBytes = 32 << 10
	// pauseBytes is the size of the unsent responses at which the reader pauses.
	pauseBytes = 256 << 10
	// maxSpareFrames limits the buffers that a connection keeps for reuse.
	maxSpareFrames = 3
)

// outbox holds the unsent frames of a connection.
type outbox struct {
	frames    []outgoing
	bytes     int
	partBytes int      // the share of bytes that belongs to subscriptions
	spare     [][]byte // the buffers of frames that have been written
}

type outgoing struct {
	data []byte
	// subscription, if not nil, has sent the frame, which then contains only its part.
	subscription *Subscription
	// hasResponses is true if the frame has nothing else, and can therefore take another.
	hasResponses bool
}

// respond queues a response, in the last frame if there is room. c.mu must be held.
func (c *Conn) respond(id string, r *frame.Response) {
	if c.end != nil {
		return
	}
	o := &c.outbox
	n := len(o.frames)
	if n == 0 || !o.frames[n-1].hasResponses || len(o.frames[n-1].data) >= frameBytes {
		f := outgoing{hasResponses: true}
		if last := len(o.spare) - 1; last >= 0 {
			f.data = o.spare[last]
			o.spare = slices.Delete(o.spare, last, last+1)
		}
		o.frames = append(o.frames, f)
	}
	last := &o.frames[len(o.frames)-1]
	data, err := c.cfg.Codec.AppendResponse(last.data, id, r)
	if err != nil {
		c.close(err)
		return
	}
	waiting := o.bytes
	o.bytes += len(data) - len(last.data)
	last.data = data
	c.reportUnsent()
	if o.bytes > c.cfg.OutboxBytes && waiting > 0 { // a single response may exceed the limit
		c.close(ErrSlowReader)
	}
	c.wakeWriter()
}

// Accept tells the client the ID of a transaction that the call has submitted.
func (call *Call) Accept(txnID string) {
	c := call.conn
	data, err := c.cfg.Codec.Marshal(&edgev1.ServerFrame{Accepted: []*edgev1.Accepted{{RequestId: call.id, TxnId: txnID}}})
	c.mu.Lock()
	defer c.mu.Unlock()
	if err == nil && c.end == nil && c.pending[call.id] == call {
		c.queue(outgoing{data: data})
	}
}

// queue adds a frame to the outbox. c.mu must be held.
func (c *Conn) queue(f outgoing) {
	c.outbox.frames = append(c.outbox.frames, f)
	c.outbox.bytes += len(f.data)
	c.reportUnsent()
	if f.subscription != nil {
		c.outbox.partBytes += len(f.data)
	}
	c.wakeWriter()
}

// Subscription sends the messages of a call of a streaming method.
type Subscription struct {
	call   *Call
	queued bool // a part is in the outbox; guarded by Conn.mu
}

// Subscription returns the sender of the call's parts. The call still ends with Respond.
func (call *Call) Subscription() *Subscription { return &Subscription{call: call} }

// Send queues a message. It blocks until the previous one has left the outbox, and until the outbox is empty or the
// message fits within half of it. The other half is reserved for responses.
func (w *Subscription) Send(ctx context.Context, body []byte) error {
	c := w.call.conn
	data, err := c.cfg.Codec.Part(w.call.id, body)
	if err != nil {
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.end == nil && (w.queued || c.outbox.bytes > 0 && c.outbox.bytes+len(data) > c.cfg.OutboxBytes/2) {
		if err := c.awaitSpace(ctx); err != nil {
			return err
		}
	}
	if c.end != nil {
		return c.end
	}
	w.queued = true
	c.queue(outgoing{data: data, subscription: w})
	return nil
}

// awaitRoom blocks the reader while the client has many responses left to read.
func (c *Conn) awaitRoom(ctx context.Context) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.paused.Store(false)
	// Subscriptions do not count. A busy one could otherwise keep the reader paused, even for its own cancellation.
	for c.outbox.bytes-c.outbox.partBytes > min(pauseBytes, c.cfg.OutboxBytes/4) {
		c.paused.Store(true)
		if err := c.awaitSpace(ctx); err != nil {
			return err
		}
	}
	return nil
}

// awaitSpace releases c.mu until the outbox shrinks or ctx ends.
func (c *Conn) awaitSpace(ctx context.Context) error {
	if c.space == nil {
		c.space = make(chan struct{})
	}
	space := c.space
	c.mu.Unlock()
	defer c.mu.Lock()
	select {
	case <-space:
	case <-ctx.Done():
	}
	return context.Cause(ctx)
}

// freed wakes the goroutines in awaitSpace. c.mu must be held.
func (c *Conn) freed() {
	if c.space != nil {
		close(c.space)
		c.space = nil
	}
}

// reportUnsent calls Config.Unsent. c.mu must be held.
func (c *Conn) reportUnsent() { c.cfg.Unsent(c.outbox.bytes + c.writing) }

// wakeWriter makes the writer look at the outbox. c.mu must be held.
func (c *Conn) wakeWriter() {
	select {
	case c.wake <- len(c.pending) > 0:
	default:
	}
}

// write is the writer goroutine. It returns when it has closed the transport.
func (c *Conn) write() {
	stalled := time.AfterFunc(c.cfg.WriteTimeout, c.abort)
	stalled.Stop()
	var data []byte
	for {
		var end error
		switch data, end = c.next(data); {
		case end != nil:
			c.transport.Close(end)
			return
		case data != nil:
			stalled.Reset(c.cfg.WriteTimeout)
			err := c.transport.Write(data)
			stalled.Stop()
			if err != nil {
				c.abort()
			}
		default:
			// The scheduler runs a goroutine that was just woken before all others. Let the calls that are about to
			// end share the frame.
			if more := <-c.wake; more {
				runtime.Gosched()
			}
		}
	}
}

// next returns the next frame to write, or the reason to close the connection, or neither if the outbox is empty. It
// takes back the buffer of the previous frame.
func (c *Conn) next(written []byte) ([]byte, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.reportUnsent()
	c.writing = 0
	if written != nil {
		c.active = time.Now()
	}
	o := &c.outbox
	if c.draining && len(c.pending) == 0 && len(o.frames) == 0 {
		c.close(ErrDrained)
	}
	if written != nil && len(o.spare) < maxSpareFrames && cap(written) <= 2*frameBytes {
		o.spare = append(o.spare, written[:0])
	}
	if len(o.frames) == 0 {
		return nil, c.end
	}
	f := o.frames[0]
	o.frames[0] = outgoing{}
	if len(o.frames) == 1 {
		o.frames = o.frames[:0]
	} else {
		o.frames = o.frames[1:]
	}
	o.bytes -= len(f.data)
	c.writing = len(f.data)
	if f.subscription != nil {
		o.partBytes -= len(f.data)
		f.subscription.queued = false
	}
	c.freed()
	return f.data, nil
}

// watchIdle starts the timer that calls closeIfIdle.
func (c *Conn) watchIdle() *time.Timer {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.active, c.idle = time.Now(), time.AfterFunc(c.cfg.IdleTimeout, c.closeIfIdle)
	return c.idle
}

// closeIfIdle closes the connection if it has no calls, and has sent nothing for IdleTimeout.
func (c *Conn) closeIfIdle() {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch silent := time.Since(c.active); {
	case c.end != nil:
	case len(c.pending) > 0 || len(c.outbox.frames) > 0 || c.writing > 0:
		c.idle.Reset(c.cfg.IdleTimeout)
	case silent < c.cfg.IdleTimeout:
		c.idle.Reset(c.cfg.IdleTimeout - silent)
	default:
		c.close(ErrIdle)
	}
}
