package grpcapi

import (
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
)

// serveMethod serves a plain gRPC call of m.
func (s *Server) serveMethod(m *dispatch.Method, stream grpc.ServerStream) error {
	c := s.calls
	conn := c.Peers.RemoteConn(stream.Context())
	if m.Unary == nil {
		return c.Stream(conn, m, stream)
	}
	timeout := c.Config.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		timeout = min(dispatch.BeforeClient(time.Until(at)), dispatch.MaxTimeout)
	}
	r := &dispatch.RequestCtx{Target: m, Deadline: time.Now().Add(timeout)}
	r.Receive = func() ([]byte, *status.Status) {
		dispatch.SetCall(stream, r.Client, m)
		var body frame.Raw
		if err := stream.RecvMsg(&body); err != nil {
			return nil, rpcstatus.Of(err)
		}
		return body, checkRetry(m, conn.Header)
	}
	c.Call(conn, r)
	r = r.Wait()
	defer r.Unsent.Release()
	// A client's retry policy would list these codes, but gRPC does not retry a call whose response has headers.
	if code := r.Status.Code(); code == codes.Unavailable || code == codes.ResourceExhausted {
		stream.SetTrailer(dispatch.ToMetadata(r.ResponseHeader))
	} else if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(dispatch.ToMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if len(r.Trailer) > 0 {
		stream.SetTrailer(dispatch.ToMetadata(r.Trailer))
	}
	if r.Status != nil {
		stream.SetTrailer(FailureTrailer(conn.Header, r.Status))
		return r.Status.Err()
	}
	return stream.SendMsg((*dispatch.RawMessage)(&r.Response))
}

// OutcomeKey is a trailer of a failed gRPC call. Package edge documents it.
const OutcomeKey = "rkcy-outcome"

// These keys belong to gRPC's own retries; see gRFC A6.
const (
	previousAttemptsKey = "grpc-previous-rpc-attempts"
	pushbackKey         = "grpc-retry-pushback-ms"
)

// checkRetry refuses a write that gRPC's retry policy repeats without an idempotency key. The policy covers all calls on
// its channel, and repeats even one whose connection has broken after the commit.
func checkRetry(m *dispatch.Method, header metadata.MD) *status.Status {
	if len(header[previousAttemptsKey]) == 0 || len(header[dispatch.IdempotencyKey]) > 0 || m.ReadOnly {
		return nil
	}
	return outcome.Unknown(rpcstatus.New(codes.FailedPrecondition, "", nil,
		"gRPC has retried a call of %s that has no %s, and could have made it twice; send one with each write",
		m.Name[1:], dispatch.IdempotencyKey))
}

// FailureTrailer returns the trailer of a unary gRPC call with the given request header, which has failed with st. It
// tells a stock client what package outcome tells ours.
func FailureTrailer(header metadata.MD, st *status.Status) metadata.MD {
	trailer := metadata.MD{}
	if !rpcstatus.Repeatable(st) {
		trailer.Set(pushbackKey, "-1") // a retry policy sees only the code, which an application can choose too
	}
	// gRPC hides the earlier attempts from its caller, and one of them may have taken effect.
	firstAttempt := len(header[previousAttemptsKey]) == 0
	switch {
	case outcome.IsCommitted(st):
		trailer.Set(OutcomeKey, "committed")
	case outcome.IsRecorded(st):
		trailer.Set(OutcomeKey, "recorded")
	case firstAttempt && !outcome.LeavesDoubt(st):
		trailer.Set(OutcomeKey, "rejected")
	}
	return trailer
}
