package errreason_test

import (
	"fmt"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// Several errors have the code RESOURCE_EXHAUSTED. Use the reason to decide whether to retry.
func Example() {
	received, _ := status.New(codes.ResourceExhausted, "too many requests").
		WithDetails(&errdetails.ErrorInfo{Domain: errreason.Domain, Reason: errreason.Overloaded})
	for _, d := range received.Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok && info.GetReason() == errreason.Overloaded {
			fmt.Println("nothing was done; try again later")
		}
	}
	// Output: nothing was done; try again later
}
