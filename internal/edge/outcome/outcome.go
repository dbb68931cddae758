// Package outcome decides what a failed call says about the effect of its request. Every caller of an edge uses it:
// the Go client, the command line, and schedules and sources. The TypeScript client has the same rules in errors.ts,
// and one table of failures tests both clients.
//
// The package must not depend on the server.
package outcome

import (
	"context"
	"maps"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Info returns the ErrorInfo of st. Every error of an edge has one, so nil means that st has another origin.
func Info(st *status.Status) *errdetails.ErrorInfo { return detail[errdetails.ErrorInfo](st) }

// RetryDelay reports whether the edge asks for a retry, and returns the delay that it asks for.
func RetryDelay(st *status.Status) (wait time.Duration, requested bool) {
	info := detail[errdetails.RetryInfo](st)
	return info.GetRetryDelay().AsDuration(), info != nil
}

func detail[T any](st *status.Status) *T {
	for _, d := range st.Details() {
		if found, ok := d.(*T); ok {
			return found
		}
	}
	return nil
}

// OfAttempt interprets the status with which gRPC has ended a call in ctx to the edge at addr. sent reports whether
// gRPC had opened a stream for it. A failure that did not come from an edge, such as a broken connection or a proxy's
// own 404 page, says nothing about the request, whatever its code. It becomes Unavailable, unless ctx has ended.
func OfAttempt(ctx context.Context, st *status.Status, addr string, sent bool) *status.Status {
	switch code := st.Code(); {
	case Info(st) != nil, !sent, code == codes.DeadlineExceeded, code == codes.Canceled && ctx.Err() != nil:
		return st
	// gRPC rejects these two requests by itself, and only its messages distinguish them from a proxy's errors.
	case code == codes.ResourceExhausted && strings.HasPrefix(st.Message(), "grpc: received message larger than max"):
		return st
	case code == codes.Internal && strings.HasPrefix(st.Message(), "grpc: error while marshaling"):
		return status.New(codes.InvalidArgument, st.Message())
	default:
		return status.Newf(codes.Unavailable, "no response from an edge at %s: %s", addr, st.Message())
	}
}

// IsUnknown reports whether st says that its request may or may not have taken effect.
func IsUnknown(st *status.Status) bool {
	return Info(st).GetMetadata()[errdetail.Outcome] == errdetail.OutcomeUnknown
}

// IsCommitted reports whether st stands in for the response of a request that has taken effect.
func IsCommitted(st *status.Status) bool {
	return Info(st).GetMetadata()[errdetail.Outcome] == errdetail.OutcomeKept
}

// IsFinal reports whether every retry with the same idempotency key would fail with st, whatever its code suggests. See
// errdetail.Final.
func IsFinal(st *status.Status) bool {
	return errdetail.Final(Info(st).GetMetadata()) && !IsUnknown(st)
}

// LeavesDoubt reports whether an attempt that was sent and has failed with st may have taken effect.
func LeavesDoubt(st *status.Status) bool {
	details := Info(st).GetMetadata()
	if details[errdetail.Outcome] == errdetail.OutcomeUnknown || details[errdetail.Saga] == errdetail.SagaStuck {
		return true
	}
	switch st.Code() {
	case codes.Unknown, codes.Internal, codes.Canceled, codes.DataLoss, codes.Unavailable, codes.DeadlineExceeded:
		_, requested := RetryDelay(st)
		return !requested && !IsFinal(st) && details[errdetail.Outcome] != errdetail.OutcomeNone
	default:
		return false
	}
}

// IsRecorded reports whether st is the outcome that the platform keeps for the idempotency key, and therefore the
// outcome of all earlier attempts too. A rejection by the edge, such as an expired token, says nothing about them.
func IsRecorded(st *status.Status) bool {
	if !isRejection(st) {
		return IsFinal(st) && !LeavesDoubt(st)
	}
	details := Info(st).GetMetadata()
	reused := details[errdetail.Field] == "idempotency_key" // the key's record belongs to another request or caller
	return details[errdetail.TxnID] != "" && !reused && !LeavesDoubt(st)
}

// isRejection reports whether st refuses the request itself, so that sending it again would not help.
func isRejection(st *status.Status) bool {
	switch st.Code() {
	case codes.InvalidArgument, codes.NotFound, codes.AlreadyExists, codes.FailedPrecondition, codes.PermissionDenied:
		return true
	default:
		return IsApplicationError(st)
	}
}

// IsApplicationError reports whether a function or a command's handler has chosen the code of st, which would otherwise
// mean a problem with the platform or the credentials. See errdetail.NoRetry.
func IsApplicationError(st *status.Status) bool {
	return Info(st).GetMetadata()[errdetail.NoRetry] != "" && !IsUnknown(st)
}

// Unknown returns a copy of st that says that its request may have taken effect. The copy has no RetryInfo, which
// would invite a retry without the idempotency key.
func Unknown(st *status.Status) *status.Status {
	out := &spb.Status{Code: int32(st.Code()), Message: st.Message()}
	if !IsUnknown(st) {
		out.Message += " (the request may have taken effect)"
	}
	info := Info(st)
	if info == nil {
		info = &errdetails.ErrorInfo{Reason: errreason.NoResponse, Domain: errreason.Domain}
	}
	details := map[string]string{}
	maps.Copy(details, info.GetMetadata())
	details[errdetail.Outcome] = errdetail.OutcomeUnknown
	info.Metadata = details
	packed, _ := anypb.New(info) // cannot fail: its strings have been decoded, so they are valid
	out.Details = append(out.Details, packed)
	for _, d := range st.Proto().GetDetails() {
		if !d.MessageIs(info) && !d.MessageIs(&errdetails.RetryInfo{}) {
			out.Details = append(out.Details, d)
		}
	}
	return status.FromProto(out)
}
