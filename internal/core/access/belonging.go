package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// These methods say to whom an instance belongs. The write rule builds on them; see docs/design/write-rule.md.

// Protects reports whether an instance can belong to anyone.
func (r *Rule) Protects() bool { return len(r.Owner) > 0 || r.Tenant != nil || r.claimsAll() }

// claimsAll reports whether every instance belongs to someone, whatever its fields say. A membership belongs to its tenant
// even if no rule shows it. A predicate that decides alone takes the place of an owner field.
func (r *Rule) claimsAll() bool {
	return r.grantsRoles || r.Custom && !r.Public && len(r.Owner) == 0 && r.Tenant == nil
}

// IsClaimed reports whether an instance, which may be nil, belongs to an owner or a tenant.
func (r *Rule) IsClaimed(instance proto.Message) bool {
	if instance == nil {
		return false
	}
	if r.claimsAll() {
		return true
	}
	for i := range r.owners {
		if owner, _ := r.owners[i].Text(instance); owner != "" {
			return true
		}
	}
	return r.Tenant != nil && r.TenantOf(instance) != "" // the tenant of a rule's readers owns nothing
}

// OwnershipSuffices reports whether a signed-in end user with the given name owns an instance, which may be nil, under a rule
// that asks nothing else of an owner. The user then has the level Full and may write, whatever its tenant and role.
func (r *Rule) OwnershipSuffices(name string, instance proto.Message) bool {
	return instance != nil && r.Tenant == nil && !r.Custom && r.isOwner(name, instance)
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
