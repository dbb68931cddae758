package grpcapi

import (
	"strings"
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	reflectionv1 "google.golang.org/grpc/reflection/grpc_reflection_v1"
	reflectionv1alpha "google.golang.org/grpc/reflection/grpc_reflection_v1alpha"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// isBuiltin reports whether method belongs to the health or the reflection service.
func isBuiltin(method string) bool {
	return strings.HasPrefix(method, "/grpc.health.v1.Health/") ||
		method == reflectionv1.ServerReflection_ServerReflectionInfo_FullMethodName ||
		method == reflectionv1alpha.ServerReflection_ServerReflectionInfo_FullMethodName
}

// serveBuiltin serves a method that does not count as a request. The call stream checks credentials itself.
func (s *Server) serveBuiltin(m *dispatch.Method, stream grpc.ServerStream) error {
	if m.Unary == nil {
		return m.Stream(m.Impl, stream)
	}
	// gRPC applies its stream interceptor only to methods that stream.
	return s.endWithServer(m.Impl, stream, m.Info, func(srv any, stream grpc.ServerStream) error {
		receive := stream.RecvMsg
		if m.Input.Descriptor().Fields().Len() == 0 { // GetTime has no limit, so a client must not keep it waiting
			receive = func(any) error { return nil }
		}
		out, err := m.Unary(srv, stream.Context(), receive, nil)
		if err != nil {
			return err
		}
		return stream.SendMsg(out)
	})
}

// endWithServer limits health and reflection calls, and ends them when the server drains; a client could otherwise
// keep them open indefinitely. Application streams are allowed to finish.
func (s *Server) endWithServer(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if !isBuiltin(info.FullMethod) {
		return next(srv, stream)
	}
	remote := newRemoteStream(stream)
	remote.who = dispatch.UnauthenticatedClient(s.calls.Peers.RemoteConn(stream.Context()).From) // behind any proxy
	reservation, st := s.calls.Admission.Reserve(remote.who.Account, admission.Cost{admission.Probes: 1})
	if st != nil {
		return st.Err()
	}
	if !info.IsClientStream {
		remote.receiveTimeout = s.calls.Config.DefaultTimeout
	}
	watch := &builtinStream{ServerStream: remote}
	done := make(chan error, 1)
	go func() {
		defer reservation.Release()
		done <- next(srv, watch)
	}()
	select {
	case err := <-done:
		return err
	case <-s.draining:
	}
	select {
	case err := <-done:
		return err
	case <-watch.notServing():
		// Returning ends the stream, and with it the handler.
		return rpcstatus.New(codes.Unavailable, "", nil, "the edge is stopping").Err()
	}
}

// builtinStream tracks whether the last status sent on a health watch was SERVING.
type builtinStream struct {
	grpc.ServerStream

	mu      sync.Mutex
	serving bool
	waiting chan struct{} // closed when serving becomes false; nil if there is no waiter
}

// SendMsg implements grpc.ServerStream.
func (s *builtinStream) SendMsg(m any) error {
	r, ok := m.(*healthv1.HealthCheckResponse)
	serving := r.GetStatus() == healthv1.HealthCheckResponse_SERVING
	if ok && serving {
		// Record the status before sending it, because the client may receive it before SendMsg
		// returns.
		s.mu.Lock()
		s.serving = true
		s.mu.Unlock()
	}
	err := s.ServerStream.SendMsg(m)
	if ok {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.serving = err == nil && serving
		if !s.serving && s.waiting != nil {
			close(s.waiting)
			s.waiting = nil
		}
	}
	return err
}

// notServing returns a channel that is closed once the last status sent is not SERVING. Call it at
// most once, after the health server has been shut down.
func (s *builtinStream) notServing() <-chan struct{} {
	s.mu.Lock()
	defer s.mu.Unlock()
	done := make(chan struct{})
	if s.serving {
		s.waiting = done
	} else {
		close(done)
	}
	return done
}
