package access

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Response is what a method has returned.
type Response struct {
	Message proto.Message
	// Authorized is true if Message is the instance that a built-in command has just returned with the caller's rights.
	// That command has checked the caller's membership, which may have ended since.
	Authorized bool
	// Decisions, if not nil, receives the decisions of the filter, which refer to parts of Message.
	Decisions *Decisions
}

// FilterResponse is like FilterResolving. hidden is true if the message is itself an instance that c does not see, and
// the result is therefore empty.
func (rs *Rules) FilterResponse(c txn.Caller, resolve Resolver, in Response) (_ proto.Message, hidden bool, _ error) {
	if !c.EndUser || in.Message == nil || !in.Message.ProtoReflect().IsValid() {
		return in.Message, false, nil
	}
	if rs == nil {
		rs = &Rules{}
	}
	v := viewer{Caller: c, decisions: in.Decisions}
	if resolve != nil {
		v.resolution = &resolution{resolve: resolve}
	}
	m := txnlimit.WithoutUnknown(in.Message).ProtoReflect()
	if p := rs.planOf(m.Descriptor()); in.Authorized && p.rule != nil {
		// During a release, the processor may still have a rule with fewer private fields.
		if !p.rule.Custom && !p.rule.isOwner(c, m) {
			m = p.rule.Mask(m.Interface()).ProtoReflect()
		}
		m, _ = rs.filterFields(v, m, p, false)
	} else {
		m, _ = rs.filter(v, m)
	}
	if v.resolution != nil && v.err != nil {
		return nil, false, v.err
	}
	if m == nil { // a method that returns an empty message has lost nothing
		return in.Message.ProtoReflect().New().Interface(), proto.Size(in.Message) > 0, nil
	}
	return m.Interface(), false, nil
}
