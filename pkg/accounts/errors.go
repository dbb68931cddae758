package accounts

import (
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/protoadapt"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// errorOf returns the error for the refusal in an outcome, or nil. Its reason is the name of the refusal.
func errorOf(out *pb.Outcome) error {
	reason := out.GetRefusal().String()
	switch out.GetRefusal() {
	case pb.Outcome_NONE:
		return nil
	case pb.Outcome_WRONG_CREDENTIALS:
		return newError(codes.PermissionDenied, reason, "there is no such account, or the password is wrong", 0)
	case pb.Outcome_PASSWORD_REQUIRED:
		return newError(codes.PermissionDenied, reason, "enter your password", 0)
	case pb.Outcome_REAUTHENTICATE:
		return newError(codes.PermissionDenied, reason, "log in again, and then repeat this", 0)
	case pb.Outcome_STALE_GUESS:
		return newError(codes.ResourceExhausted, errreason.Overloaded, "the account has just changed; try again", time.Second)
	case pb.Outcome_TOO_MANY_ATTEMPTS:
		return errTooMany(time.Duration(out.GetWaitMs()) * time.Millisecond)
	case pb.Outcome_ACCOUNT_DISABLED:
		return newError(codes.PermissionDenied, reason, "the account is disabled", 0)
	case pb.Outcome_NOT_LOGGED_IN:
		return newError(codes.Unauthenticated, reason, "you are not logged in", 0)
	case pb.Outcome_INVALID_LINK:
		return newError(codes.PermissionDenied, reason, "the link has expired or has been used; ask for a new one", 0)
	default:
		return txn.Errorf(errcode.Internal, "a newer processor has refused the request with %s", reason)
	}
}

func errRefused(refusal pb.Outcome_Refusal) error { return errorOf(&pb.Outcome{Refusal: refusal}) }

func errTooMany(wait time.Duration) error {
	wait = wait.Truncate(time.Second) + time.Second //nolint:forbidigo // this rounds up
	return newError(codes.ResourceExhausted, pb.Outcome_TOO_MANY_ATTEMPTS.String(), "too many attempts; try again in "+wait.String(), wait)
}

func errBusy() error {
	return newError(codes.ResourceExhausted, errreason.Overloaded, "too many requests are waiting; try again", 2*time.Second)
}

func errInvalid(field, format string, args ...any) error {
	return txn.Errorf(errcode.InvalidArgument, format, args...).With(errdetail.Field, field)
}

func errTaken(field, message string) error {
	return txn.Errorf(errcode.AlreadyExists, "%s", message).With(errdetail.Field, field)
}

// errOldEdge answers a request that only an edge of version 0.1.0 makes.
func errOldEdge() error {
	return txn.Errorf(errcode.Unimplemented, "the application is being upgraded; try again in a few minutes").With(errdetail.Public, "true")
}

// newError returns an error with a reason of its own and, unless wait is 0, with the header Retry-After.
func newError(code codes.Code, reason, message string, wait time.Duration) error {
	details := []protoadapt.MessageV1{&errdetails.ErrorInfo{Domain: errreason.Domain, Reason: reason}}
	if wait > 0 {
		details = append(details, &errdetails.RetryInfo{RetryDelay: durationpb.New(wait)})
	}
	st, err := status.New(code, message).WithDetails(details...)
	if err != nil {
		return err
	}
	return st.Err()
}

func isTooMany(err error) bool {
	for _, detail := range status.Convert(err).Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetReason() == pb.Outcome_TOO_MANY_ATTEMPTS.String() {
			return true
		}
	}
	return false
}
