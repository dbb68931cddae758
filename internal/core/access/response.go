package access

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
)

// Response is what a method has returned.
type Response struct {
	Message proto.Message
	// Authorized is true if Message is the instance that a built-in command has just returned with the caller's rights.
	// That command has checked the caller's membership, which may have ended since.
	Authorized bool
	// Owned is true if Message has no unknown fields, and may be modified. That spares a copy of each masked instance.
	Owned bool
	// Decisions, if not nil, receives the decisions of the filter, which refer to parts of Message.
	Decisions *Decisions
}

// Response is like Rules.Filter, but resolves the caller for each instance. hidden is true if the message is itself an instance
// that the caller does not see, and the result is therefore empty.
func (v View) Response(in Response) (_ proto.Message, hidden bool, _ error) {
	rs, c, resolve := v.Rules, v.Caller, v.Resolve
	if !c.EndUser || in.Message == nil || !in.Message.ProtoReflect().IsValid() {
		return in.Message, false, nil
	}
	if rs == nil {
		rs = &Rules{}
	}
	w := viewer{Caller: c, decisions: in.Decisions, inPlace: in.Owned}
	if resolve != nil {
		w.resolution = &resolution{resolve: resolve}
	}
	m := in.Message.ProtoReflect()
	if !in.Owned {
		m = txnlimit.WithoutUnknown(in.Message).ProtoReflect()
	}
	if p := rs.planOf(m.Descriptor()); in.Authorized && p.rule != nil {
		// During a release, the processor may still have a rule with fewer private fields.
		if !p.rule.Custom && !p.rule.isOwner(c.Name, in.Message) {
			m = p.rule.Mask(m.Interface()).ProtoReflect()
		}
		m, _ = rs.filterFields(w, m, p, false)
	} else {
		m, _ = rs.filter(w, m)
	}
	if w.resolution != nil && w.err != nil {
		return nil, false, w.err
	}
	if m == nil { // a method that returns an empty message has lost nothing
		return in.Message.ProtoReflect().New().Interface(), proto.Size(in.Message) > 0, nil
	}
	return m.Interface(), false, nil
}
