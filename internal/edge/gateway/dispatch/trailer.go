package dispatch

import (
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
)

// OutcomeKey is a trailer of a failed gRPC call. Package edge documents it.
const OutcomeKey = "rkcy-outcome"

// These keys belong to gRPC's own retries; see gRFC A6.
const (
	previousAttemptsKey = "grpc-previous-rpc-attempts"
	pushbackKey         = "grpc-retry-pushback-ms"
)

// checkRetry refuses a write that gRPC's retry policy repeats without an idempotency key. The policy covers all calls on
// its channel, and repeats even one whose connection has broken after the commit.
func checkRetry(r *RequestCtx) *status.Status {
	header := r.Conn.Header
	if len(header[previousAttemptsKey]) == 0 || len(header[IdempotencyKey]) > 0 || r.Target.ReadOnly {
		return nil
	}
	return outcome.Unknown(rpcstatus.New(codes.FailedPrecondition, "", nil,
		"gRPC has retried a call of %s that has no %s, and could have made it twice; send one with each write",
		r.Target.Name[1:], IdempotencyKey))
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
