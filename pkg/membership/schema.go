package membership

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// schema says where the application's messages keep what this package needs.
type schema struct {
	memberships *access.Memberships
	revision    protoreflect.FieldDescriptor
	// everyone and admins have one list for each tenant.
	everyone, admins index
	invitation       invitationFields
}

type index struct {
	name    string
	columns column.Index
}

type invitationFields struct {
	key, tenant, role, inviter, revision protoreflect.FieldDescriptor
}

// parseSchema returns an error that lists all that the messages lack. admin is a string or a value of an enum.
func parseSchema(members, invitations platform.Concern, admin any) (*schema, error) {
	member := members.New().ProtoReflect().Descriptor()
	memberships, err := access.ParseMemberships(member)
	if err != nil {
		return nil, err
	}
	if memberships == nil {
		return nil, fmt.Errorf("%s needs the option membership", member.FullName())
	}
	s := &schema{memberships: memberships}
	if _, err := s.roleValue(admin); err != nil {
		return nil, err
	}
	isAdmin := fmt.Sprintf("%s = %v", memberships.Role.Name(), admin)
	if memberships.Role.Enum() == nil {
		isAdmin = fmt.Sprintf("%s = %q", memberships.Role.Name(), admin)
	}
	var errs [4]error
	s.revision, errs[0] = stringField(member, "revision")
	s.everyone, errs[1] = findIndex(members, "of_"+memberships.Tenant.Name, memberships.Tenant.Name, "")
	s.admins, errs[2] = findIndex(members, "admins", memberships.Tenant.Name, isAdmin)
	s.invitation, errs[3] = parseInvitation(invitations.New().ProtoReflect().Descriptor(), memberships)
	return s, errors.Join(errs[:]...)
}

func parseInvitation(message protoreflect.MessageDescriptor, memberships *access.Memberships) (invitationFields, error) {
	var f invitationFields
	var errs [5]error
	f.tenant, errs[0] = stringField(message, memberships.Tenant.Name)
	f.inviter, errs[1] = stringField(message, "inviter")
	f.revision, errs[2] = stringField(message, "inviter_revision")

	want := memberships.Role
	f.role = message.Fields().ByName(want.Name())
	if f.role == nil || f.role.IsList() || f.role.Kind() != want.Kind() || f.role.Enum() != want.Enum() {
		errs[3] = fmt.Errorf("%s needs a field with the name and the type of %s", message.FullName(), want.FullName())
	}
	for i := range message.Fields().Len() {
		field := message.Fields().Get(i)
		option := fieldOptions(field)
		if option.GetKey() && len(option.GetColumn()) < 2 && field.Kind() == protoreflect.StringKind {
			f.key = field
		}
	}
	if f.key == nil {
		errs[4] = fmt.Errorf("%s needs a string key with one column, for the hash of the code", message.FullName())
	}
	return f, errors.Join(errs[:]...)
}

func fieldOptions(field protoreflect.FieldDescriptor) *rkcyv1.FieldOptions {
	options, _ := proto.GetExtension(field.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options
}

func stringField(message protoreflect.MessageDescriptor, name string) (protoreflect.FieldDescriptor, error) {
	field := message.Fields().ByName(protoreflect.Name(name))
	if field == nil || field.IsList() || field.Kind() != protoreflect.StringKind || fieldOptions(field).GetKey() {
		return nil, fmt.Errorf("%s needs the field \"string %s\", which must not be its key", message.FullName(), name)
	}
	return field, nil
}

// findIndex returns the index with the given column and filter, whatever its name. Its error proposes a name.
func findIndex(def platform.Concern, proposal, by, where string) (index, error) {
	message := def.New().ProtoReflect().Descriptor()
	options, _ := proto.GetExtension(message.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	// The same comparison can be written with or without spaces and quotes.
	normal := func(filter string) string {
		field, value, _ := strings.Cut(filter, "=")
		return strings.TrimSpace(field) + "=" + strings.Trim(strings.TrimSpace(value), `"'`)
	}
	for i, option := range options.GetIndex() {
		if slices.Equal(option.GetBy(), []string{by}) && normal(option.GetWhere()) == normal(where) {
			return index{name: def.Indexes[i].Name, columns: column.NewIndex(def.New(), i)}, nil
		}
	}
	missing := fmt.Sprintf("name: %q, by: %q", proposal, by)
	if where != "" {
		missing += ", where: " + strconv.Quote(where)
	}
	return index{}, fmt.Errorf("%s needs the option index: {%s}", message.FullName(), missing)
}

// key returns the key of a membership. The call that uses it refuses an invalid one.
func (s *schema) key(tenant, user string) string {
	var parts [2]string
	parts[s.memberships.Tenant.Part], parts[s.memberships.User.Part] = tenant, user
	return txn.JoinKey(parts[:]...)
}

// roleValue returns a role as the value of a field, or an error if no member can have it.
func (s *schema) roleValue(role any) (protoreflect.Value, error) {
	field := s.memberships.Role
	switch role := role.(type) {
	case protoreflect.Enum:
		if role.Descriptor() == field.Enum() && field.Enum().Values().ByNumber(role.Number()) != nil {
			return protoreflect.ValueOfEnum(role.Number()), nil
		}
	case string:
		if field.Enum() == nil && role != "" {
			return protoreflect.ValueOfString(role), nil
		}
	}
	return protoreflect.Value{}, fmt.Errorf("the role %#v is not a valid value of %s", role, field.FullName())
}
