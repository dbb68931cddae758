package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// These methods say to whom an instance belongs, and what functions may do whoever calls them. See docs/design/rights.md.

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
	// The tenant of a rule's readers owns nothing.
	return r.claimsAll() || r.hasOwner(instance) || r.Tenant != nil && r.TenantOf(instance) != ""
}

func (r *Rule) hasOwner(instance proto.Message) bool {
	for i := range r.owners {
		if owner, _ := r.owners[i].Text(instance); owner != "" {
			return true
		}
	}
	return false
}

// IsFree reports whether an instance, which may be nil, is one that some end user could take.
func (r *Rule) IsFree(instance proto.Message) bool {
	return r.Claimable && instance != nil && !r.hasOwner(instance)
}

// MayTake reports whether an instance is free, and the end user c, whose role is known, could write it as its owner.
func (r *Rule) MayTake(c txn.Caller, instance proto.Message) bool {
	inTenant := r.Tenant == nil || c.Tenant != "" && r.TenantOf(instance) == c.Tenant && r.admitsWriter(c.Role)
	return r.IsFree(instance) && c.Name != "" && inTenant
}

// FunctionsWriteAll reports whether functions may change every instance for any end user.
func (r *Rule) FunctionsWriteAll() bool { return r.Functions == rkcyv1.FunctionAccess_WRITE_ALL }

// FunctionsReadAll reports whether functions may read every instance and every index for any end user.
func (r *Rule) FunctionsReadAll() bool {
	return r.Functions == rkcyv1.FunctionAccess_READ_ALL || r.FunctionsWriteAll()
}

// ShowsEveryInstance reports whether every anonymous user, or else every signed-in one, sees every instance.
func (r *Rule) ShowsEveryInstance(anonymous bool) bool {
	return r.Public && r.Tenant == nil && !r.Custom && (r.Anonymous || !anonymous)
}

// ShowsInputs reports whether the inputs of an index are known, and whoever sees an instance sees them too.
func (r *Rule) ShowsInputs(inputs []struct{ Field, Value string }) bool {
	_, private := r.commonTo(inputs)
	return inputs != nil && !private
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

// IsOwnedBy reports whether an owner field of an instance has the given name.
func (r *Rule) IsOwnedBy(name string, instance proto.Message) bool { return r.isOwner(name, instance) }

// IsOwnedByOthers reports whether an instance has owners, and none of them has the given name.
func (r *Rule) IsOwnedByOthers(name string, instance proto.Message) bool {
	return r.hasOwner(instance) && !r.isOwner(name, instance)
}
