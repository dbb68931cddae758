package access

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file implements the option readers, which raises the level of some members from None to Shared. The rest of the
// rule means what it does without the option, so whatever decides about writes must look at Tenant, not at Members.

// readers validates the option, which may be nil, and adds it to r.
func (p *parser) readers(r *Rule, option *rkcyv1.Readers) {
	if option == nil {
		return
	}
	column := p.tenant("readers.tenant", option.GetTenant())
	notAdmitted := func(role string) bool { return len(r.roles) > 0 && !slices.Contains(r.roles, role) }
	switch {
	case option.GetTenant() == "" || len(option.GetRoles()) == 0 || slices.Contains(option.GetRoles(), ""):
		p.errorf(`visibility.readers needs a tenant and roles, as in readers: {tenant: "org", roles: "ADMIN"}`)
	case len(r.Owner) == 0 || r.Public:
		p.errorf("visibility.readers adds to the owners, so it needs owner without public; " +
			"to show an instance only to certain roles, use tenant and roles")
	case concernOptions(p.message).GetMembership() != nil:
		p.errorf("visibility.readers cannot be used for the memberships themselves; use tenant and roles")
	case r.Tenant != nil && r.TenantColumn.Name != option.GetTenant():
		p.errorf("visibility.readers.tenant is %q, but must be the same as visibility.tenant", option.GetTenant())
	case slices.ContainsFunc(option.GetRoles(), notAdmitted):
		p.errorf("visibility.readers names a role that visibility.roles shuts out; add it there too")
	default:
		r.TenantColumn = column
		r.readers = option.GetRoles()
	}
}

// IsReader reports whether members with the given role see the instances of their tenant that they do not own, because
// of the option readers.
func (r *Rule) IsReader(role string) bool {
	return r.Members != nil && slices.Contains(r.readers, role)
}

// NeedsRole reports whether the level of c for an instance, which may be nil, can depend on its membership.
func (r *Rule) NeedsRole(c txn.Caller, instance proto.Message) bool {
	if r.Members == nil {
		return false
	}
	return r.Tenant != nil || r.Custom || instance == nil || !r.isOwner(c.Name, instance)
}

// isOwner reports whether an owner field holds a caller's name. A caller without a name must not match an empty field.
func (r *Rule) isOwner(name string, instance proto.Message) bool {
	for i := range r.owners {
		if owner, _ := r.owners[i].Text(instance); owner == name {
			return name != ""
		}
	}
	return false
}

// OwnersOnly reports whether a list of the end user c has only instances that name it in an owner field.
func (r *Rule) OwnersOnly(c txn.Caller) bool {
	return len(r.Owner) > 0 && !r.Public && !r.IsReader(c.Role)
}

// HasListScope reports whether ListScope applies to a list of the end user c.
func (r *Rule) HasListScope(c txn.Caller) bool { return r.Tenant != nil || r.IsReader(c.Role) }
