package dispatch

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// This file has the stages that come before a request is decoded.

// resolve finds the method of a call that has only its name, validates the envelope, and sets the deadline.
func (c *Calls) resolve(r *RequestCtx) (st *status.Status) {
	if r.Target != nil {
		return nil
	}
	r.Target = c.Methods[r.Method]
	if r.Target == nil || r.Target.Unary == nil {
		r.Target, st = c.Methods.find(r.Method, false)
		if st != nil {
			return st
		}
	}
	timeout := r.Timeout
	switch {
	case len(r.Body) > c.Config.MaxRequestBytes:
		return rpcstatus.TooLarge(int64(c.Config.MaxRequestBytes))
	case timeout < 0:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "timeout is not valid; it must be greater than 0")
	case timeout > MaxTimeout:
		return rpcstatus.New(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", timeout, MaxTimeout)
	case timeout == 0:
		timeout = c.Config.DefaultTimeout
	case !r.Conn.Web:
		timeout = BeforeClient(timeout)
	}
	r.Deadline = r.Start.Add(timeout)
	st = CheckHeader(r)
	if st == nil && r.Conn.Discards && slices.ContainsFunc(r.Header, func(f Field) bool { return frame.IsCredential(f.Name) }) {
		return rpcstatus.New(codes.InvalidArgument, "", nil,
			"the request of a schedule or source cannot have credentials; remove the header")
	}
	return st
}

// CheckHeader validates r.Header, and converts its names to lower case.
func CheckHeader(r *RequestCtx) *status.Status {
	if slices.ContainsFunc(r.Header, func(f Field) bool { return f.Name != strings.ToLower(f.Name) }) {
		r.Header = slices.Clone(r.Header)
		for i := range r.Header {
			r.Header[i].Name = strings.ToLower(r.Header[i].Name)
		}
	}
	size := 0
	for _, f := range r.Header {
		size += len(f.Name) + len(f.Value)
		switch {
		case size > MaxHeaderBytes:
			return rpcstatus.New(codes.InvalidArgument, "", nil, "the headers have more than %d bytes, the limit of a request",
				MaxHeaderBytes)
		case f.Name == IdempotencyKey:
			return rpcstatus.New(codes.InvalidArgument, "", nil,
				"the header %q is not allowed in an envelope; use the field idempotency_key", f.Name)
		case !frame.IsCredential(f.Name) && !frame.IsRequestHeader(f.Name): // a proxy cannot remove it from a frame
			return rpcstatus.New(codes.InvalidArgument, "", nil, "the header %q cannot be set by an envelope", f.Name)
		case !frame.Printable(f.Value):
			return NotPrintable(f.Name)
		}
	}
	return nil
}

// BeforeClient shortens a client's timeout slightly, so that the method times out first and the client still
// receives the error with the transaction ID.
func BeforeClient(timeout time.Duration) time.Duration {
	return timeout - min(timeout/20, 50*time.Millisecond)
}

// chargeInvalid counts a call that has failed with st in resolve against the rate of its client, or else of its
// connection's client, and returns its final status. Only a call that was counted can get a spelling hint.
func (c *Calls) chargeInvalid(r *RequestCtx, previous *Client, st *status.Status, hint bool) *status.Status {
	r.Client = c.Identity.recognize(r, previous)
	who := cmp.Or(r.Client, r.Conn.Client)
	if who == nil || r.Conn.Enclosed { // an enclosing request has been counted
		return st
	}
	var refused *status.Status
	r.reservation, refused = c.Admission.Reserve(who.Account, admission.Cost{admission.Requests: 1})
	if refused != nil {
		return refused
	}
	if hint && r.Target == nil {
		_, st = c.Methods.find(r.Method, true)
	}
	return st
}

// authenticate sets r.Client, unless the call has been recognized at once.
func (c *Calls) authenticate(r *RequestCtx, on goroutine) (st *status.Status) {
	if r.Client != nil {
		return nil
	}
	if on == shared {
		return mustWait
	}
	defer c.failures.guard(r, &st)
	var err error
	r.Client, err = c.Identity.IdentifyCall(r.Conn.Ctx, r)
	if err != nil {
		return c.ErrorMapper.ClientStatus(r.Conn.Ctx, r.Target.Name, err)
	}
	return nil
}

// permit checks that the client of an authenticated call may call its method.
func (c *Calls) permit(r *RequestCtx) *status.Status {
	if !r.Conn.tunneled { // otherwise the application has chosen the method, after the other edge authorized its client
		if st := c.Identity.authorize(r.Target, r.Client); st != nil {
			return st
		}
		isScheduled := r.Target.System && r.Client.principal.Kind == auth.KindSchedule
		if r.Target.Internal && !isScheduled {
			return r.Target.InternalError()
		}
		c.development.apply(r)
	}
	return c.hooks.before(r)
}

// admit checks the role and the limits of an authenticated call, and makes its reservation. A subscription makes its own.
func (c *Calls) admit(r *RequestCtx, in *round) (st *status.Status) {
	if st := c.permit(r); st != nil {
		return st
	}
	if st := c.Admission.chargePassword(r); st != nil || r.Target.Subscription {
		return st
	}
	cost := admission.Cost{admission.Methods: 1}
	if !r.Conn.Enclosed {
		cost[admission.Requests] = 1
	}
	var tooLarge *status.Status
	if !r.Conn.tunneled { // otherwise the application has made the request
		tooLarge = r.Target.CheckSize(r.Client, len(r.Body))
	}
	if r.Client.untrusted && tooLarge == nil {
		cost[admission.Bytes] = requestBytes(r.Target, r.Conn.Codec, r.Body)
	}
	if in.admitted.IsZero() {
		in.admitted = c.Admission.Now()
	}
	// A request that is too large still counts toward the rate.
	r.reservation, st = c.Admission.ReserveAt(r.Client.Account, cost, in.admitted)
	if st := cmp.Or(tooLarge, st); st != nil {
		return st
	}
	// An end user gets at most the default timeout, because a request keeps its reservation, and its transaction may hold locks.
	// A route that streams is limited by its Transfer instead, and each of its transactions gets the default timeout.
	if !r.Client.Caller.EndUser || r.Target.Transfers {
		return nil
	}
	if latest := r.Start.Add(c.Config.DefaultTimeout); r.Deadline.IsZero() || r.Deadline.After(latest) {
		r.Deadline = latest
	}
	return nil
}
