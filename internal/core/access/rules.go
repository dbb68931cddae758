package access

import (
	"errors"
	"fmt"
	"sync"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// anyName is the name of the message that can hold any other, and anyURL and anyValue are its fields.
const (
	anyName  protoreflect.FullName    = "google.protobuf.Any"
	anyURL   protoreflect.FieldNumber = 1
	anyValue protoreflect.FieldNumber = 2
)

// Rules holds the rules of an application's Concerns. It is safe for concurrent use. A nil Rules has no Concerns.
type Rules struct {
	byConcern map[string]*Rule
	byMessage map[protoreflect.FullName]*Rule
	anonymous bool
	members   *Memberships
	// plans caches the *plan of each protoreflect.MessageDescriptor.
	plans sync.Map
}

// NewRules returns the rules of the given Concerns. The error lists every invalid rule.
func NewRules(defs ...rkcyimpl.Concern) (*Rules, error) {
	members, err := NewMemberships(FindMemberships(defs))
	if err != nil {
		return nil, err
	}
	rs := &Rules{byConcern: map[string]*Rule{}, byMessage: map[protoreflect.FullName]*Rule{}, members: members}
	var errs []error
	for _, def := range defs {
		if def.New == nil {
			return nil, def.Validate()
		}
		r, err := newRule(def, members)
		switch {
		case err != nil:
		case holdsMemberships(def) && def.Name != members.Concern:
			err = fmt.Errorf("the Concerns %q and %q both have the option membership; keep one", members.Concern, def.Name)
		case members == nil && len(r.namedRoles()) > 0:
			err = fmt.Errorf("concern %q: visibility names roles, but no Concern has the option membership", def.Name)
		}
		errs = append(errs, err)
		name := def.New().ProtoReflect().Descriptor().FullName()
		rs.byConcern[def.Name] = r
		if err == nil && r.Anonymous {
			rs.anonymous = true
		}
		if rs.byMessage[name] != nil { // such a message does not identify its Concern
			r = &Rule{}
		}
		rs.byMessage[name] = r
	}
	if err := errors.Join(errs...); err != nil {
		return nil, err
	}
	return rs, nil
}

// Concern returns the rule of the named Concern. If there is no such Concern, the rule hides every instance.
func (rs *Rules) Concern(name string) *Rule {
	if !rs.Has(name) {
		return &Rule{}
	}
	return rs.byConcern[name]
}

// Has reports whether the application has the named Concern.
func (rs *Rules) Has(name string) bool { return rs != nil && rs.byConcern[name] != nil }

// Memberships returns nil if the application has none.
func (rs *Rules) Memberships() *Memberships {
	if rs == nil {
		return nil
	}
	return rs.members
}

// AdmitAnonymous reports whether any Concern is open to anonymous users.
func (rs *Rules) AdmitAnonymous() bool { return rs != nil && rs.anonymous }

// Message returns the rule of the Concern whose instances have the named type, or nil if there is no such Concern.
func (rs *Rules) Message(name protoreflect.FullName) *Rule {
	if rs == nil {
		return nil
	}
	return rs.byMessage[name]
}

// Filter returns m as the caller may see it. It finds instances at any depth, also within an Any, masks those of
// level Shared, and removes those of level None. If m itself is such an instance, the result is an empty message of
// its type. Data that cannot be inspected is removed too: unknown fields, and an Any of an unknown type.
//
// Filter never modifies m. The result shares memory with m, and is m itself if the caller is not an end user.
//
// Instances whose rule follows memberships are removed, unless c has been resolved for their tenant.
func (rs *Rules) Filter(c txn.Caller, m proto.Message) proto.Message {
	m, _, _ = View{Rules: rs, Caller: c}.Response(Response{Message: m}) // only a Resolver can fail
	return m
}

// viewer is the caller for whom a message is filtered.
type viewer struct {
	txn.Caller
	// resolution is nil if the caller is the same for all instances.
	*resolution
	// decisions, if not nil, records the results of levelOf.
	decisions *Decisions
	// inPlace is true if the message may be modified.
	inPlace bool
}

type resolution struct {
	resolve Resolver
	// err is the first error of resolve, which is not called again.
	err error
}

func (v viewer) levelOf(rule *Rule, instance proto.Message) Level {
	if v.resolution != nil && v.err == nil { // after an error, View.Response discards the result
		v.Caller, v.err = v.resolve.Caller(v.Caller, rule, instance)
	}
	level := rule.Level(v.Caller, instance)
	if v.decisions != nil {
		v.decisions.add(v.Name, rule, instance, level)
	}
	return level
}

// plan says where the instances in a message type can be.
type plan struct {
	// rule is nil unless the message is itself an instance.
	rule *Rule
	// fields lists the fields that can contain an instance.
	fields []protoreflect.FieldDescriptor
	// extendable is true if the message can have extensions, whose types are not known in advance.
	extendable bool
}

func (rs *Rules) planOf(d protoreflect.MessageDescriptor) *plan {
	if p, ok := rs.plans.Load(d); ok {
		return p.(*plan)
	}
	p := &plan{rule: rs.ruleOf(d), extendable: d.ExtensionRanges().Len() > 0}
	for i := range d.Fields().Len() {
		if fd := d.Fields().Get(i); rs.canHoldInstance(fd.Message(), map[protoreflect.MessageDescriptor]bool{}) {
			p.fields = append(p.fields, fd)
		}
	}
	rs.plans.Store(d, p)
	return p
}

// ruleOf returns nil if messages of type d are not instances. A Concern that has no definition here, such as a
// config Concern, is governed by the options of its message.
func (rs *Rules) ruleOf(d protoreflect.MessageDescriptor) *Rule {
	if r := rs.byMessage[d.FullName()]; r != nil {
		return r
	}
	options := concernOptions(d)
	if options == nil {
		return nil
	}
	if r, err := Parse(d, options.GetVisibility()); err == nil {
		if r.TenantColumn.Field != nil {
			r.Members = rs.members
		}
		return r
	}
	return &Rule{}
}

// canHoldInstance reports whether a message of type d, which may be nil, can be or contain an instance.
func (rs *Rules) canHoldInstance(d protoreflect.MessageDescriptor, visited map[protoreflect.MessageDescriptor]bool) bool {
	if d == nil || visited[d] {
		return false
	}
	visited[d] = true
	if d.FullName() == anyName || d.ExtensionRanges().Len() > 0 || rs.ruleOf(d) != nil {
		return true
	}
	for i := range d.Fields().Len() {
		if rs.canHoldInstance(d.Fields().Get(i).Message(), visited) {
			return true
		}
	}
	return false
}

// filter returns the visible part of m, or nil if m must be removed. changed is false if the result is m.
func (rs *Rules) filter(c viewer, m protoreflect.Message) (out protoreflect.Message, changed bool) {
	if m.Descriptor().FullName() == anyName {
		return rs.filterAny(c, m)
	}
	p := rs.planOf(m.Descriptor())
	if p.rule != nil {
		level := c.levelOf(p.rule, m.Interface())
		if level == None {
			return nil, true
		}
		if level == Shared && c.inPlace {
			p.rule.clearPrivate(m)
		} else if level == Shared && p.rule.needsMask(m) {
			m, changed = p.rule.maskedCopy(m), true
		}
	}
	return rs.filterFields(c, m, p, changed)
}

// filterFields is like filter, but applies only to the fields of m, whose plan is p. If changed is true, m is a copy
// that may be modified.
func (rs *Rules) filterFields(c viewer, m protoreflect.Message, p *plan, changed bool) (protoreflect.Message, bool) {
	fields := p.fields
	if p.extendable {
		fields = messageFields(m)
	}
	for _, fd := range fields {
		if !m.Has(fd) {
			continue
		}
		value, replace := rs.filterField(c, m, fd)
		if replace && !changed { // m belongs to the caller, and may be in a cache
			m, changed = copyWithout(m, nil), true
		}
		if replace && value.IsValid() {
			m.Set(fd, value)
		} else if replace {
			m.Clear(fd)
		}
	}
	return m, changed
}

// messageFields returns the populated fields and extensions of m that hold messages.
func messageFields(m protoreflect.Message) (fields []protoreflect.FieldDescriptor) {
	m.Range(func(fd protoreflect.FieldDescriptor, _ protoreflect.Value) bool {
		if fd.Message() != nil && (!fd.IsMap() || fd.MapValue().Message() != nil) {
			fields = append(fields, fd)
		}
		return true
	})
	return fields
}

// filterField returns the visible part of a populated field, or an invalid value if the field must be cleared.
func (rs *Rules) filterField(c viewer, m protoreflect.Message, fd protoreflect.FieldDescriptor) (out protoreflect.Value, changed bool) {
	visible := func(v protoreflect.Value) protoreflect.Value {
		filtered, differs := rs.filter(c, v.Message())
		if changed = changed || differs; filtered == nil {
			return protoreflect.Value{}
		}
		return protoreflect.ValueOfMessage(filtered)
	}
	switch value := m.Get(fd); {
	case fd.IsList():
		list := value.List()
		for i := range list.Len() {
			v := visible(list.Get(i))
			if changed && !out.IsValid() { // the list is copied only from its first change on
				out = m.NewField(fd)
				for earlier := range i {
					out.List().Append(list.Get(earlier))
				}
			}
			if changed && v.IsValid() {
				out.List().Append(v)
			}
		}
	case fd.IsMap():
		out = m.NewField(fd)
		value.Map().Range(func(key protoreflect.MapKey, v protoreflect.Value) bool {
			if v = visible(v); v.IsValid() {
				out.Map().Set(key, v)
			}
			return true
		})
	default:
		out = visible(value)
	}
	return out, changed
}

// filterAny is like filter for an Any.
func (rs *Rules) filterAny(c viewer, m protoreflect.Message) (out protoreflect.Message, changed bool) {
	url, value := m.Descriptor().Fields().ByNumber(anyURL), m.Descriptor().Fields().ByNumber(anyValue)
	kind, err := protoregistry.GlobalTypes.FindMessageByURL(m.Get(url).String())
	if err != nil {
		return nil, true
	}
	inner := kind.New()
	if err := (proto.UnmarshalOptions{DiscardUnknown: true}).Unmarshal(m.Get(value).Bytes(), inner.Interface()); err != nil {
		return nil, true
	}
	if inner, _ = rs.filter(c, inner); inner == nil {
		return nil, true
	}
	// Even if nothing was filtered, the original bytes may have unknown fields, which a newer program may keep private.
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(inner.Interface())
	if err != nil {
		return nil, true
	}
	out = copyWithout(m, nil)
	out.Set(value, protoreflect.ValueOfBytes(raw))
	return out, true
}
