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

// Nests reports whether an instance can contain other instances. If not, a View has the same value for all callers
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
// rows that the user may not see, so the result has only the code of err. An error about the request itself is
// kept, and withheld is then false.
func ReadError(concern string, err error) (public *txn.Error, withheld bool) {
	e := txn.AsError(err)
	advice := staffnote.New("the edge's log has the cause")
	switch {
	case e.Code == errcode.InvalidArgument, e.Details[errdetail.Field] != "", budget.WaitOf(e) > 0:
		return e, false
	case e.Details["missing_sql_index"] != "":
		advice = "; the list needs an index" + staffnote.New("the edge's log names it")
	case e.Code == errcode.Unavailable, e.Code == errcode.DeadlineExceeded, e.Code == errcode.ResourceExhausted:
		advice = "; try again later"
	}
	return txn.Errorf(e.Code, "%s cannot be read%s", concern, advice), true
}
