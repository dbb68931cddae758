package access

import (
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// SeesAll reports whether a caller of the given level sees every field of an instance.
func (r *Rule) SeesAll(level Level) bool {
	return level == Full || level == Shared && len(r.Private) == 0 && !r.nestsSensitive
}

// MayWrite reports whether the end user c, who has the given level, may change an instance.
func (r *Rule) MayWrite(c txn.Caller, level Level) bool {
	return (level == Full || level == Shared && r.tenantOnly()) && r.admitsWriter(c.Role)
}

// HasWriters reports whether the rule lets any end user change an instance.
func (r *Rule) HasWriters() bool {
	return len(r.Owner) > 0 || r.tenantOnly() || r.Custom && !r.Public
}

// tenantOnly reports whether the members of a tenant take the place of an owner.
func (r *Rule) tenantOnly() bool { return r.Tenant != nil && len(r.Owner) == 0 && !r.Public }

// creator returns the first owner field, or nil.
func (r *Rule) creator() protoreflect.FieldDescriptor {
	if len(r.Owner) == 0 {
		return nil
	}
	return r.Owner[0]
}

// isIdentity reports whether a field holds the key, the creator or the tenant. An end user's create and update cannot
// choose the last two, so the values of these fields are checked instead of their presence.
func (r *Rule) isIdentity(fd protoreflect.FieldDescriptor) bool {
	return fd == r.key || fd == r.creator() || fd == r.Tenant
}

// isWritable reports whether an end user who may change an instance may set a field.
func (r *Rule) isWritable(fd protoreflect.FieldDescriptor) bool {
	// Without an owner, no end user sees the private fields, and one who cannot read a field must not overwrite it.
	return (r.writable == nil || slices.Contains(r.writable, fd)) && (!r.tenantOnly() || !slices.Contains(r.Private, fd))
}

func errField(fd protoreflect.FieldDescriptor, format string, args ...any) error {
	return txn.Errorf(errcode.PermissionDenied, format, args...).With(errdetail.Field, string(fd.Name()))
}

func errNotWritable(fd protoreflect.FieldDescriptor) error {
	return errField(fd, "end users may not set the field %s of a %s; leave it out", fd.Name(), fd.Parent().Name())
}

// PrepareCreate checks an instance that an end user wants to create, and fills in its creator and its tenant. Its
// result does not depend on whether the instance exists.
func (r *Rule) PrepareCreate(c txn.Caller, instance proto.Message) error {
	m := instance.ProtoReflect()
	if !r.HasWriters() {
		return txn.Errorf(errcode.PermissionDenied, "end users may not create a %s", m.Descriptor().Name())
	}
	if IsAnonymous(c) {
		return txn.Errorf(errcode.PermissionDenied,
			"an anonymous user owns nothing, so it may not create a %s; sign in", m.Descriptor().Name())
	}
	for i := range m.Descriptor().Fields().Len() {
		if fd := m.Descriptor().Fields().Get(i); !r.isWritable(fd) && !r.isIdentity(fd) && m.Has(fd) {
			return errNotWritable(fd)
		}
	}
	if err := fill(m, r.creator(), "name", c.Name); err != nil {
		return err
	}
	switch {
	case !r.admitsWriter(c.Role):
		return errField(r.Tenant, "%s must be a tenant in which the caller is a member whose role may create a %s",
			r.TenantColumn.Name, m.Descriptor().Name())
	case r.Tenant != nil && c.Tenant == "":
		return errField(r.Tenant, "the caller has no tenant, so it may not create a %s%s", m.Descriptor().Name(),
			staffnote.New("its token needs the claim that tenant_claim in edge.auth.issuers names"))
	case r.TenantColumn.Parts == 0:
		return fill(m, r.Tenant, "tenant", c.Tenant)
	case r.TenantColumn.Of(m) != c.Tenant: // the step has been routed by the key, so that cannot be filled in
		return errField(r.Tenant, "the column %s of the key must be the caller's tenant, %q", r.TenantColumn.Name, c.Tenant)
	}
	return nil
}

// fill sets the field fd, which may be nil, to the caller's value of the named attribute.
func fill(m protoreflect.Message, fd protoreflect.FieldDescriptor, attribute, value string) error {
	switch {
	case fd == nil:
	case value == "":
		return errField(fd, "the caller has no %s, so it may not create a %s", attribute, m.Descriptor().Name())
	case m.Get(fd).String() == "":
		m.Set(fd, protoreflect.ValueOfString(value))
	case m.Get(fd).String() != value:
		return errField(fd, "%s is %q, but must be the caller's %s, %q", fd.Name(), m.Get(fd).String(), attribute, value)
	}
	return nil
}

// CheckChange checks the instance that an end user's create or update has produced. before is nil for a create.
func (r *Rule) CheckChange(c txn.Caller, before, after proto.Message) error {
	for i := 0; before != nil && i < len(r.identity); i++ {
		field := &r.identity[i]
		was, _ := field.Text(before)
		if is, _ := field.Text(after); is != was {
			return errField(field.Field, "end users may not change the field %s of a %s", field.Field.Name(), field.Field.Parent().Name())
		}
	}
	// Other fields can decide the level too. A caller must not plant an instance in someone else's view.
	if !r.MayWrite(c, r.Level(c, after)) {
		return txn.Errorf(errcode.PermissionDenied, "the %s would not belong to the caller", after.ProtoReflect().Descriptor().Name())
	}
	return nil
}
