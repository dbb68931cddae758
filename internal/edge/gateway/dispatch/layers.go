package dispatch

import (
	"context"
	"sync"
	"sync/atomic"
)

// This file provides the three layers of context that package edge describes. Only the application's code can ask for
// them, so a call that does not block has none.

// Layer is a connection, a message or a request.
type Layer struct {
	// Lifetime is done when the layer has ended.
	Lifetime context.Context //nolint:containedctx // it outlasts the calls that share it
	// State belongs to the application.
	State sync.Map

	transactions atomic.Int64 // of a request: the number that have succeeded
}

// Layers is what encloses the call of a method.
type Layers struct {
	// Server is Config.Server.
	Server                       any
	Connection, Message, Request *Layer

	tunneled bool // another edge has made the call
	conn     *ConnCtx
	client   *Client
}

// clientContext returns a context that has the client of the call and its address, but nothing else of the call.
func (l Layers) clientContext() context.Context {
	return l.conn.withPeer(l.client.attach(l.conn.Ctx))
}

type layersKey struct{}

// LayersFrom returns the layers of the call to which ctx belongs, or the zero value.
func LayersFrom(ctx context.Context) Layers {
	layers, _ := ctx.Value(layersKey{}).(Layers)
	return layers
}

// WithLayers adds the layers of r to its context, which must end with the call.
func (c *Invoker) WithLayers(ctx context.Context, r *RequestCtx) context.Context {
	layers := Layers{Server: c.server, Request: &Layer{Lifetime: ctx}, tunneled: r.Conn.tunneled, conn: r.Conn, client: r.Client}
	if r.message != nil {
		layers.Message = &r.message.Layer
	} else {
		layers.Message = &Layer{Lifetime: ctx}
	}
	if addr, ok := localAddr(r.Conn.Ctx).(*layerAddr); ok {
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

// newMessage returns a message that the caller must release.
func newMessage(conn *ConnCtx) *message {
	m := &message{}
	m.Lifetime, m.end = context.WithCancel(conn.Ctx) // release calls it
	return m.retain()
}

func (m *message) retain() *message {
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
