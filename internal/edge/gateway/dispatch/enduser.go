package dispatch

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
)

// visibility applies the visibility rules to what methods return.
type visibility struct {
	rules   *access.Rules
	members *memberships.Cache // nil unless the rules follow memberships
	audit   Auditor            // nil unless the edge belongs to a platform
}

// mask returns the response of a unary method as the client of r may see it. An ETag is computed from the result.
// It blocks only if resolve does, which may be nil.
func (v *visibility) mask(r *RequestCtx, resolve access.Resolver, response proto.Message) (proto.Message, error) {
	if !r.needsRules() {
		return response, nil
	}
	return v.rules.FilterResolving(r.Client.Caller, resolve, response)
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

// filterStream is like mask for the messages of a stream.
func (v *visibility) filterStream(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
	if access.CallerFrom(stream.Context()).EndUser {
		stream = &filteredStream{stream, v.rules, v.members}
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
