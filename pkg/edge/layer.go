package edge

import (
	"context"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
)

// ServerFrom returns the server that has called a method or an interceptor, and with it the store, the cluster's members
// and the tunnel. It returns nil if ctx does not come from a server. To test such a method, use package edgetest.
func ServerFrom(ctx context.Context) *Server {
	s, _ := dispatch.LayersFrom(ctx).Server.(*server.Server)
	return (*Server)(s)
}

// Layer is one of the three contexts of a call: its connection, its message or its request. It is done when that has
// ended, so context.AfterFunc can clean up after it. It keeps the values of the context from which it was obtained, so
// work that outlasts a request still has that request's caller, and shares its one write.
type Layer interface {
	context.Context
	// State holds whatever the application wants to share among the calls within the layer. A proxy or a backend can send
	// the requests of different users on one connection, and in one message, so do not keep a user's rights here.
	State() *sync.Map
}

// ConnectionFrom returns the context of the client's network connection, or nil if ctx does not come from a server. For
// a call from a schedule, a source or the tunnel, it lasts only as long as the request.
func ConnectionFrom(ctx context.Context) Layer {
	return layerOf(ctx, dispatch.LayersFrom(ctx).Connection)
}

// MessageFrom returns the context of the message in which a request has arrived, or nil if ctx does not come from a
// server. The unary calls of a frame share one message, which ends when its hand-written methods have returned. Any
// other call has its own.
func MessageFrom(ctx context.Context) Layer { return layerOf(ctx, dispatch.LayersFrom(ctx).Message) }

// RequestFrom returns the context of one call of a method and its interceptors, or nil if ctx does not come from a
// server. It ends when the method returns, its deadline passes or the client gives up.
func RequestFrom(ctx context.Context) Layer { return layerOf(ctx, dispatch.LayersFrom(ctx).Request) }

func layerOf(ctx context.Context, l *dispatch.Layer) Layer {
	if l == nil {
		return nil
	}
	return &layer{Context: l.Lifetime, value: context.WithoutCancel(ctx).Value, state: &l.State}
}

type layer struct {
	context.Context //nolint:containedctx // this type is a context
	value           func(key any) any
	state           *sync.Map
}

// State implements Layer.
func (l *layer) State() *sync.Map { return l.state }

// Value implements context.Context.
func (l *layer) Value(key any) any {
	if v := l.value(key); v != nil {
		return v
	}
	return l.Context.Value(key) // this is how package context follows a parent without a goroutine
}
