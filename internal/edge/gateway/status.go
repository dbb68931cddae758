package gateway

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// retryDelay is the delay that the server suggests to clients before a retry.
const retryDelay = admission.RetryDelay

// GRPCCode converts a platform error code to a gRPC code. Unknown codes become Internal.
func GRPCCode(c errcode.Code) codes.Code {
	switch c {
	case errcode.InvalidArgument:
		return codes.InvalidArgument
	case errcode.NotFound:
		return codes.NotFound
	case errcode.AlreadyExists:
		return codes.AlreadyExists
	case errcode.FailedPrecondition:
		return codes.FailedPrecondition
	case errcode.ResourceExhausted:
		return codes.ResourceExhausted
	case errcode.Unavailable:
		return codes.Unavailable
	case errcode.Unimplemented:
		return codes.Unimplemented
	case errcode.DeadlineExceeded:
		return codes.DeadlineExceeded
	case errcode.Internal:
		return codes.Internal
	case errcode.DataLoss:
		return codes.DataLoss
	case errcode.Aborted:
		return codes.Aborted
	case errcode.Cancelled:
		return codes.Canceled
	case errcode.PermissionDenied:
		return codes.PermissionDenied
	case errcode.Unauthenticated:
		return codes.Unauthenticated
	default:
		return codes.Internal
	}
}

// TxnCode converts a gRPC code to a platform error code. It returns 0 for OK.
func TxnCode(c codes.Code) errcode.Code {
	switch c {
	case codes.OK:
		return 0
	case codes.InvalidArgument, codes.OutOfRange:
		return errcode.InvalidArgument
	case codes.NotFound:
		return errcode.NotFound
	case codes.AlreadyExists:
		return errcode.AlreadyExists
	case codes.FailedPrecondition:
		return errcode.FailedPrecondition
	case codes.ResourceExhausted:
		return errcode.ResourceExhausted
	case codes.Unavailable:
		return errcode.Unavailable
	case codes.Unimplemented:
		return errcode.Unimplemented
	case codes.DeadlineExceeded:
		return errcode.DeadlineExceeded
	case codes.DataLoss:
		return errcode.DataLoss
	case codes.Aborted:
		return errcode.Aborted
	case codes.Canceled:
		return errcode.Cancelled
	case codes.PermissionDenied:
		return errcode.PermissionDenied
	case codes.Unauthenticated:
		return errcode.Unauthenticated
	case codes.Internal, codes.Unknown:
		return errcode.Internal
	default:
		return errcode.Internal
	}
}

// httpCode returns the HTTP status code for s, which is never 2xx or 3xx.
func httpCode(s *status.Status) int {
	switch reasonOf(s) {
	case errreason.TooLarge:
		return http.StatusRequestEntityTooLarge
	case errreason.Precondition, errreason.NotModified:
		return http.StatusPreconditionFailed
	}
	switch s.Code() {
	case codes.InvalidArgument, codes.OutOfRange, codes.FailedPrecondition:
		return http.StatusBadRequest
	case codes.Unauthenticated:
		return http.StatusUnauthorized
	case codes.PermissionDenied:
		return http.StatusForbidden
	case codes.NotFound:
		return http.StatusNotFound
	case codes.AlreadyExists, codes.Aborted:
		return http.StatusConflict
	case codes.ResourceExhausted:
		return http.StatusTooManyRequests
	case codes.Canceled:
		return 499 // "client closed request", as proxies log it
	case codes.Unimplemented:
		return http.StatusNotImplemented
	case codes.Unavailable:
		return http.StatusServiceUnavailable
	case codes.DeadlineExceeded:
		return http.StatusGatewayTimeout
	case codes.OK, codes.Unknown, codes.Internal, codes.DataLoss:
		return http.StatusInternalServerError
	default:
		return http.StatusInternalServerError
	}
}

// StatusOf converts an error from a service to a gRPC status. It recognizes a txn.Error, a gRPC
// status or a context error anywhere in the chain. Any other error becomes Internal, and its text
// is omitted because it may be sensitive.
func StatusOf(err error) *status.Status {
	if err == nil {
		return status.New(codes.OK, "")
	}
	if _, ok := errors.AsType[*txn.Error](err); ok {
		e := txn.AsError(err)
		if wait := budget.WaitOf(e); wait > 0 {
			return retriableIn(wait, newStatus(codes.ResourceExhausted, errreason.CallerLimit, e.Details, "%s", e.Message))
		}
		reason := errcode.Name(e.Code)
		switch {
		case e.Details[errdetail.Plan] != "":
			reason = errreason.Explained
		case e.Details[errdetail.Precondition] != "":
			reason = errreason.Precondition
		}
		s := newStatus(GRPCCode(e.Code), reason, e.Details, "%s", e.Message)
		if canRetry(e) {
			return retriable(s)
		}
		return s
	}
	if s, ok := errors.AsType[grpcStatus](err); ok && s.GRPCStatus().Code() != codes.OK {
		return complete(s.GRPCStatus())
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return newStatus(codes.DeadlineExceeded, "", nil, "the deadline passed")
	case errors.Is(err, context.Canceled):
		return newStatus(codes.Canceled, "", nil, "the caller stopped waiting")
	}
	return newStatus(codes.Internal, "", nil, "internal error")
}

// canRetry reports whether a retry is safe and may succeed.
func canRetry(e *txn.Error) bool {
	if errdetail.Final(e.Details) {
		return false
	}
	switch e.Code {
	case errcode.Unavailable:
		return e.Details[errdetail.Outcome] != errdetail.OutcomeUnknown
	case errcode.ResourceExhausted:
		return e.Details[errdetail.LimitBytes] == "" // an oversized request would fail again
	default:
		return false
	}
}

// errorMapper converts errors to statuses that are safe to send to clients, and logs the details.
type errorMapper struct {
	logger *slog.Logger
	rules  *access.Rules
}

// clientStatus returns the status that a client receives for err. Details that are withheld from the
// client are logged under an error ID, which the status includes.
func (f errorMapper) clientStatus(ctx context.Context, method string, err error) *status.Status {
	st, id := StatusOf(err), ""
	_, ours := errors.AsType[*txn.Error](err)
	if _, other := errors.AsType[grpcStatus](err); ours || !other && st.Code() == codes.Internal {
		var public *txn.Error
		if public, id = txnstate.Redact(err); id != "" {
			st = StatusOf(public)
		}
	}
	// End users get no message with these codes, so the ID is all that leads from their error to the log.
	if id == "" && (st.Code() == codes.Internal || st.Code() == codes.DataLoss) {
		st, id = withErrorID(st)
	}
	if id != "" {
		level := slog.LevelError
		if errors.Is(ctx.Err(), context.Canceled) && errors.Is(err, context.Canceled) {
			level = slog.LevelDebug // the client has disconnected; nothing is wrong with the server
		}
		f.logger.Log(ctx, level, "request failed", "method", method, errdetail.ErrorID, id, "error", err)
	}
	if _, ok := errors.AsType[unfinishedError](err); ok {
		st = unfinished(st)
	}
	if access.CallerFrom(ctx).EndUser {
		return f.endUserStatus(ctx, st)
	}
	return st
}

// withErrorID returns st with an error ID, and that ID. It keeps one under which another process has logged the cause.
func withErrorID(st *status.Status) (_ *status.Status, id string) {
	if id = outcome.Info(st).GetMetadata()[errdetail.ErrorID]; id != "" {
		return st, id
	}
	id = txn.NewID().String()
	p := st.Proto()
	for _, detail := range p.GetDetails() {
		var info errdetails.ErrorInfo
		if detail.UnmarshalTo(&info) != nil {
			continue // it has another type
		}
		details := map[string]string{}
		maps.Copy(details, info.GetMetadata())
		details[errdetail.ErrorID] = id
		info.Metadata = details
		_ = detail.MarshalFrom(&info) // cannot fail: its strings have been decoded, so they are valid
	}
	return status.FromProto(p), id
}

type grpcStatus interface {
	error
	GRPCStatus() *status.Status
}

// newStatus returns a status with an ErrorInfo. An empty reason defaults to the code's
// name.
func newStatus(c codes.Code, reason string, details map[string]string, format string, args ...any) *status.Status {
	if reason == "" {
		reason = errcode.Name(TxnCode(c))
	}
	info := &errdetails.ErrorInfo{Reason: reason, Domain: errreason.Domain, Metadata: validText(details)}
	return withDetail(status.New(c, strings.ToValidUTF8(fmt.Sprintf(format, args...), "\uFFFD")), info)
}

// complete adds an ErrorInfo to an error status that lacks one.
func complete(s *status.Status) *status.Status {
	if s.Code() == codes.OK || reasonOf(s) != "" {
		return s
	}
	p := s.Proto()
	p.Message = strings.ToValidUTF8(tidy(p.GetMessage()), "\uFFFD")
	return withDetail(status.FromProto(p), &errdetails.ErrorInfo{Reason: errcode.Name(TxnCode(s.Code())), Domain: errreason.Domain})
}

func validText(details map[string]string) map[string]string {
	out := maps.Clone(details)
	for k, v := range out {
		out[k] = strings.ToValidUTF8(v, "\uFFFD")
	}
	return out
}

func withDetail(s *status.Status, detail protoadapt.MessageV1) *status.Status {
	if with, err := s.WithDetails(detail); err == nil {
		return with
	}
	return s
}

func retriable(s *status.Status) *status.Status { return retriableIn(retryDelay, s) }

func retriableIn(wait time.Duration, s *status.Status) *status.Status {
	return withDetail(s, &errdetails.RetryInfo{RetryDelay: durationpb.New(wait)})
}

// reasonOf returns the reason in the ErrorInfo of s, or "".
func reasonOf(s *status.Status) string { return outcome.Info(s).GetReason() }

// retryAfter returns the retry delay of s in whole seconds, or 0 if s has none.
func retryAfter(s *status.Status) int {
	wait, requested := outcome.RetryDelay(s)
	if !requested {
		return 0
	}
	return max(1, int(quantity.CeilSeconds(wait)))
}
