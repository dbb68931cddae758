package dispatch

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// visibility applies the visibility rules to what methods return.
type visibility struct {
	rules   *access.Rules
	members *memberships.Cache // nil unless the rules follow memberships
	audit   Auditor            // nil unless the edge belongs to a platform
	// warnings is nil except in development.
	warnings *Warnings
}

// mask returns the response of a unary method as the client of r may see it. An ETag is computed from the result.
// It blocks only if resolve does, which may be nil.
func (v *visibility) mask(r *RequestCtx, resolve access.Resolver, response access.Response) (proto.Message, error) {
	if r.masksSensitive() {
		return access.MaskSensitive(response.Message), nil
	}
	if !r.needsRules() {
		return response.Message, nil
	}
	out, hidden, err := v.filter(r.Target.Name, r.Client.Caller, resolve, response)
	// The zeros of an empty instance would pass for data. A single transaction has checked its response itself, and has let
	// only that of a delete pass.
	switch name := r.Target.Output.Descriptor().Name(); {
	case hidden && r.Target.ReadOnly:
		return nil, txn.Errorf(errcode.NotFound, "the %s does not exist", name)
	case hidden && (r.Target.gen == nil || r.Target.saga):
		return nil, txn.Errorf(errcode.FailedPrecondition,
			"the request has succeeded, but the caller may not see the %s that it returns", name).
			With(errdetail.Outcome, errdetail.OutcomeKept)
	}
	return out, err
}

// filter is access.View.Response for a response of the named method. In development, it logs what that has lost.
func (v *visibility) filter(
	method string, c txn.Caller, resolve access.Resolver, response access.Response,
) (_ proto.Message, hidden bool, _ error) {
	if v.warnings != nil && response.Decisions == nil {
		response.Decisions = &access.Decisions{}
	}
	out, hidden, err := access.View{Rules: v.rules, Caller: c, Resolve: resolve}.Response(response)
	if v.warnings != nil && err == nil {
		for _, name := range response.Decisions.Removed() {
			v.warnings.Once("a response has lost a "+string(name)+" that its caller may not see", "method", method[1:],
				"caller", c.Name, "remedy", "if the caller should see it, extend its visibility rule, for example with readers")
		}
	}
	return out, hidden, err
}

// needsRules reports whether the gateway applies the visibility rules to the response of r. A calling edge masks what it passes
// on to its client.
func (r *RequestCtx) needsRules() bool { return !r.Target.appliesRules && !r.Conn.tunneled }

// resolverOf returns the resolver for the response of r, which may be nil. Its transaction has succeeded by then, so the
// response waits for a membership as long as the client does.
func (v *visibility) resolverOf(ctx context.Context, r *RequestCtx) access.Resolver {
	if r.resolve != nil {
		return r.resolve
	}
	return v.members.PatientResolver(ctx)
}

var errNeedsMembership = errors.New("the membership has to be read")

// withoutWaiting returns the resolver for a first attempt at the response of r, which may be nil. Most responses need no
// membership, and thus no goroutine of their own.
func (v *visibility) withoutWaiting(r *RequestCtx) access.Resolver {
	if v.members == nil || !r.Client.Caller.EndUser {
		return nil
	}
	return func(*access.Rule, proto.Message) (txn.Caller, error) { return txn.Caller{}, errNeedsMembership }
}

// checksMembership reports whether the method of r is a crud method that checks the membership of its caller, together with
// the instance. A second check of its response could see a removal that has come in between, and would hide what the caller was
// entitled to. That does not apply to the response to a retry, which may have been stored long ago.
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
