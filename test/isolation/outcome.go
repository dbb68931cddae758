package isolation

import (
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// OutcomeOf converts the error that a gRPC client received for a transaction to an Outcome. If a
// well-formed transaction should never fail with that error, OutcomeOf also returns the error.
func OutcomeOf(err error) (Outcome, error) {
	if err == nil {
		return OK, nil
	}
	s := status.Convert(err)
	var info *errdetails.ErrorInfo
	for _, d := range s.Details() {
		if i, is := d.(*errdetails.ErrorInfo); is && i.GetDomain() == errreason.Domain {
			info = i
		}
	}
	switch s.Code() {
	case codes.FailedPrecondition, codes.ResourceExhausted:
		return Failed, nil
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Aborted:
		// Only an error from the platform proves that the request had no effect. A transport error
		// leaves the outcome unknown.
		if info == nil || info.GetMetadata()[errdetail.Outcome] == errdetail.OutcomeUnknown {
			return Unknown, nil
		}
		return Failed, nil
	default:
		return Unknown, err
	}
}
