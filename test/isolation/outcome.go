package isolation

import (
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// OutcomeOf tells what the answer to a transaction means, as its client has it
// over gRPC. An error says that such an answer must not come from transactions
// that are well formed.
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
		// Only the platform's own word counts: what gRPC says of a broken
		// connection leaves open what became of the request.
		if info == nil || info.GetMetadata()[errdetail.Outcome] == errdetail.OutcomeUnknown {
			return Unknown, nil
		}
		return Failed, nil
	default:
		return Unknown, err
	}
}
