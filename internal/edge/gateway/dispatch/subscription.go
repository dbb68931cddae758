package dispatch

import (
	"context"
	"errors"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

var (
	errReconnect = errors.New("the edge is stopping")
	errSlow      = errors.New("the client is not reading the stream fast enough")
)

// subscriptions limits the number of open subscriptions (server-streaming calls without a deadline), and ends them
// when the edge stops.
type subscriptions struct {
	admission   *admission.Table
	slowReader  time.Duration
	errorMapper rpcstatus.Mapper
	drain       context.Context //nolint:containedctx // canceled to end all subscriptions
	end         context.CancelFunc
}

func newSubscriptions(table *admission.Table, slowReader time.Duration, mapper rpcstatus.Mapper) *subscriptions {
	w := &subscriptions{admission: table, slowReader: slowReader, errorMapper: mapper}
	w.drain, w.end = context.WithCancel(context.Background()) // the gateway calls it when it drains
	return w
}

func reconnect() *status.Status {
	return rpcstatus.Retriable(rpcstatus.New(codes.Unavailable, errreason.Reconnect, nil,
		"the edge is stopping; subscribe again at any edge"))
}

// connectionOf returns the peer address of a call.
func connectionOf(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		return p.Addr.String()
	}
	return ""
}

// intercept applies the limits to a subscription. It ends the subscription if the client stops reading or the
// edge stops.
func (w *subscriptions) intercept(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if w.drain.Err() != nil {
		return reconnect().Err()
	}
	who := ClientOf(stream.Context(), connectionOf(stream.Context()))
	reservation, st := w.admission.Reserve(who.Account, admission.Cost{admission.Subscriptions: 1})
	if st != nil {
		return st.Err()
	}
	ctx, cancel := context.WithCancelCause(stream.Context())
	defer cancel(nil)
	defer context.AfterFunc(w.drain, func() { cancel(errReconnect) })()
	setContext(stream, ctx)
	timed := &timedStream{ServerStream: stream, sendTimeout: w.slowReader, slow: make(chan struct{})}
	var err error
	ended := make(chan struct{})
	go func() {
		defer reservation.Release()
		defer close(ended)
		defer func() {
			if p := recover(); p != nil {
				err = w.errorMapper.Panicked(ctx, info.FullMethod, p).Err()
			}
		}()
		err = next(srv, timed)
	}()
	// If the method is blocked in a send on a gRPC stream, returning from this interceptor unblocks
	// it. For an in-process stream we must instead cancel ctx and wait for the method to return,
	// because our caller goes on to use the same writer.
	_, remote := stream.(RemoteStream)
	select {
	case <-ended:
	case <-timed.slow:
		cancel(errSlow)
		if !remote {
			<-ended
		}
		return rpcstatus.New(codes.ResourceExhausted, errreason.SlowReader, nil,
			"the client read nothing for %v; subscribe again, and read faster", w.slowReader).Err()
	case <-w.drain.Done():
		last := make(<-chan time.Time)
		if remote {
			last = time.After(Grace)
		}
		select {
		case <-ended: // the method has sent its remaining events
		case <-last:
		}
		return reconnect().Err()
	}
	if err != nil && errors.Is(context.Cause(ctx), errReconnect) {
		return reconnect().Err() // the method saw the drain before we did
	}
	return err
}

// timedStream detects a client that has stopped reading. If a send blocks for longer than sendTimeout, it
// closes the channel in its slow field.
type timedStream struct {
	grpc.ServerStream
	sendTimeout time.Duration
	slow        chan struct{}
	once        sync.Once
}

// SendMsg implements grpc.ServerStream.
func (t *timedStream) SendMsg(m any) error {
	timer := time.AfterFunc(t.sendTimeout, func() { t.once.Do(func() { close(t.slow) }) })
	defer timer.Stop()
	return t.ServerStream.SendMsg(m)
}

// SetContext replaces the context of the stream.
func (t *timedStream) SetContext(ctx context.Context) { setContext(t.ServerStream, ctx) }
