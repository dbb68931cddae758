package rkcyimpl

import (
	"cmp"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// External configures a command that calls a service outside the platform. Only sagas can call such
// a command, but any function can schedule one that is BestEffort. Fields that are left zero take their
// default values.
type External struct {
	// Within limits the total time for which the step is retried. Default txnlimit.DefaultWithin, or
	// txnlimit.DefaultBestEffortWithin.
	Within time.Duration
	// Timeout limits the duration of one call. Default 10 s.
	Timeout time.Duration
	// Backoff is the pause before the first retry, from which the pauses grow to MaxBackoff. Default 200 ms and 30 s, or
	// 1 s and 1 h if BestEffort is set. A default gives way to the other field if they would be in the wrong order.
	Backoff, MaxBackoff time.Duration
	// RejectedRetryHasNoEffect declares that a rejection with errcode.InvalidArgument or errcode.FailedPrecondition also
	// holds for the earlier attempts of the call. It applies only to a step without a compensation.
	RejectedRetryHasNoEffect bool
	// BestEffort declares that nothing has to be undone, whether or not the call takes effect.
	// After Within, the step fails with errcode.Unavailable. Each instance counts as one destination, whose
	// failures do not delay the others. The command's steps must have the access ACCESS_READ, as generated ones do.
	BestEffort bool
	// Call is the handler; see concern.Call. instance is a copy, and changes to it are discarded.
	Call func(ctx concern.Call, instance, payload proto.Message) (result proto.Message, err error)
}

// WithDefaults returns a copy of o with zero fields set to their defaults.
func (o External) WithDefaults() External {
	backoff, maxBackoff := 200*time.Millisecond, 30*time.Second
	if o.BestEffort {
		o.Within = cmp.Or(o.Within, txnlimit.DefaultBestEffortWithin)
		backoff, maxBackoff = time.Second, time.Hour
	}
	o.MaxBackoff = cmp.Or(o.MaxBackoff, max(maxBackoff, o.Backoff))
	o.Backoff = cmp.Or(o.Backoff, min(backoff, o.MaxBackoff))
	o.Within = cmp.Or(o.Within, txnlimit.DefaultWithin)
	o.Timeout = cmp.Or(o.Timeout, 10*time.Second)
	return o
}

// AsExternal returns a copy of s that is marked as an external call. Only a saga can call it. If its access is
// ACCESS_READ, it needs no compensation, and can be scheduled.
func AsExternal[R proto.Message](s txn.TypedStep[R]) txn.TypedStep[R] {
	s.IsExternal = true
	return s
}
