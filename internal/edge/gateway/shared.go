package gateway

import (
	"errors"
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/mux"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// This file connects package mux, which serves the connections that calls share, to dispatchFrame.

// muxConfig returns the configuration of a shared connection. takeSubscription, if not nil, is offered each call first, and
// reports whether it has taken it.
func (s *sockets) muxConfig(conn *ConnCtx, takeSubscription func(*mux.Call) bool) mux.Config {
	d := DispatchCtx{Conn: conn}
	dispatch := func(calls []*mux.Call) {
		for _, call := range calls {
			if takeSubscription != nil && takeSubscription(call) {
				continue
			}
			r := &RequestCtx{Tag: call, Method: call.Method, Body: call.Body, Key: call.Key, Header: call.Header, Timeout: call.Timeout}
			if call.Accepted {
				r.Submitted = func(id txn.ID) { call.Accept(id.String()) }
			}
			call.Work, d.Requests = r, append(d.Requests, r)
		}
		s.dispatchFrame(&d)
		clear(d.Requests)
		d.Requests = d.Requests[:0]
	}
	ws, outbox := s.cfg.WebSocket, s.admission.Empty(conn.reader.account)
	return mux.Config{
		Codec: conn.codec, Dispatch: dispatch, Draining: s.draining, Stopping: s.stopping,
		Status: func(code codes.Code, message string) *status.Status { return newStatus(code, "", nil, "%s", message) },
		// Admission limits the calls that run. This limit is for those that wait for the authenticator.
		MaxCalls: int(s.cfg.maxStreams()) + frame.MaxItems, Full: s.admission.Full(admission.Requests),
		OutboxBytes: ws.OutboxBytes, WriteTimeout: ws.WriteTimeout, IdleTimeout: ws.IdleTimeout,
		// Rounding down saves a lock for most responses.
		Unsent: func(bytes int) { outbox.Force(admission.Bytes, bytes-bytes%smallBytes) },
	}
}

// respond passes the results of a finished call to its shared connection.
func respond(r *RequestCtx) {
	header := r.ResponseHeader
	if r.conn.web { // as over HTTP, a method's own headers stay on the server
		header = slices.DeleteFunc(slices.Clone(header), func(f Field) bool { return returnedHeaders[f.Name] == "" })
	}
	call, _ := r.Tag.(*mux.Call)
	r.Tag = nil // it refers to the frame; see finish
	call.Respond(&frame.Response{Status: r.Status, Pending: r.Pending(), Body: r.Response, Header: header})
	r.unsent.Release() // the outbox counts its copy
}

// excessCalls is the number of calls beyond Config.MaxInFlight that a client may have on a stream. It bounds the queue
// in which calls wait to be rejected. With 0, the edge would not notice that a single client overloads it.
const excessCalls = 256

// callService serves the gRPC streams that calls share.
type callService struct {
	edgev1.UnimplementedCallServiceServer
	*sockets
}

// Stream implements edgev1.CallServiceServer.
func (s callService) Stream(stream edgev1.CallService_StreamServer) error {
	ctx := stream.Context()
	conn := s.grpcConn(ctx, "grpc stream", respond)
	opener, err := s.identity.identifyCall(ctx, &RequestCtx{conn: conn})
	if err != nil {
		return s.errorMapper.clientStatus(ctx, edgev1.CallService_Stream_FullMethodName, err).Err()
	}
	// The calls may be those of different users, so none may run with the opener's credentials, or in its trace.
	for _, name := range []string{authorizationKey, apiKeyKey, "traceparent", "tracestate"} {
		delete(conn.header, name)
	}
	conn.ctx = metadata.NewIncomingContext(ctx, conn.header) // the authenticator gets this context
	if s.mayVouchForOpener(conn.header) {
		_ = stream.SetHeader(metadata.Pairs(frame.SameCredentialsKey, "true")) // fails only if the stream has ended
	}
	conn.reader = opener
	if generated, ok := stream.(*grpc.GenericServerStream[edgev1.ClientFrame, edgev1.ServerFrame]); ok {
		setClient(generated.ServerStream, opener)
	}
	leave, st := s.enter(opener, admission.Cost{admission.Streams: 1})
	if st != nil {
		return st.Err()
	}
	done := func(panicked any) {
		if panicked != nil {
			_ = s.errorMapper.panicked(ctx, edgev1.CallService_Stream_FullMethodName, panicked)
		}
		leave()
	}
	switch err := mux.ServeStream(s.muxConfig(conn, nil), stream, s.cfg.MaxRequestBytes, s.cfg.MaxInFlight+excessCalls, done); {
	case errors.Is(err, mux.ErrDrained), errors.Is(err, mux.ErrIdle):
		return nil
	case errors.Is(err, mux.ErrSlowReader):
		return newStatus(codes.ResourceExhausted, errreason.SlowReader, nil, "%s", err).Err()
	default:
		return newStatus(codes.Unavailable, "", nil, "the stream has failed: %s", err).Err()
	}
}

// mayVouchForOpener reports whether the headers of a stream suggest a proxy that has checked the opener's credentials,
// or has derived a header from them. The calls of another user must then pass that proxy by themselves.
func (s callService) mayVouchForOpener(header metadata.MD) bool {
	for name := range header {
		switch name {
		case ":authority", "content-type", "user-agent", "grpc-accept-encoding":
		case forwardedFor, "x-forwarded-proto", "x-forwarded-port", "x-forwarded-host", "x-real-ip", "x-request-id":
			if s.identity.Authenticator == nil {
				return true
			}
		default:
			return true
		}
	}
	return false
}
