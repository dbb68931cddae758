package access

import (
	"errors"
	"fmt"
	"slices"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Memberships describes the Concern that says which users belong to which tenants, and in which role. It is immutable.
// See docs/design/members.md.
type Memberships struct {
	// Concern is the name of the Concern. It is empty in a result of ParseMemberships.
	Concern string
	// Tenant and User are the two columns of its key.
	Tenant, User Column
	// Role is a string or enum field.
	Role protoreflect.FieldDescriptor

	newInstance func() proto.Message
}

// A Resolver returns the caller of a request as a rule must see it for one instance. If the rule follows memberships, its
// Tenant is the instance's, and its Role is empty unless it is a member. A Resolver may block.
type Resolver func(rule *Rule, instance proto.Message) (txn.Caller, error)

// Caller returns the result of r, or c if r is nil or the rule does not need its role.
func (r Resolver) Caller(c txn.Caller, rule *Rule, instance proto.Message) (txn.Caller, error) {
	if r == nil || !rule.NeedsRole(c, instance) {
		return c, nil
	}
	return r(rule, instance)
}

// Column names a string in an instance: a top-level field, or one column of a composite key.
type Column struct {
	Name  string
	Field protoreflect.FieldDescriptor
	// Part is the position in the key, which has Parts columns. Both are 0 for a whole field.
	Part, Parts int
}

// keyColumn returns the column of a composite key that has the given name. As in a filter, another field of that name takes
// precedence.
func keyColumn(message protoreflect.MessageDescriptor, name string) (_ Column, found bool) {
	key, field := keyOf(message), message.Fields().ByName(protoreflect.Name(name))
	if key == nil || field != nil && field != key {
		return Column{}, false
	}
	columns := columnsOf(key)
	part := slices.IndexFunc(columns, func(c *rkcyv1.Column) bool { return c.GetName() == name })
	if len(columns) < 2 || part < 0 {
		return Column{}, false
	}
	return Column{Name: name, Field: key, Part: part, Parts: len(columns)}, true
}

// Of returns the column's value in an instance.
func (c Column) Of(m protoreflect.Message) string { return c.In(m.Get(c.Field).String()) }

// In returns the column's value, given that of its field. It returns "" for a malformed key.
func (c Column) In(field string) string {
	if c.Parts == 0 {
		return field
	}
	var buffer keypart.Buffer
	parts, err := keypart.Split(buffer[:], field, c.Parts)
	if err != nil {
		return ""
	}
	return parts[c.Part]
}

// ParseMemberships validates the option membership of a message. It returns nil if the message has none.
func ParseMemberships(message protoreflect.MessageDescriptor) (*Memberships, error) {
	option := concernOptions(message).GetMembership()
	if option == nil {
		return nil, nil // the option is absent
	}
	m := &Memberships{Role: message.Fields().ByName(protoreflect.Name(option.GetRole()))}
	m.Tenant, _ = keyColumn(message, option.GetTenant())
	m.User, _ = keyColumn(message, option.GetUser())
	var errs []error
	if m.Tenant.Parts != 2 || m.User.Parts != 2 || m.Tenant.Part == m.User.Part {
		errs = append(errs, errors.New(`membership.tenant and membership.user must name the two columns of the key, `+
			`as in column: [{name: "org", type: "text"}, {name: "user", type: "text"}]`))
	}
	if m.Role == nil || m.Role.IsList() || m.Role == keyOf(message) || m.Role.Kind() != protoreflect.StringKind && m.Role.Enum() == nil {
		errs = append(errs, fmt.Errorf("membership.role is %q, but must name an enum or string field other than the key", option.GetRole()))
	}
	if len(errs) > 0 {
		return nil, errors.Join(errs...)
	}
	return m, nil
}

// FindMemberships returns the first Concern that has the option membership, or nil.
func FindMemberships(defs []rkcyimpl.Concern) *rkcyimpl.Concern {
	if i := slices.IndexFunc(defs, holdsMemberships); i >= 0 {
		return &defs[i]
	}
	return nil
}

func holdsMemberships(def rkcyimpl.Concern) bool {
	return def.New != nil && concernOptions(def.New().ProtoReflect().Descriptor()).GetMembership() != nil
}

// CheckMemberships returns an error if rs has no memberships, although the package of a service's file, or of one that it
// imports, declares them. Rules would then follow the tenant in a token, and admit users who have been removed.
func (rs *Rules) CheckMemberships(file protoreflect.FileDescriptor) error {
	if rs.Memberships() != nil {
		return nil
	}
	if name := declaredMemberships(file, map[protoreflect.FullName]bool{}); name != "" {
		return fmt.Errorf("%s holds the memberships on which end users' access depends; "+
			"add it to platform.Application.Concerns or, for an edge on its own, to edge.Config.Concerns", name)
	}
	return nil
}

// declaredMemberships returns the message with the option membership in the package of a file or in those that the package
// imports, or "".
func declaredMemberships(file protoreflect.FileDescriptor, visited map[protoreflect.FullName]bool) protoreflect.FullName {
	if visited[file.Package()] {
		return ""
	}
	visited[file.Package()] = true
	var files []protoreflect.FileDescriptor // collected first, because the registry is locked during the callback
	protoregistry.GlobalFiles.RangeFilesByPackage(file.Package(), func(f protoreflect.FileDescriptor) bool {
		files = append(files, f)
		return true
	})
	for _, f := range files {
		for i := range f.Messages().Len() {
			if m := f.Messages().Get(i); concernOptions(m).GetMembership() != nil {
				return m.FullName()
			}
		}
		for i := range f.Imports().Len() {
			if name := declaredMemberships(f.Imports().Get(i), visited); name != "" {
				return name
			}
		}
	}
	return ""
}

// NewMemberships returns the description of a Concern's memberships, or nil if def is nil or holds none.
func NewMemberships(def *rkcyimpl.Concern) (*Memberships, error) {
	if def == nil {
		return nil, nil // the application has no memberships
	}
	m, err := ParseMemberships(def.New().ProtoReflect().Descriptor())
	if err != nil {
		return nil, fmt.Errorf("concern %q: %w", def.Name, err)
	}
	if m != nil {
		m.Concern, m.newInstance = def.Name, def.New
	}
	return m, nil
}

// Key returns the key of a user's membership in a tenant, or "" if there can be no such membership.
func (m *Memberships) Key(tenant, user string) string {
	var parts [2]string
	parts[m.Tenant.Part], parts[m.User.Part] = tenant, user
	key := txn.JoinKey(parts[:]...)
	if tenant == "" || user == "" || txnlimit.CheckKey(key) != nil {
		return ""
	}
	return key
}

// RoleIn returns the role in a stored membership: a string, or the name of an enum's value. It returns "", which grants
// nothing, if the membership does not exist, has no role, or has a number that the enum lacks.
func (m *Memberships) RoleIn(stored *rkcyv1.Instance) string {
	instance := m.newInstance()
	if stored.GetVersion() == 0 || codec.UnmarshalNew(stored.GetValue(), instance) != nil {
		return ""
	}
	value := instance.ProtoReflect().Get(m.Role)
	switch {
	case m.Role.HasPresence() && !instance.ProtoReflect().Has(m.Role):
		return ""
	case m.Role.Enum() != nil:
		if known := m.Role.Enum().Values().ByNumber(value.Enum()); known != nil {
			return string(known.Name())
		}
		return "" // a newer program may have defined it, and only that program knows what it allows
	case txnlimit.CheckKey(value.String()) != nil: // transactions carry roles, so their size must be bounded
		return ""
	}
	return value.String()
}

// UndefinedRole returns the number of a membership's role if the enum lacks it, and otherwise 0. instance may be nil.
func (m *Memberships) UndefinedRole(instance proto.Message) protoreflect.EnumNumber {
	if instance == nil || m.Role.Enum() == nil {
		return 0
	}
	number := instance.ProtoReflect().Get(m.Role).Enum()
	if m.Role.Enum().Values().ByNumber(number) != nil {
		return 0
	}
	return number
}

// checkRoles returns an error if one of the roles that a rule names cannot exist.
func (m *Memberships) checkRoles(roles []string) error {
	for _, role := range roles {
		if enum := m.Role.Enum(); enum != nil && enum.Values().ByName(protoreflect.Name(role)) == nil {
			return fmt.Errorf("visibility names the role %q, which is not a value of the enum %s", role, enum.FullName())
		}
	}
	return nil
}

// TenantOf returns the tenant of an instance. It returns "" if the instance is nil, or the rule has no tenant.
func (r *Rule) TenantOf(instance proto.Message) string {
	if instance == nil || r.TenantColumn.Field == nil {
		return ""
	}
	field, _ := r.tenant.Text(instance)
	return r.TenantColumn.In(field)
}

// Admits reports whether the rule shows anything to the users of a tenant who have the given role. The empty role is that
// of a user without a membership. The owners under a rule that has only readers need no role, and do not count.
func (r *Rule) Admits(role string) bool {
	if r.Tenant == nil && len(r.readers) > 0 {
		return r.IsReader(role)
	}
	if role == "" {
		return r.Members == nil && len(r.roles) == 0
	}
	return len(r.roles) == 0 || slices.Contains(r.roles, role)
}

// admitsWriter is like Admits for changes.
func (r *Rule) admitsWriter(role string) bool {
	if r.Tenant == nil { // any members are only readers
		return true
	}
	return r.Admits(role) && (len(r.writeRoles) == 0 || slices.Contains(r.writeRoles, role))
}

// HoldsMemberships reports whether the rule's instances are the memberships that it follows.
func (r *Rule) HoldsMemberships() bool {
	return r.Members != nil && r.Members.User.Field.FullName() == r.TenantColumn.Field.FullName()
}

// ListsOwnMemberships reports whether a list of c has its memberships in all tenants, instead of one tenant's instances.
func (r *Rule) ListsOwnMemberships(c txn.Caller) bool { return r.HoldsMemberships() && c.Role == "" }

// ListScope returns a column that has the same value in every instance of a list of c, and that value. It is empty if c sees
// nothing. HasListScope must be true.
func (r *Rule) ListScope(c txn.Caller) (_ Column, value string) {
	switch {
	case r.ListsOwnMemberships(c):
		return r.Members.User, c.Name
	case r.Admits(c.Role):
		return r.TenantColumn, c.Tenant
	}
	return r.TenantColumn, ""
}
