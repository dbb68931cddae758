package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// These methods say to whom an instance belongs. The write rule builds on them; see docs/design/write-rule.md.

// Protects reports whether an instance can belong to anyone: the rule has an owner or a tenant.
func (r *Rule) Protects() bool { return len(r.Owner) > 0 || r.Tenant != nil }

// IsClaimed reports whether an instance, which may be nil, has an owner or a tenant.
func (r *Rule) IsClaimed(instance proto.Message) bool {
	if instance == nil {
		return false
	}
	m := instance.ProtoReflect()
	for _, fd := range r.Owner {
		if m.Get(fd).String() != "" {
			return true
		}
	}
	return r.Tenant != nil && r.TenantOf(instance) != "" // the tenant of a rule's readers owns nothing
}

// ChangesHands reports whether after has an owner or a tenant that before does not have. Either may be nil.
func (r *Rule) ChangesHands(before, after proto.Message) bool {
	if before == nil || after == nil {
		return r.IsClaimed(after)
	}
	for _, fd := range r.Owner {
		owner := after.ProtoReflect().Get(fd).String()
		if owner != "" && owner != before.ProtoReflect().Get(fd).String() {
			return true
		}
	}
	tenant := r.TenantOf(after)
	return r.Tenant != nil && tenant != "" && tenant != r.TenantOf(before)
}

// ImpliedBy returns the instance that the named user could create under a key, if the key alone names an owner or a tenant.
// Otherwise it returns nil.
func (r *Rule) ImpliedBy(key, user string) proto.Message {
	keyIsOwner := slices.Contains(r.Owner, r.key)
	keyHasTenant := r.Tenant != nil && r.TenantIsInKey()
	if !keyIsOwner && !keyHasTenant {
		return nil
	}
	instance := r.newInstance()
	instance.ProtoReflect().Set(r.key, protoreflect.ValueOfString(key))
	if !keyIsOwner && r.creator() != nil {
		instance.ProtoReflect().Set(r.creator(), protoreflect.ValueOfString(user))
	}
	return instance
}
