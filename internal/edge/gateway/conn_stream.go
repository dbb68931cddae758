package gateway

import (
	"context"

	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnclient"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// outgoing is an encoded frame in the outbox.
type outgoing struct {
	data []byte
	// written, if not nil, is called after the frame is written.
	written func()
}

// releaseToken releases one token of the c.room semaphore, which limits the number of incoming frames that
// await a response. This lets the reader goroutine accept another frame.
func (c *conn) releaseToken() { <-c.room }

// stream starts a watch, which is a server-streaming call without a deadline. A watch holds neither a
// request permit nor a token in c.room, because it queues at most one message at a time and the number of
// watches has a separate limit.
func (c *conn) stream(ctx context.Context, e *edgev1.Envelope, m *method) {
	id := e.GetRequestId()
	md, st := headersOf(c.origin, e)
	if st == nil {
		st = checkStreamID(id)
	}
	ctx, cancel := context.WithCancel(ctx)
	if st == nil && e.GetTimeout() != nil {
		timeout, bad := timeoutOf(e.GetTimeout(), 0)
		if st = bad; st == nil {
			ctx, cancel = context.WithTimeout(ctx, timeout) //nolint:govet // the context is canceled with its parent
		}
	}
	if st == nil {
		st = c.register(id, cancel)
	}
	if st != nil {
		cancel()
		c.reject(id, st)
		return
	}
	c.releaseToken()
	c.requests.Go(func() {
		defer cancel()
		s := &partStream{
			localStream: newLocalStream(ctx, c.origin, md, m, func(v any) error { return decodeBody(c.origin.codec, m, e.GetBody(), v) }),
			conn:        c, id: id, free: make(chan struct{}, 1),
		}
		response := &edgev1.Response{RequestId: id}
		if err := m.inProcess(m.impl, s); err != nil {
			response = failed(id, status.Convert(err))
		}
		c.finished(id, &edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Response{Response: response}})
	})
}

func checkStreamID(id string) *status.Status {
	if id == "" {
		return missingRequestID()
	}
	return checkRequestID(id)
}

// finished queues the final frame of a stream and removes the stream from the c.pending map.
func (c *conn) finished(id string, f *edgev1.ServerFrame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.pending, id)
	c.send(f, nil)
}

// withAcceptedFrame handles Envelope.accepted. If the flag is set, it clears the flag and returns a
// context that sends the client an Accepted frame with the transaction ID once the transaction is
// submitted.
func (c *conn) withAcceptedFrame(ctx context.Context, e *edgev1.Envelope) context.Context {
	if !e.GetAccepted() {
		return ctx
	}
	e.Accepted = false
	return txnclient.WithSubmitted(ctx, func(id txn.ID) {
		c.mu.Lock()
		defer c.mu.Unlock()
		c.send(&edgev1.ServerFrame{Kind: &edgev1.ServerFrame_Accepted{Accepted: &edgev1.Accepted{
			RequestId: e.GetRequestId(), TxnId: id.String(),
		}}}, nil)
	})
}

// partStream sends the messages of a stream as WebSocket part frames. Only the stream's handler
// uses it.
type partStream struct {
	*localStream
	conn *conn
	id   string
	free chan struct{} // holds a token while a part is queued
}

// SendMsg implements grpc.ServerStream. It blocks until the previous part has been written.
func (s *partStream) SendMsg(m any) error {
	body, err := encodeAny(s.conn.origin.codec, m)
	if err != nil {
		return err
	}
	data, err := s.conn.origin.codec.Part(s.id, body)
	if err != nil {
		return err
	}
	select {
	case s.free <- struct{}{}:
	case <-s.Context().Done():
		return context.Cause(s.Context())
	}
	return s.conn.part(s.Context(), outgoing{data: data, written: func() { <-s.free }})
}

// part queues one message of a stream. It blocks until the outbox is empty or the message fits
// within half of OutboxBytes. The other half is reserved for responses.
func (c *conn) part(ctx context.Context, o outgoing) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.end == nil && c.outboxBytes > 0 && c.outboxBytes+len(o.data) > c.server.cfg.WebSocket.OutboxBytes/2 {
		if c.space == nil {
			c.space = make(chan struct{})
		}
		space := c.space
		c.mu.Unlock()
		select {
		case <-space:
		case <-ctx.Done():
		}
		c.mu.Lock()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
	}
	if c.end != nil {
		return c.end
	}
	c.outbox = append(c.outbox, o)
	c.outboxBytes += len(o.data)
	c.wakeWriter()
	return nil
}

// freed wakes the goroutines that wait for outbox space. c.mu must be held.
func (c *conn) freed() {
	if c.space != nil {
		close(c.space)
		c.space = nil
	}
}
