package dispatch

import (
	"cmp"
	"context"
	"maps"
	"strings"
	"time"

	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Follow implements edge.Follow. It subscribes just as the client of ctx would, so the same checks, limits and sharing
// apply. It calls yield on the caller's goroutine.
func (c *Calls) Follow(ctx context.Context, step txn.Step, yield func(*txn.Result, error) bool) {
	events := make(chan *edgev1.QueryEvent)
	subscription, cancel := context.WithCancel(ctx)
	var err error
	go func() {
		defer close(events)
		err = c.subscribe(subscription, step, events)
	}()
	defer func() {
		cancel()
		for open := true; open; { // the subscription must have released its place
			_, open = <-events
		}
	}()
	for e := range events {
		more := true
		switch route := RouteCallOf(ctx); {
		case e.GetResponse() != nil:
			more = yield(&txn.Result{Value: e.GetResponse().GetValue()}, nil)
		case e.GetError() != nil:
			more = yield(nil, ErrorOf(status.FromProto(e.GetError())))
		case route != nil:
			route.Transfer.heartbeat()
		}
		if !more {
			return
		}
	}
	yield(nil, ErrorOf(rpcstatus.Of(cmp.Or(ctx.Err(), err, context.Canceled))))
}

// subscribe sends the events of a live query until ctx ends.
func (c *Calls) subscribe(ctx context.Context, step txn.Step, events chan<- *edgev1.QueryEvent) error {
	m, dot := c.Methods[edgev1.PushService_SubscribeQuery_FullMethodName], strings.LastIndex(step.Function, ".")
	layers, caller := LayersFrom(ctx), access.CallerFrom(ctx)
	switch {
	case caller.EndUser && caller != layers.client.Caller: // the query would show what the client may see, not that user
		return txn.Errorf(errcode.Internal,
			"%s cannot be followed for another caller than that of the request; use the request's context", step)
	case m == nil:
		return txn.Errorf(errcode.Unimplemented, "this edge has no live queries; in tests, use platformtest")
	case dot < 0:
		return txn.Errorf(errcode.Internal, "%s cannot be followed; call it in a function with the option read_only", step)
	}
	request, err := codec.Marshal(step.Payload)
	if err != nil {
		return err
	}
	in := &edgev1.SubscribeQueryRequest{
		Service: step.Function[:dot], Method: step.Function[dot+1:], Request: request,
		HeartbeatMs: uint32(quantity.CeilMs(min(c.Config.DefaultTimeout/3, time.Minute))), // they keep a route's stream alive
	}
	// The query must not see the idempotency key and the options of the request, so it takes no values from ctx.
	own, cancel := context.WithCancel(layers.clientContext())
	defer cancel()
	defer context.AfterFunc(ctx, cancel)()
	stream := NewLocalStream(own, Origin{}, InheritedMetadata(ctx), m, func(v any) error {
		proto.Merge(v.(proto.Message), in)
		return nil
	})
	return c.Stream(EnclosedConn(stream.Context()), m, &followStream{stream, events})
}

// InheritedMetadata returns the headers that the call with the context ctx passes on to the calls within it.
func InheritedMetadata(ctx context.Context) metadata.MD {
	header, _ := metadata.FromIncomingContext(ctx)
	maps.DeleteFunc(header, func(key string, _ []string) bool { return perRequestKeys[key] })
	return header
}

// followStream passes the events of a live query to Follow.
type followStream struct {
	*LocalStream
	events chan<- *edgev1.QueryEvent
}

// SendMsg implements grpc.ServerStream.
func (s *followStream) SendMsg(m any) error {
	if prepared, ok := m.(*Prepared); ok {
		m = prepared.Message()
	}
	event, ok := m.(*edgev1.QueryEvent)
	if !ok {
		return ErrNoMessage
	}
	select {
	case s.events <- event:
		return nil
	case <-s.Ctx.Done():
		return s.Ctx.Err()
	}
}

// ErrorOf returns a status, which must be safe to send to the client, in the form that the application's code takes.
func ErrorOf(st *status.Status) *txn.Error {
	return &txn.Error{Code: rpcstatus.TxnCode(st.Code()), Message: st.Message(), Details: outcome.Info(st).GetMetadata()}
}
