package httpapi

import (
	"errors"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/mux"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// This file connects package mux, which serves the connections that calls share, to dispatch.Calls.

// muxConfig returns the configuration of a shared connection. takeSubscription, if not nil, is offered each call first, and
// reports whether it has taken it.
func (s *Sockets) muxConfig(conn *dispatch.ConnCtx, takeSubscription func(*mux.Arrival) bool) mux.Config {
	var requests []*dispatch.RequestCtx
	start := func(arrivals []mux.Arrival) {
		for i := range arrivals {
			call := &arrivals[i]
			if takeSubscription != nil && takeSubscription(call) {
				continue
			}
			r := conn.NewRequest()
			r.Tag, r.Method, r.Body = call.Call, call.Method, call.Body
			r.Key, r.Header, r.Timeout = call.Key, call.Header, call.Timeout
			if call.Accepted {
				accept := call.Accept // the arrival is reused
				r.Submitted = func(id txn.ID) { accept(id.String()) }
			}
			call.Work, requests = r, append(requests, r)
		}
		s.Call(conn, requests...)
		clear(requests)
		requests = requests[:0]
	}
	ws, outbox := s.Config.WebSocket, s.Admission.Empty(conn.Reader.Account)
	return mux.Config{
		Codec: conn.Codec, Dispatch: start, Draining: s.Draining, Stopping: s.Stopping,
		Status: func(code codes.Code, message string) *status.Status {
			return rpcstatus.New(code, "", nil, "%s", message)
		},
		// Admission limits the calls that run. This limit is for those that wait for the authenticator.
		MaxCalls: int(s.Config.MaxStreams()) + frame.MaxItems, Full: s.Admission.Full(admission.Requests),
		OutboxBytes: ws.OutboxBytes, WriteTimeout: ws.WriteTimeout, IdleTimeout: ws.IdleTimeout,
		// Rounding down saves a lock for most responses.
		Unsent: func(bytes int) { outbox.Force(admission.Bytes, bytes-bytes%dispatch.SmallBytes) },
	}
}

// ResponseOf returns the results of a finished call in a frame.
func ResponseOf(r *dispatch.RequestCtx, isWeb bool) frame.Response {
	header := r.ResponseHeader
	isOwn := func(f dispatch.Field) bool { return dispatch.ReturnedHeaders[f.Name] == "" }
	if isWeb && slices.ContainsFunc(header, isOwn) { // as over HTTP, a method's own headers stay on the server
		header = slices.DeleteFunc(slices.Clone(header), isOwn)
	}
	return frame.Response{Status: r.Status, Pending: r.Pending(), Body: r.Response, Header: header}
}

// respond passes the results of a finished call to its shared connection.
func respond(r *dispatch.RequestCtx) {
	call, _ := r.Tag.(*mux.Call)
	r.Tag = nil // r may outlive its connection
	call.Respond(new(ResponseOf(r, r.Conn.Web)))
	r.Unsent.Release() // the outbox counts its copy
}

// excessCalls is the number of calls beyond Config.MaxInFlight that a client may have on a stream. It bounds the queue
// in which calls wait to be rejected. With 0, the edge would not notice that a single client overloads it.
const excessCalls = 256

// CallService serves the gRPC streams that calls share.
type CallService struct {
	edgev1.UnimplementedCallServiceServer
	*Sockets
}

// Stream implements edgev1.CallServiceServer.
func (s CallService) Stream(stream edgev1.CallService_StreamServer) error {
	ctx := stream.Context()
	conn := s.Peers.GRPCConn(ctx, "grpc stream", respond)
	opener, err := s.Identity.IdentifyCall(ctx, &dispatch.RequestCtx{Conn: conn})
	if err != nil {
		return s.ErrorMapper.WithoutNotes(s.ErrorMapper.ClientStatus(ctx, edgev1.CallService_Stream_FullMethodName, err)).Err()
	}
	// The calls may be those of different users, so none may run with the opener's credentials, or in its trace.
	for _, name := range []string{dispatch.AuthorizationKey, dispatch.APIKeyKey, "traceparent", "tracestate"} {
		delete(conn.Header, name)
	}
	conn.Ctx = metadata.NewIncomingContext(ctx, conn.Header) // the authenticator gets this context
	if s.mayVouchForOpener(conn.Header) {
		_ = stream.SetHeader(metadata.Pairs(frame.SameCredentialsKey, "true")) // fails only if the stream has ended
	}
	conn.Reader = opener
	if generated, ok := stream.(*grpc.GenericServerStream[edgev1.ClientFrame, edgev1.ServerFrame]); ok {
		dispatch.SetCall(generated.ServerStream, opener, nil)
	}
	leave, st := s.Enter(opener, admission.Cost{admission.Streams: 1})
	if st != nil {
		return st.Err()
	}
	done := func(panicked any) {
		if panicked != nil {
			_ = s.ErrorMapper.Panicked(ctx, edgev1.CallService_Stream_FullMethodName, panicked)
		}
		leave()
	}
	switch err := mux.ServeStream(s.muxConfig(conn, nil), stream, s.Config.MaxRequestBytes, s.Config.MaxInFlight+excessCalls, done); {
	case errors.Is(err, mux.ErrDrained), errors.Is(err, mux.ErrIdle):
		return nil
	case errors.Is(err, mux.ErrSlowReader):
		return rpcstatus.New(codes.ResourceExhausted, errreason.SlowReader, nil, "%s", err).Err()
	default:
		return rpcstatus.New(codes.Unavailable, "", nil, "the stream has failed: %s", err).Err()
	}
}

// mayVouchForOpener reports whether the headers of a stream suggest a proxy that has checked the opener's credentials,
// or has derived a header from them. The calls of another user must then pass that proxy by themselves.
func (s CallService) mayVouchForOpener(header metadata.MD) bool {
	for name := range header {
		switch name {
		case ":authority", "content-type", "user-agent", "grpc-accept-encoding":
		case dispatch.ForwardedFor, "x-forwarded-proto", "x-forwarded-port", "x-forwarded-host", "x-real-ip", "x-request-id":
			if s.Identity.Authenticator == nil {
				return true
			}
		default:
			return true
		}
	}
	return false
}
