package access

import (
	"context"
	"log/slog"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// View is what one caller sees of instances: an end user what the rules allow, and staff all but the sensitive fields. Methods,
// reads, lists and streams all show their instances through it.
type View struct {
	Rules  *Rules
	Caller txn.Caller
	// Resolve finds the caller's role for an instance. If it is nil, Caller is the same for all.
	Resolve Resolver
	// Reveals is true if staff see the sensitive fields of the Concerns that have no secret.
	Reveals bool
}

// ViewOf returns the view of the client of a request. resolve may be nil.
func (rs *Rules) ViewOf(ctx context.Context, resolve Resolver) View {
	return View{Rules: rs, Caller: CallerFrom(ctx), Resolve: resolve, Reveals: Reveals(ctx)}
}

// Stored returns the caller's level for a serialized instance of the named Concern, and what it sees of that. Only Resolve
// can fail.
func (v View) Stored(concern string, stored []byte) (value []byte, _ Level, _ error) {
	rule := v.Rules.Concern(concern)
	switch {
	case v.Caller.EndUser:
		return v.show(rule, rule.Decode(stored), true)
	case v.Reveals && !rule.secret:
		return stored, Full, nil
	}
	return rule.MaskStored(stored), Full, nil
}

// Decoded is like Stored for a result of Rule.Decode, which it does not modify.
func (v View) Decoded(concern string, instance proto.Message) (value []byte, _ Level, _ error) {
	if v.Caller.EndUser {
		return v.show(v.Rules.Concern(concern), instance, false)
	}
	stored, err := proto.MarshalOptions{Deterministic: true}.Marshal(instance)
	if err != nil {
		return nil, None, err
	}
	return v.Stored(concern, stored)
}

// show serializes an instance for an end user. Unless mayModify is true, it masks a copy.
func (v View) show(rule *Rule, instance proto.Message, mayModify bool) (value []byte, _ Level, _ error) {
	c, err := v.Resolve.Caller(v.Caller, rule, instance)
	if err != nil {
		return nil, None, err
	}
	level := rule.Level(c, instance)
	switch {
	case level == None:
		return nil, None, nil
	case level == Shared && mayModify:
		rule.clearPrivate(instance.ProtoReflect())
	case level == Shared:
		instance = rule.Mask(instance)
	}
	m := instance.ProtoReflect()
	m, _ = v.Rules.filterFields(viewer{Caller: c}, m, v.Rules.planOf(m.Descriptor()), false)
	value, err = proto.MarshalOptions{Deterministic: true}.Marshal(m.Interface())
	if err != nil {
		return nil, None, nil //nolint:nilerr // an error would reveal more of the instance than its absence does
	}
	return value, level, nil
}

// Error returns the error of a read, which may be nil, as the caller may see it. It logs one that it replaces, unless the
// caller has left.
func (v View) Error(ctx context.Context, logger *slog.Logger, concern string, err error) error {
	if err == nil || !v.Caller.EndUser {
		return err
	}
	public, withheld := ReadError(concern, err)
	if withheld && ctx.Err() == nil {
		logger.WarnContext(ctx, "an end user's read has failed", "concern", concern, "error", err)
	}
	return public
}
