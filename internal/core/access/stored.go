package access

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// CheckOpen returns an error if c is an end user and the named Concern has no rule, or if c is an anonymous user and the
// rule admits none. The error does not reveal whether the Concern exists.
func (rs *Rules) CheckOpen(c txn.Caller, concern string) error {
	if IsAnonymous(c) && !rs.Concern(concern).Anonymous {
		return txn.Errorf(errcode.Unauthenticated,
			"credentials are missing, and no Concern named %q is open to anonymous users; sign in%s",
			concern, staffnote.New("to open a Concern, set visibility.anonymous"))
	}
	if !c.EndUser || rs.Concern(concern).Declared() {
		return nil
	}
	return txn.Errorf(errcode.PermissionDenied,
		"no Concern named %q is open to end users; check the name%s",
		concern, staffnote.New("to open a Concern, declare option (rkcy.v1.concern).visibility"))
}

// Decode decodes a stored instance, without its unknown fields. It returns nil, which no end user can see, if the
// value is malformed.
func (r *Rule) Decode(value []byte) proto.Message {
	if r.newInstance == nil {
		return nil
	}
	instance := r.newInstance()
	if (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(value, instance) != nil {
		return nil
	}
	return instance
}

// View returns the level of the end user c for an instance of the named Concern, and the serialized instance as c
// sees it. The instance must be a result of Rule.Decode, and is not modified.
func (rs *Rules) View(c txn.Caller, concern string, instance proto.Message) (value []byte, level Level) {
	rule := rs.Concern(concern)
	if level = rule.Level(c, instance); level == None {
		return nil, None
	}
	if level == Shared {
		instance = rule.Mask(instance)
	}
	return rs.encode(c, instance.ProtoReflect(), level)
}

// ViewStored is like View for a serialized instance. It is faster, because it need not copy the decoded instance.
func (rs *Rules) ViewStored(c txn.Caller, concern string, stored []byte) (value []byte, level Level) {
	rule := rs.Concern(concern)
	return rs.viewOwned(c, rule, rule.Decode(stored))
}

// ViewResolving is like ViewStored for a caller whose membership in the instance's tenant has yet to be resolved.
func (rs *Rules) ViewResolving(c txn.Caller, resolve Resolver, concern string, stored []byte) (value []byte, level Level, err error) {
	rule := rs.Concern(concern)
	instance := rule.Decode(stored)
	if c, err = resolve.Caller(c, rule, instance); err != nil {
		return nil, None, err
	}
	value, level = rs.viewOwned(c, rule, instance)
	return value, level, nil
}

// viewOwned is like View for an instance that it may modify.
func (rs *Rules) viewOwned(c txn.Caller, rule *Rule, instance proto.Message) (value []byte, level Level) {
	if level = rule.Level(c, instance); level == None {
		return nil, None
	}
	m := instance.ProtoReflect()
	if level == Shared {
		rule.clearPrivate(m)
	}
	return rs.encode(c, m, level)
}

// encode serializes a masked instance, after applying the rules to the instances within it. It returns the given
// level, or None if it fails.
func (rs *Rules) encode(c txn.Caller, m protoreflect.Message, level Level) ([]byte, Level) {
	m, _ = rs.filterFields(viewer{Caller: c}, m, rs.planOf(m.Descriptor()), false)
	value, err := proto.MarshalOptions{Deterministic: true}.Marshal(m.Interface())
	if err != nil {
		return nil, None
	}
	return value, level
}

// Nests reports whether an instance can contain other instances. If not, View returns the same value for all callers
// of the same level.
func (rs *Rules) Nests(instance proto.Message) bool {
	p := rs.planOf(instance.ProtoReflect().Descriptor())
	return len(p.fields) > 0 || p.extendable
}

// NestingFields returns the fields of the named Concern that can contain other instances. The result must not be
// modified.
func (rs *Rules) NestingFields(concern string) []protoreflect.FieldDescriptor {
	rule := rs.Concern(concern)
	if rule.newInstance == nil {
		return nil
	}
	return rs.planOf(rule.newInstance().ProtoReflect().Descriptor()).fields
}

// ReadError returns the error that an end user gets if a read or a list fails with err. The platform's errors can name
// rows that the user may not see, so the result has only the code of err. An error about the request itself, or one
// that redirects it, is kept, and withheld is then false.
func ReadError(concern string, err error) (public *txn.Error, withheld bool) {
	e := txn.AsError(err)
	advice := staffnote.New("the edge's log has the cause")
	switch {
	case e.Code == errcode.InvalidArgument, e.Details[errdetail.Field] != "", e.Details[errdetail.NotOwner] != "", budget.WaitOf(e) > 0:
		return e, false
	case e.Details["missing_sql_index"] != "":
		advice = "; the list needs an index" + staffnote.New("the edge's log names it")
	case e.Code == errcode.Unavailable, e.Code == errcode.DeadlineExceeded, e.Code == errcode.ResourceExhausted:
		advice = "; try again later"
	}
	return txn.Errorf(e.Code, "%s cannot be read%s", concern, advice), true
}
