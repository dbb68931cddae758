package rpcstatus

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"regexp"
	"runtime/debug"
	"strconv"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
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

// RetryDelay is the delay that the server suggests to clients before a retry.
const RetryDelay = admission.RetryDelay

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

// HTTPCode returns the HTTP status code for s, which is never 2xx or 3xx.
func HTTPCode(s *status.Status) int {
	switch ReasonOf(s) {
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

// Of converts an error from a service to a gRPC status. It recognizes a txn.Error, a gRPC
// status or a context error anywhere in the chain. Any other error becomes Internal, and its text
// is omitted because it may be sensitive.
func Of(err error) *status.Status {
	if err == nil {
		return status.New(codes.OK, "")
	}
	if _, ok := errors.AsType[*txn.Error](err); ok {
		e := txn.AsError(err)
		if wait := budget.WaitOf(e); wait > 0 {
			return RetriableIn(wait, New(codes.ResourceExhausted, errreason.CallerLimit, e.Details, "%s", e.Message))
		}
		reason := errcode.Name(e.Code)
		switch {
		case e.Details[errdetail.Plan] != "":
			reason = errreason.Explained
		case e.Details[errdetail.Precondition] != "":
			reason = errreason.Precondition
		}
		s := New(GRPCCode(e.Code), reason, e.Details, "%s", e.Message)
		if canRetry(e) {
			return Retriable(s)
		}
		return s
	}
	if s, ok := errors.AsType[grpcStatus](err); ok && s.GRPCStatus().Code() != codes.OK {
		return Complete(s.GRPCStatus())
	}
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return New(codes.DeadlineExceeded, "", nil, "the deadline passed")
	case errors.Is(err, context.Canceled):
		return New(codes.Canceled, "", nil, "the caller stopped waiting")
	}
	return New(codes.Internal, "", nil, "internal error")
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

// Mapper converts errors to statuses that are safe to send to clients, and logs the details.
type Mapper struct {
	Logger *slog.Logger
	Rules  *access.Rules
	// Notes gets what is removed from the messages for end users. It may be nil.
	Notes *staffnote.Log
}

// ClientStatus returns the status that a client receives for err. Details that are withheld from the
// client are logged under an error ID, which the status includes.
func (f Mapper) ClientStatus(ctx context.Context, method string, err error) *status.Status {
	st, id := Of(err), ""
	_, ours := errors.AsType[*txn.Error](err)
	if _, other := errors.AsType[grpcStatus](err); ours || !other && st.Code() == codes.Internal {
		var public *txn.Error
		if public, id = txnstate.Redact(err); id != "" {
			st = Of(public)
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
		f.Logger.Log(ctx, level, "request failed", "method", method, errdetail.ErrorID, id, "error", err)
	}
	if _, ok := errors.AsType[UnfinishedError](err); ok {
		st = Unfinished(st)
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

// New returns a status with an ErrorInfo. An empty reason defaults to the code's
// name.
func New(c codes.Code, reason string, details map[string]string, format string, args ...any) *status.Status {
	if reason == "" {
		reason = errcode.Name(TxnCode(c))
	}
	info := &errdetails.ErrorInfo{Reason: reason, Domain: errreason.Domain, Metadata: validText(details)}
	return withDetail(status.New(c, strings.ToValidUTF8(fmt.Sprintf(format, args...), "\uFFFD")), info)
}

// Complete adds an ErrorInfo to an error status that lacks one.
func Complete(s *status.Status) *status.Status {
	if s.Code() == codes.OK || ReasonOf(s) != "" {
		return s
	}
	p := s.Proto()
	p.Message = strings.ToValidUTF8(Tidy(p.GetMessage()), "\uFFFD")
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

func Retriable(s *status.Status) *status.Status { return RetriableIn(RetryDelay, s) }

func RetriableIn(wait time.Duration, s *status.Status) *status.Status {
	return withDetail(s, &errdetails.RetryInfo{RetryDelay: durationpb.New(wait)})
}

// ReasonOf returns the reason in the ErrorInfo of s, or "".
func ReasonOf(s *status.Status) string { return outcome.Info(s).GetReason() }

// RetryAfter returns the retry delay of s in whole seconds, or 0 if s has none.
func RetryAfter(s *status.Status) int {
	wait, requested := outcome.RetryDelay(s)
	if !requested {
		return 0
	}
	return max(1, int(quantity.CeilSeconds(wait)))
}

// Repeatable reports whether a failed request may succeed if it is retried with the same
// idempotency key.
func Repeatable(st *status.Status) bool {
	if outcome.IsUnknown(st) {
		return true
	}
	switch st.Code() {
	case codes.Unavailable, codes.Aborted, codes.Canceled, codes.DeadlineExceeded:
		return !outcome.IsFinal(st)
	case codes.ResourceExhausted:
		return RetryAfter(st) > 0 // an oversized request has no retry delay
	default:
		return false
	}
}

func (f Mapper) Panicked(ctx context.Context, what string, p any) *status.Status {
	id := txn.NewID().String()
	f.Logger.ErrorContext(ctx, "panic", "method", what, errdetail.ErrorID, id, "panic", p, "stack", string(debug.Stack()))
	return New(codes.Internal, "", map[string]string{errdetail.ErrorID: id}, "internal error")
}

// UnfinishedError is the error of a request that only a retry with the same idempotency key may complete.
type UnfinishedError struct{ Err error }

func (e UnfinishedError) Error() string { return e.Err.Error() }

func (e UnfinishedError) Unwrap() error { return e.Err }

// Unfinished returns st as the status of an UnfinishedError. If st asks for a retry, it becomes Unavailable, which
// clients retry only with a key.
func Unfinished(st *status.Status) *status.Status {
	if _, requested := outcome.RetryDelay(st); requested {
		st = New(codes.Unavailable, "", outcome.Info(st).GetMetadata(), "%s", st.Message())
	}
	return outcome.Unknown(st)
}

func TooLarge(limit int64) *status.Status {
	return New(codes.ResourceExhausted, errreason.TooLarge, map[string]string{errdetail.LimitBytes: strconv.FormatInt(limit, 10)},
		"the request is larger than %d bytes; send less at once", limit)
}

// protoPrefix matches the "proto:" prefix of protobuf errors. The library sometimes follows it with
// a non-breaking space to discourage callers from depending on the text.
var protoPrefix = regexp.MustCompile(`^proto:[\s\x{a0}]*(syntax error )?`)

func Tidy(message string) string {
	return strings.ReplaceAll(protoPrefix.ReplaceAllString(message, ""), "\u00a0", " ")
}
