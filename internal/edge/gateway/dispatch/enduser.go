package dispatch

import (
	"context"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
)

// AllowedTimeout returns the timeout that applies to a request that asks for the given one. An end user gets at
// most the default timeout, because a request keeps its reservation, and its transaction may hold locks, for that long.
func (c *Calls) AllowedTimeout(ctx context.Context, timeout time.Duration) time.Duration {
	if access.CallerFrom(ctx).EndUser {
		return min(timeout, c.Config.DefaultTimeout)
	}
	return timeout
}

// mask returns the response of a unary method as the client of r may see it. An ETag is computed from the result.
// It blocks only if resolve does, which may be nil.
func (c *Calls) mask(r *RequestCtx, resolve access.Resolver, response proto.Message) (proto.Message, error) {
	if r.Target.appliesRules || r.Conn.tunneled { // the calling edge masks what it passes on to its client
		return response, nil
	}
	return c.Config.Rules.FilterResolving(r.Client.Caller, resolve, response)
}

// resolverOf returns the resolver for the response of r, which may be nil. A write has committed by then, so its response
// waits for a membership as long as the client does.
func (c *Calls) resolverOf(ctx context.Context, r *RequestCtx) access.Resolver {
	if r.resolve != nil {
		return r.resolve
	}
	if r.Target.ReadOnly {
		return c.Members.Resolver(ctx)
	}
	return c.Members.PatientResolver(ctx)
}

// filterStream is like mask for the messages of a stream.
func (c *Calls) filterStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if access.CallerFrom(stream.Context()).EndUser {
		stream = &filteredStream{stream, c.Config.Rules, c.Members}
	}
	return next(srv, stream)
}

// filteredStream applies the visibility rules to the messages that it sends.
type filteredStream struct {
	grpc.ServerStream
	rules   *access.Rules
	members *memberships.Cache
}

// SendMsg implements grpc.ServerStream. It skips a message that is itself an invisible instance.
func (s *filteredStream) SendMsg(v any) error {
	m, ok := v.(proto.Message)
	if !ok {
		return ErrNoMessage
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
