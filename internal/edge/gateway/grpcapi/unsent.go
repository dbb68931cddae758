package grpcapi

import (
	"context"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/tap"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
)

// gRPC's SendMsg only queues a message. If the client grants no flow-control window, the message stays queued for the
// life of the connection, even after its call has ended or timed out. This file counts such messages, and closes their
// connection in the end, because gRPC gives a server no way to reset a single stream.

const (
	// streamBytes estimates the state of a gRPC stream, which lives as long as its last message.
	streamBytes = 4 << 10
	// messageBytes estimates what a queued message needs besides its data.
	messageBytes = 256
)

// headerBytes estimates the memory of a call's headers. They live as long as its stream, and take a few bytes on the wire
// if they repeat earlier ones.
func headerBytes(header map[string][]string) (size int) {
	for name, values := range header {
		for _, value := range values {
			size += dispatch.ValueBytes + len(name) + len(value)
		}
	}
	return size
}

// callHeaderKey is the context key of a gRPC call's metadata.MD, of which gRPC itself hands out only copies.
type callHeaderKey struct{}

// keepHeader is a tap.ServerInHandle that sets callHeaderKey.
func keepHeader(ctx context.Context, call *tap.Info) (context.Context, error) {
	return context.WithValue(ctx, callHeaderKey{}, call.Header), nil
}

// trackedConn knows the unsent messages of a gRPC connection.
type trackedConn struct {
	socket  net.Conn
	memory  *dispatch.Memory
	logger  *slog.Logger
	timeout time.Duration
	// unauthenticated is the client of a call until its own is known.
	unauthenticated *dispatch.Client

	// mu guards the fields below, and the backlogs of the streams.
	mu sync.Mutex
	// unsent maps each message to the time at which it was queued. It is nil once the connection is closed.
	unsent map[*unsent]time.Time
	// check calls expire. It is nil if no call is due.
	check *time.Timer
}

// Track starts to track a connection until its lifetime ends. It is for dispatch.LayerListener.
func (s *Server) Track(lifetime context.Context, socket net.Conn) any {
	cfg, from := &s.calls.Config, socket.RemoteAddr().String()
	t := &trackedConn{
		socket: socket, memory: s.calls.Memory, logger: cfg.Logger, unsent: map[*unsent]time.Time{},
		unauthenticated: dispatch.UnauthenticatedClient(from),
		// A subscription ends after SlowReader, and its client then needs some time to read why.
		timeout: cfg.SlowReader + cfg.WebSocket.WriteTimeout,
	}
	// Many users share the connection of a proxy, so none must be able to close it. The proxy resets stalled streams.
	if s.calls.Peers.IsProxy(from) {
		t.timeout = math.MaxInt64
	}
	context.AfterFunc(lifetime, t.forgetAll)
	return t
}

// forgetAll stops counting. gRPC leaves the messages of a closed connection to the garbage collector.
func (c *trackedConn) forgetAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for u := range c.unsent {
		u.backlog.add(-u.size)
	}
	c.unsent = nil
	if c.check != nil {
		c.check.Stop()
	}
}

// track returns a buffer that is part of a backlog until gRPC frees it.
func (c *trackedConn) track(b *backlog, data mem.Buffer) *unsent {
	u := &unsent{Buffer: data, conn: c, backlog: b, size: messageBytes + data.Len()}
	u.refs.Store(1)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.unsent == nil {
		return u
	}
	b.add(u.size)
	c.unsent[u] = time.Now()
	if c.check == nil {
		c.check = time.AfterFunc(c.timeout, c.expire)
	}
	return u
}

// expire closes the connection if its oldest message has timed out, and otherwise schedules the next check.
func (c *trackedConn) expire() {
	c.mu.Lock()
	var oldest *unsent
	var age time.Duration
	for u, queued := range c.unsent {
		if waited := time.Since(queued); waited >= age {
			oldest, age = u, waited
		}
	}
	c.check = nil
	if oldest != nil && age < c.timeout {
		c.check = time.AfterFunc(c.timeout-age, c.expire)
	}
	c.mu.Unlock()
	if age >= c.timeout {
		c.logger.Warn("closing a gRPC connection whose client does not read a response",
			"caller", oldest.backlog.who.Account.String(), "address", c.socket.RemoteAddr().String(), "timeout", c.timeout)
		_ = c.socket.Close()
	}
}

// backlog counts the unsent messages of a stream toward the memory of its client.
type backlog struct {
	who         *dispatch.Client
	reservation admission.Reservation
	// stateBytes is what any unsent message keeps alive: the stream and its headers.
	stateBytes int
	// bytes is the size of the messages. Only the stream's sender reads it without trackedConn.mu.
	bytes atomic.Int64
}

// add changes the size of the messages by n.
func (b *backlog) add(n int) {
	if bytes := b.bytes.Add(int64(n)); bytes > 0 {
		b.reservation.Force(admission.Bytes, b.stateBytes+int(bytes))
	} else {
		b.reservation.Release()
	}
}

// serverCodec passes encoded messages through.
type serverCodec struct{ frame.GRPCCodec }

// Marshal implements encoding.CodecV2.
func (c serverCodec) Marshal(v any) (mem.BufferSlice, error) {
	if u, ok := v.(*unsent); ok {
		return mem.BufferSlice{u}, nil
	}
	return c.GRPCCodec.Marshal(v)
}

// unsent is an encoded message, which the codec passes through. gRPC frees it once it is written, or its stream is reset.
type unsent struct {
	mem.Buffer
	conn    *trackedConn
	backlog *backlog
	size    int
	refs    atomic.Int32
}

// Ref implements mem.Buffer.
func (u *unsent) Ref() { u.refs.Add(1) }

// Free implements mem.Buffer.
func (u *unsent) Free() {
	if u.refs.Add(-1) == 0 {
		u.Buffer.Free()
		u.forget()
	}
}

// forget stops counting the message, unless that has happened already.
func (u *unsent) forget() {
	u.conn.mu.Lock()
	defer u.conn.mu.Unlock()
	if _, counted := u.conn.unsent[u]; counted {
		u.backlog.add(-u.size)
		delete(u.conn.unsent, u)
	}
}
