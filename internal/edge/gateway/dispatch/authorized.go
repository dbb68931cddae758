package dispatch

import (
	"context"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A crud method checks its caller's membership together with the instance. A second check of its response could see a
// removal that has come in between, and would hide what the caller was entitled to. That does not apply to the response
// to a retry, which may have been stored long ago.

// checksMembership reports whether the method of r is a crud method that checks the membership of its caller.
func (v *visibility) checksMembership(r *RequestCtx) bool {
	if r.Target.crud == rkcyv1.Crud_CRUD_UNSPECIFIED || !r.Client.Caller.EndUser {
		return false
	}
	_, generated := r.Target.Impl.(rkcyimpl.Service)
	rule := v.rules.Message(r.Target.Output.Descriptor().FullName())
	return generated && rule != nil && rule.Members != nil
}

// watchAuthorized wraps the handler of r. isAuthorized reports whether a response is what that handler has authorized,
// rather than something from an interceptor.
func (v *visibility) watchAuthorized(r *RequestCtx, call grpc.UnaryHandler) (_ grpc.UnaryHandler, isAuthorized func(proto.Message) bool) {
	if !v.checksMembership(r) {
		return call, func(proto.Message) bool { return false }
	}
	var authorized atomic.Pointer[proto.Message] // an interceptor may call the method on another goroutine
	watched := func(ctx context.Context, in any) (any, error) {
		out, err := call(ctx, in)
		response, ok := out.(proto.Message)
		if ok && err == nil && access.CallerFrom(ctx) == r.Client.Caller && !r.isReplayed() {
			authorized.Store(new(proto.Clone(response)))
		}
		return out, err
	}
	return watched, func(response proto.Message) bool {
		known := authorized.Load()
		return known != nil && proto.Equal(*known, response)
	}
}

// isReplayed reports whether a transaction of r has returned the result of an earlier request.
func (r *RequestCtx) isReplayed() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.ContainsFunc(r.ResponseHeader, func(f Field) bool { return f.Name == ReplayedKey })
}
