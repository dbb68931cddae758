package gateway

import (
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
)

// OutcomeKey is a trailer of a failed gRPC call. Package edge documents it.
const OutcomeKey = "rkcy-outcome"

// These keys belong to gRPC's own retries; see gRFC A6.
const (
	previousAttemptsKey = "grpc-previous-rpc-attempts"
	pushbackKey         = "grpc-retry-pushback-ms"
)

// FailureTrailer returns the trailer of a unary gRPC call with the given request header, which has failed with st. It
// tells a stock client what package outcome tells ours.
func FailureTrailer(header metadata.MD, st *status.Status) metadata.MD {
	trailer := metadata.MD{}
	if !repeatable(st) {
		trailer.Set(pushbackKey, "-1") // a retry policy sees only the code, which an application can choose too
	}
	// gRPC hides the earlier attempts from its caller, and one of them may have taken effect.
	firstAttempt := len(header[previousAttemptsKey]) == 0
	switch {
	case outcome.IsRecorded(st):
		trailer.Set(OutcomeKey, "recorded")
	case firstAttempt && !outcome.LeavesDoubt(st):
		trailer.Set(OutcomeKey, "rejected")
	}
	return trailer
}
