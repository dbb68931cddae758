package gateway

import (
	"context"
	"maps"
	"slices"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/members"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// allowedTimeout returns the timeout that applies to a request that asks for the given one. An end user gets at
// most the default timeout, because a request keeps its reservation, and its transaction may hold locks, for that long.
func (c *calls) allowedTimeout(ctx context.Context, timeout time.Duration) time.Duration {
	if access.CallerFrom(ctx).EndUser {
		return min(timeout, c.cfg.DefaultTimeout)
	}
	return timeout
}

// mask returns the response of a unary method as the client of r may see it. An ETag is computed from the result.
// It blocks only if resolve does, which may be nil.
func (c *calls) mask(r *RequestCtx, resolve access.Resolver, response proto.Message) (proto.Message, error) {
	if r.method.appliesRules || r.conn.tunneled { // the calling edge masks what it passes on to its client
		return response, nil
	}
	return c.cfg.Rules.FilterResolving(r.client.caller, resolve, response)
}

// resolverOf returns the resolver for the response of r, which may be nil. A write has committed by then, so its response
// waits for a membership as long as the client does.
func (c *calls) resolverOf(ctx context.Context, r *RequestCtx) access.Resolver {
	if r.resolve != nil {
		return r.resolve
	}
	if r.method.readOnly {
		return c.members.Resolver(ctx)
	}
	return c.members.PatientResolver(ctx)
}

// SetMembers sets the source of end users' roles, without which a rule that follows memberships hides every instance.
// It must be called before Serve.
func (s *Gateway) SetMembers(cache *members.Cache) { s.calls.members = cache }

// filterStream is like mask for the messages of a stream.
func (c *calls) filterStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if access.CallerFrom(stream.Context()).EndUser {
		stream = &filteredStream{stream, c.cfg.Rules, c.members}
	}
	return next(srv, stream)
}

// filteredStream applies the visibility rules to the messages that it sends.
type filteredStream struct {
	grpc.ServerStream
	rules   *access.Rules
	members *members.Cache
}

// SendMsg implements grpc.ServerStream. It skips a message that is itself an invisible instance.
func (s *filteredStream) SendMsg(v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return errNoMessage
	}
	caller, m := access.CallerFrom(s.Context()), m.ProtoReflect().Interface() // unwraps a Prepared
	resolve := s.members.Resolver(s.Context())
	if rule := s.rules.Message(m.ProtoReflect().Descriptor().FullName()); rule != nil {
		member, err := resolve.Caller(caller, rule, m)
		if err != nil || rule.Level(member, m) == access.None {
			return err
		}
	}
	m, err := s.rules.FilterResolving(caller, resolve, m)
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(m)
}

// retryDetails lists the details of an error, other than its outcome, that a client needs to retry the request or to
// report the error.
var retryDetails = []string{errdetail.TxnID, errdetail.ErrorID, errdetail.RetryAfter}

// endUserStatus returns an error status as an end user may see it. The visibility rules apply to its details. If
// the server is at fault, the message is replaced.
func (f errorMapper) endUserStatus(ctx context.Context, st *status.Status) *status.Status {
	if !access.WithholdsMessage(TxnCode(st.Code()), outcome.Info(st).GetMetadata()) {
		//nolint:forcetypeassert // Filter keeps the type
		visible := f.rules.Filter(access.CallerFrom(ctx), st.Proto()).(*spb.Status)
		visible.Message = elide(visible.GetMessage(), smallBytes) // it may quote the request, and errors are sent regardless of memory
		return status.FromProto(visible)
	}
	message := "internal error"
	if st.Code() == codes.Unavailable {
		message = "the service is unavailable"
	}
	var kept map[string]string
	var retry *errdetails.RetryInfo
	for _, detail := range st.Details() {
		switch d := detail.(type) {
		case *errdetails.ErrorInfo:
			kept = d.GetMetadata()
			maps.DeleteFunc(kept, func(key, _ string) bool { return !access.IsOutcomeDetail(key) && !slices.Contains(retryDetails, key) })
		case *errdetails.RetryInfo:
			retry = d
		}
	}
	if kept[errdetail.Outcome] == errdetail.OutcomeUnknown {
		message += "; the request may have taken effect"
	}
	out := newStatus(st.Code(), reasonOf(st), kept, "%s", message)
	if retry != nil {
		out = withDetail(out, retry)
	}
	return out
}
