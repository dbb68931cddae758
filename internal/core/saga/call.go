package saga

import (
	"context"
	"maps"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/datamodel"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Call is a request to call an external service. The worker runs it on any goroutine, and passes the result to the
// engine.
type Call struct {
	*driver.Call
	Command *datamodel.Command
	// Context is the argument for the handler. Run fills in its context.Context.
	Context concern.Call
	// Headers are the transaction's headers.
	Headers map[string]string
	// DeadlineMs is when the call must have ended, in Unix ms. It is math.MaxInt64 for a compensation.
	DeadlineMs int64

	call *datamodel.ExternalCall
}

// CallOf returns the request of a call that Driver has started.
func CallOf(c *driver.Call) *Call {
	return c.Request.(*Call)
}

// rejections maps the gRPC codes of permanent errors to the corresponding errcode values.
var rejections = map[codes.Code]errcode.Code{
	codes.InvalidArgument: errcode.InvalidArgument, codes.NotFound: errcode.NotFound, codes.AlreadyExists: errcode.AlreadyExists,
	codes.FailedPrecondition: errcode.FailedPrecondition, codes.PermissionDenied: errcode.PermissionDenied,
	codes.Unauthenticated: errcode.Unauthenticated, codes.Unimplemented: errcode.Unimplemented,
}

// isRejection reports whether an error is permanent, so that another call would not help.
func isRejection(err error) bool {
	return slices.Contains(slices.Collect(maps.Values(rejections)), txn.CodeOf(err))
}

// Run calls the handler with a timeout. It does not access the engine.
func (c *Call) Run(ctx context.Context, timeout time.Duration) (out *driver.CallResult) {
	out = &driver.CallResult{Call: c.Call}
	if c.Recorded && c.Command.External.BestEffort { // dead destinations would keep all other calls waiting
		timeout = min(timeout, recordedTimeout)
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	defer func() {
		if r := recover(); r != nil {
			out.Stack = string(debug.Stack())
			out.Err = txn.Errorf(errcode.Internal, "the handler of %s panicked: %v", c.Command.Name, r)
		}
	}()
	call := c.Context
	call.Context = ctx
	var err error
	out.Value, err = c.call.Run(call)
	if err == nil {
		return out
	}
	if s, ok := status.FromError(err); ok && rejections[s.Code()] != 0 {
		err = txn.Errorf(rejections[s.Code()], "%w", err)
	}
	out.Err = err
	return out
}
