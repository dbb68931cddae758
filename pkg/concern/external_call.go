package concern

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// External configures a command that calls a service outside the platform. Only sagas can call such
// a command, but any function can schedule one that is BestEffort. Fields that are left zero take their
// default values.
type External struct {
	// Within limits the total time for which the step is retried. Default txn.DefaultWithin, or
	// txn.DefaultBestEffortWithin.
	Within time.Duration
	// Timeout limits the duration of one call. Default 10 s.
	Timeout time.Duration
	// BestEffort declares that nothing has to be undone, whether or not the call takes effect. Its retries back off to
	// an hour, and after Within the step fails with errcode.Unavailable. Each instance counts as one destination, whose
	// failures do not delay the others. The command's steps must have the access ACCESS_READ, as generated ones do.
	BestEffort bool
	// Call is the handler, and may block. It is retried, possibly by another process, until it
	// returns a result or a permanent error. The permanent errors are errcode.InvalidArgument,
	// NotFound, AlreadyExists, FailedPrecondition, PermissionDenied, Unauthenticated and
	// Unimplemented, and their gRPC equivalents. instance is a copy; changes to it are discarded.
	// A permanent error says nothing about earlier attempts, unless it has errdetail.StoredResponse.
	Call func(ctx Call, instance, payload proto.Message) (result proto.Message, err error)
}

// WithDefaults returns a copy of o with zero fields set to their defaults.
func (o External) WithDefaults() External {
	if o.BestEffort {
		o.Within = cmp.Or(o.Within, txn.DefaultBestEffortWithin)
	}
	o.Within = cmp.Or(o.Within, txn.DefaultWithin)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	return o
}

// Call is the context of a handler that makes an external call. It is canceled when the call times
// out, or when the processor loses the instance's partition, in which case the new owner retries
// the call.
type Call struct {
	context.Context //nolint:containedctx // Call is itself a context
	stepContext
	key, undoes string
	attempt     int
}

// NewCall returns a Call whose methods return the given values. Its Context field is
// context.Background, and may be replaced.
func NewCall(step Context, idempotencyKey, undoes string, attempt int) Call {
	return Call{context.Background(), step, idempotencyKey, undoes, attempt}
}

// stepContext lets Call embed this package's Context as well as context.Context.
type stepContext = Context

// Step returns the step's Context, for functions such as ConfigOf.
func (c Call) Step() Context { return c.stepContext }

// IdempotencyKey returns a key with which the external service can recognize a repeated call. The
// key is unique to the step, and stays the same across retries, crashes and takeovers.
//
// It derives from txn.Saga.RequestKey, so it is also the same if the whole request runs again. The service
// then replays its response to a call that may have had other arguments, or may have been compensated
// since. Check a replayed response before you rely on it.
func (c Call) IdempotencyKey() string { return c.key }

// Undoes returns the idempotency key of the step that this call compensates, or "" if it is not a
// compensation. The original call may have taken effect, may have failed, or may still be in
// flight.
func (c Call) Undoes() string { return c.undoes }

// Attempt returns 1 plus the number of failed calls so far. After a takeover, the count does not
// include the call that was in flight.
func (c Call) Attempt() int { return c.attempt }
