package gateway

import (
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc/peer"
)

// This file provides the three layers of context that package edge describes. Only the application's code can ask for
// them, so a call on the fast path has none.

// Layer is a connection, a message or a request.
type Layer struct {
	// Lifetime is done when the layer has ended.
	Lifetime context.Context //nolint:containedctx // it outlasts the calls that share it
	// State belongs to the application.
	State sync.Map
}

// Layers is what encloses the call of a method.
type Layers struct {
	// Server is Config.Server.
	Server                       any
	Connection, Message, Request *Layer

	tunneled bool // another edge has made the call
}

type layersKey struct{}

// LayersFrom returns the layers of the call to which ctx belongs, or the zero value.
func LayersFrom(ctx context.Context) Layers {
	layers, _ := ctx.Value(layersKey{}).(Layers)
	return layers
}

// withLayers adds the layers of r to its context, which must end with the call.
func (c *calls) withLayers(ctx context.Context, r *RequestCtx) context.Context {
	layers := Layers{Server: c.cfg.Server, Request: &Layer{Lifetime: ctx}, tunneled: r.conn.tunneled}
	if r.message != nil {
		layers.Message = &r.message.Layer
	} else {
		layers.Message = &Layer{Lifetime: ctx}
	}
	if addr, ok := localAddr(r.conn.ctx).(*layerAddr); ok {
		layers.Connection = &addr.Layer
	} else { // no client is connected: the call is from a schedule, a source or another edge
		layers.Connection = &Layer{Lifetime: ctx}
	}
	return context.WithValue(ctx, layersKey{}, layers)
}

// message is the layer of a frame. It ends when the last of its holders has released it.
type message struct {
	Layer
	end     context.CancelFunc
	holders atomic.Int32
}

// newMessage returns a message that the caller holds.
func newMessage(conn *ConnCtx) *message {
	m := &message{}
	m.Lifetime, m.end = context.WithCancel(conn.ctx) //nolint:gosec // release calls it
	return m.hold()
}

func (m *message) hold() *message {
	m.holders.Add(1)
	return m
}

// release does nothing if m is nil.
func (m *message) release() {
	if m == nil {
		return
	}
	if left := m.holders.Add(-1); left == 0 {
		m.end()
	}
}

// layerListener gives each TCP connection a layer. The layer travels in the connection's local address, which both
// net/http and gRPC put into the context of each call. gRPC's own hook, a stats.Handler, would allocate for every message.
type layerListener struct {
	net.Listener
	connections *connections
	// track, if not nil, sets layerAddr.tracked.
	track func(context.Context, net.Conn) *trackedConn
}

// Accept implements net.Listener.
func (l layerListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		tcp, ok := conn.(*net.TCPConn)
		if !ok {
			return conn, err
		}
		c := &layerConn{TCPConn: tcp, addr: layerAddr{Addr: tcp.LocalAddr()}}
		c.addr.Lifetime, c.end = context.WithCancel(context.Background()) //nolint:gosec // Close calls it
		c.addr.meter = l.connections.meter(c)
		if !c.addr.meter.open(c.addr.Lifetime) {
			continue
		}
		if l.track != nil {
			c.addr.tracked = l.track(c.addr.Lifetime, c)
		}
		return c, nil
	}
}

type layerConn struct {
	*net.TCPConn
	addr layerAddr
	end  context.CancelFunc
}

type layerAddr struct {
	net.Addr
	Layer
	tracked *trackedConn // nil on the HTTP port
	meter   *meter
	tls     *tls.ConnectionState // on the HTTP port, set before the first request
}

// LocalAddr implements net.Conn.
func (c *layerConn) LocalAddr() net.Addr { return &c.addr }

// Read implements net.Conn.
func (c *layerConn) Read(p []byte) (int, error) {
	if m := c.addr.meter; m != nil {
		return m.read(c.TCPConn, p)
	}
	return c.TCPConn.Read(p)
}

// Write implements net.Conn.
func (c *layerConn) Write(p []byte) (int, error) {
	if m := c.addr.meter; m != nil {
		m.unanswered.Store(0)
	}
	return c.TCPConn.Write(p)
}

// Close implements net.Conn.
func (c *layerConn) Close() error {
	c.end()
	return c.TCPConn.Close()
}

// localAddr returns the local address of the connection on which a call has arrived, or nil.
func localAddr(ctx context.Context) net.Addr {
	if addr, ok := ctx.Value(http.LocalAddrContextKey).(net.Addr); ok {
		return addr
	}
	if p, ok := peer.FromContext(ctx); ok {
		return p.LocalAddr
	}
	return nil
}
