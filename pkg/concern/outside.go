package concern

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Outside is how a command calls other services, which only a saga does. Zero values have defaults.
type Outside struct {
	// Within is how long the step is tried. Default txn.DefaultWithin.
	Within time.Duration
	// Timeout bounds one call. Default 10 s.
	Timeout time.Duration
	// Parallel bounds the calls that a process makes at a time. Default 20.
	Parallel int
	// Call is the handler. It may block and is called again, also by another process, until it returns
	// a result or an error that says no for good: errcode.InvalidArgument, NotFound, AlreadyExists, FailedPrecondition,
	// PermissionDenied, Unauthenticated or Unimplemented, also those of gRPC. instance is a copy, whose changes are dropped.
	Call func(ctx Call, instance, payload proto.Message) (result proto.Message, err error)
}

// WithDefaults returns o with zero values replaced.
func (o Outside) WithDefaults() Outside {
	o.Within = cmp.Or(o.Within, txn.DefaultWithin)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	o.Parallel = cmp.Or(o.Parallel, 20)
	return o
}

// Call is the context of a handler that calls other services. It ends when the time for the call is
// over, or the processor gives the instance up; then another one calls.
type Call struct {
	context.Context //nolint:containedctx // it is one
	stepContext
	key, undoes string
	attempt     int
}

// NewCall makes a Call that does not end, unless its field Context is replaced. The arguments are what its
// methods return.
func NewCall(step Context, idempotencyKey, undoes string, attempt int) Call {
	return Call{context.Background(), step, idempotencyKey, undoes, attempt}
}

// stepContext lets Call have the methods of Context.
type stepContext = Context

// Step returns what other handlers get, for functions that want it: children, config Concerns.
func (c Call) Step() Context { return c.stepContext }

// IdempotencyKey returns what tells the other service that it is the same call again. It stays the same
// after errors, crashes, and moves to another process, and no other step has it.
func (c Call) IdempotencyKey() string { return c.key }

// Undoes returns the idempotency key of the step that this one is the compensation of; else "". Nobody
// may know whether that call has had an effect, or will have one yet.
func (c Call) Undoes() string { return c.undoes }

// Attempt returns 1 for the first call, and one more after each that has failed. A process that has
// taken over from another does not know of the call that was under way.
func (c Call) Attempt() int { return c.attempt }
