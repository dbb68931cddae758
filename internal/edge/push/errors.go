package push

import (
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// reasonError returns a gRPC status error with reason in its ErrorInfo.
func reasonError(code codes.Code, reason, message string) error {
	st, err := status.New(code, message).WithDetails(&errdetails.ErrorInfo{Reason: reason, Domain: errreason.Domain})
	if err != nil {
		return status.Error(code, message)
	}
	return st.Err()
}

func unavailable(err error) error {
	return txn.Errorf(errcode.Unavailable, "cannot read the log: %w", err)
}
