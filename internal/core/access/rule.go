package access

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/keypart"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Level is how much of an instance a caller sees.
type Level = concern.Level

// The levels, in ascending order.
const (
	None   = concern.None
	Shared = concern.Shared
	Full   = concern.Full
)

// Rule is the visibility rule of a Concern. It is immutable and safe for concurrent use. The zero Rule belongs to a
// Concern that declares no rule, and hides every instance from end users.
type Rule struct {
	// Public is true if end users see the instances that they do not own.
	Public bool
	// Anonymous is true if those who have not signed in see them too.
	Anonymous bool
	// Owner lists the string fields that hold the names of an instance's owners.
	Owner []protoreflect.FieldDescriptor
	// Tenant is the string field that holds the tenant to which an instance is confined, or nil.
	Tenant protoreflect.FieldDescriptor
	// TenantColumn says which part of that field holds it. If Tenant is nil, it is the tenant of the readers, if any.
	TenantColumn Column
	// Members is set if the rule has a TenantColumn, and the application has memberships. A caller must then come from a Resolver or
	// its equivalent. Any other caller has no role, and so is not a member, whatever its token says.
	Members *Memberships
	// Claimable is true if a function may give its caller an instance without an owner, and take that back.
	Claimable bool
	// Functions is the Concern's option of that name. It is not set in a result of Parse.
	Functions rkcyv1.FunctionAccess
	// Private lists the top-level fields that only callers of level Full see, including the sensitive ones.
	Private []protoreflect.FieldDescriptor
	// Custom is true if a predicate can lower the level that the fields above give. A query on those fields then
	// finds a superset of the visible instances.
	Custom bool

	// owners reads the fields of Owner, and tenant that of TenantColumn. identity reads those of the key, the creator and the
	// tenant that exist.
	owners, identity []codec.Accessor
	tenant           codec.Accessor
	// predicate implements Custom. If it is missing, the rule hides every instance.
	predicate func(txn.Caller, proto.Message) Level
	// writable lists the fields that an end user's create or update may set. If it is nil, all fields are writable.
	writable []protoreflect.FieldDescriptor
	// roles and writeRoles list the roles that may see and change an instance. If one is empty, all roles may.
	roles, writeRoles []string
	// readers lists the roles that see the instances of other owners in their tenant.
	readers []string
	// partlyPrivate lists the fields within which only callers of level Full see the sensitive fields. nestsSensitive is
	// false if those can only be in an Any.
	partlyPrivate  []protoreflect.FieldDescriptor
	nestsSensitive bool
	// key is the key field, or nil if the message does not mark one.
	key protoreflect.FieldDescriptor
	// keyColumns is the number of columns of a composite key. It is less than 2 for any other key.
	keyColumns int
	// sensitive is true if an instance can hold a sensitive field.
	sensitive bool
	// secret is true if an instance has a field that is never revealed.
	secret bool
	// grantsRoles is true if the instances are memberships.
	grantsRoles bool
	// concern is the Concern's name, and newInstance returns an empty instance. Both are unset in a Rule without a definition.
	concern     string
	newInstance func() proto.Message
}

// NewRule returns the rule of a Concern.
func NewRule(def rkcyimpl.Concern) (*Rule, error) {
	members, err := NewMemberships(def.Memberships)
	if err != nil {
		return nil, err
	}
	return newRule(def, members)
}

// newRule is like NewRule, but takes the application's memberships, which may be nil.
func newRule(def rkcyimpl.Concern, members *Memberships) (*Rule, error) {
	message, v := def.New().ProtoReflect().Descriptor(), def.Visibility
	if v == nil {
		v = concernOptions(message).GetVisibility()
	}
	r, err := Parse(message, v)
	switch {
	case err != nil:
		return nil, fmt.Errorf("concern %q: %w", def.Name, err)
	case r.Custom && def.Level == nil:
		return nil, fmt.Errorf("concern %q: visibility.custom is set, but the definition has no Level function; "+
			"generate the code again", def.Name)
	case !r.Custom && def.Level != nil:
		return nil, fmt.Errorf("concern %q: the definition has a Level function, which would be ignored; set visibility.custom", def.Name)
	}
	r.concern, r.predicate, r.newInstance = def.Name, def.Level, def.New
	r.keyColumns = len(columnsOf(keyOf(message)))
	r.sensitive = CanBeSensitive(message)
	r.secret = HasSecret(message)
	r.Functions = concernOptions(message).GetFunctions()
	r.grantsRoles = holdsMemberships(def)
	if members == nil || r.TenantColumn.Field == nil {
		return r, nil
	}
	r.Members = members
	if err := members.checkRoles(r.namedRoles()); err != nil {
		return nil, fmt.Errorf("concern %q: %w", def.Name, err)
	}
	return r, nil
}

// namedRoles returns every role that the rule names.
func (r *Rule) namedRoles() []string { return slices.Concat(r.roles, r.writeRoles, r.readers) }

// concernOptions returns nil if the message is not marked as a Concern.
func concernOptions(message protoreflect.MessageDescriptor) *rkcyv1.ConcernOptions {
	options, _ := proto.GetExtension(message.Options(), rkcyv1.E_Concern).(*rkcyv1.ConcernOptions)
	return options
}

// Parse validates the rule v of a message, and returns it without its predicate. v may be nil. The error lists
// every problem.
func Parse(message protoreflect.MessageDescriptor, v *rkcyv1.Visibility) (*Rule, error) {
	if v == nil {
		return &Rule{}, nil
	}
	p := parser{message: message}
	r := &Rule{
		Public: v.GetPublic(), Anonymous: v.GetAnonymous(), Custom: v.GetCustom(), Owner: p.strings("owner", v.GetOwner()),
		Claimable: v.GetClaimable(), key: keyOf(message), roles: v.GetRoles(), writeRoles: v.GetWriteRoles(),
	}
	r.TenantColumn = p.tenant("tenant", v.GetTenant())
	r.Tenant = r.TenantColumn.Field
	if len(p.errs) == 0 { // a misspelled owner would otherwise be reported twice
		p.readers(r, v.GetReaders())
	}
	if !slices.Equal(v.GetWritable(), []string{txn.AllFields}) {
		r.writable = p.fields("writable", v.GetWritable())
	}
	if len(p.errs) == 0 && !r.Declared() { // a misspelled field would otherwise be reported twice
		p.errorf("visibility shows no instance to any end user; set public, owner, tenant or custom, or remove the option")
	}
	if HasSecret(message) { // end users get no masks, and a private field is shown to its owner
		p.errorf("visibility would show the secret field of %s to end users; move that field to a Concern without visibility",
			message.Name())
	}
	if r.Anonymous && (!r.Public || r.Tenant != nil) {
		p.errorf("visibility.anonymous shows nothing, because an anonymous user owns no instance and has no tenant; " +
			"set public without tenant")
	}
	if r.Claimable && (len(v.GetOwner()) == 0 || slices.Contains(r.Owner, r.key)) {
		p.errorf("visibility.claimable needs an owner field that can be empty; set owner to a field other than the key")
	}
	tenant := r.TenantColumn.Field
	if slices.Contains(r.Owner, tenant) {
		p.errorf("visibility names %q as both owner and tenant; use separate fields", tenant.Name())
	}
	p.refuseReplaced(r, v)
	p.hide(r, v.Shows)
	if len(p.errs) == 0 {
		p.checkRoles(r)
	}
	if len(p.errs) > 0 {
		return nil, errors.Join(p.errs...)
	}
	r.owners, r.identity = accessorsOf(r.Owner...), accessorsOf(r.key, r.creator(), r.Tenant)
	if r.TenantColumn.Field != nil {
		r.tenant = codec.AccessorOf(r.TenantColumn.Field)
	}
	return r, nil
}

// accessorsOf returns the accessors of the fields that are not nil.
func accessorsOf(fields ...protoreflect.FieldDescriptor) (all []codec.Accessor) {
	for _, fd := range fields {
		if fd != nil {
			all = append(all, codec.AccessorOf(fd))
		}
	}
	return all
}

func keyOf(message protoreflect.MessageDescriptor) protoreflect.FieldDescriptor {
	for i := range message.Fields().Len() {
		fd := message.Fields().Get(i)
		if options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions); options.GetKey() {
			return fd
		}
	}
	return nil
}

// KeyName returns the name of a message's key field, or "" if it marks none.
func KeyName(message protoreflect.MessageDescriptor) protoreflect.Name {
	if key := keyOf(message); key != nil {
		return key.Name()
	}
	return ""
}

// columnsOf returns the option column of a field, which may be nil.
func columnsOf(fd protoreflect.FieldDescriptor) []*rkcyv1.Column {
	if fd == nil {
		return nil
	}
	options, _ := proto.GetExtension(fd.Options(), rkcyv1.E_Field).(*rkcyv1.FieldOptions)
	return options.GetColumn()
}

// parser resolves the field names of a rule, and collects the errors.
type parser struct {
	message protoreflect.MessageDescriptor
	errs    []error
}

func (p *parser) errorf(format string, args ...any) {
	p.errs = append(p.errs, fmt.Errorf(format, args...))
}

func (p *parser) fields(option string, names []string) (fields []protoreflect.FieldDescriptor) {
	for _, name := range names {
		switch fd := p.message.Fields().ByName(protoreflect.Name(name)); {
		case fd == nil:
			p.errorf("visibility.%s names %q, which is not a top-level field of %s; name each field as it is spelled in the .proto file",
				option, name, p.message.Name())
		case slices.Contains(fields, fd):
			p.errorf("visibility.%s names %q twice", option, name)
		default:
			fields = append(fields, fd)
		}
	}
	return fields
}

func (p *parser) strings(option string, names []string) []protoreflect.FieldDescriptor {
	fields := p.fields(option, names)
	for _, fd := range fields {
		if fd.Kind() != protoreflect.StringKind || fd.IsList() {
			p.errorf("visibility.%s names %q, which is not a single string; "+
				"use a string field, or decide in Go with visibility.custom", option, fd.Name())
		}
	}
	return fields
}

// tenant returns the zero Column if the name is empty or invalid.
func (p *parser) tenant(option, name string) Column {
	if column, found := keyColumn(p.message, name); found || name == "" {
		return column
	}
	if fields := p.strings(option, []string{name}); len(fields) > 0 {
		return Column{Name: name, Field: fields[0]}
	}
	return Column{}
}

func (p *parser) checkRoles(r *Rule) {
	membership := concernOptions(p.message).GetMembership()
	switch {
	case r.Tenant == nil && len(r.roles)+len(r.writeRoles) > 0:
		p.errorf("visibility names roles, which users have only in a tenant; set visibility.tenant")
	case len(r.writeRoles) > 0 && !r.HasWriters():
		p.errorf("visibility.write_roles has no effect, because a public rule without an owner lets nobody write; remove public")
	case membership == nil:
	case r.Tenant != nil && r.TenantColumn.Name != membership.GetTenant():
		p.errorf("visibility.tenant is %q, but must be the same as membership.tenant", r.TenantColumn.Name)
	case r.HasWriters() && len(r.writeRoles) == 0:
		p.errorf("visibility would let users give themselves any role; set tenant and write_roles, or make it public without an owner")
	}
}

// TenantIsInKey reports whether an instance's tenant follows from its key.
func (r *Rule) TenantIsInKey() bool { return r.Tenant != nil && r.Tenant == r.key }

// CheckKey returns an error if the Concern has a composite key, and key cannot be split into its columns. Call it before
// applying the rule, which would find no tenant in such a key, and blame the caller's role or report a missing instance.
func (r *Rule) CheckKey(key string) *txn.Error {
	if r.keyColumns < 2 {
		return nil
	}
	if err := keypart.Check(key, r.keyColumns); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%q is not a key of a %s: %v; to escape the parts, "+
			"use the generated key type in Go, or joinKey in TypeScript", key, r.newInstance().ProtoReflect().Descriptor().Name(), err)
	}
	return nil
}

// Declared reports whether the Concern has a rule. If not, end users see none of its instances.
func (r *Rule) Declared() bool { return r.Public || len(r.Owner) > 0 || r.Tenant != nil || r.Custom }

// ShowsAllUsersTheSame reports whether what a signed-in end user sees of an instance cannot depend on who it is.
func (r *Rule) ShowsAllUsersTheSame() bool { return r.Tenant == nil && !r.Custom && !r.ownersSeeMore() }

// DependsOnlyOnRole reports whether all members of a tenant who have the same role see the same of its instances.
func (r *Rule) DependsOnlyOnRole() bool {
	// Users see their own memberships whatever their role.
	return r.Members != nil && !r.HoldsMemberships() && !r.Custom && !r.ownersSeeMore()
}

func (r *Rule) ownersSeeMore() bool { return len(r.Owner) > 0 && (!r.Public || r.HasPrivate()) }

// Level returns how much of an instance the caller sees. For an end user, the level of a nil instance is None.
func (r *Rule) Level(c txn.Caller, instance proto.Message) Level {
	if !c.EndUser {
		return Full
	}
	if instance == nil {
		return None
	}
	level := r.declaredLevel(c, instance)
	if r.Custom && level > None {
		return min(level, r.customLevel(c, instance))
	}
	return level
}

// SeesList reports whether an end user sees every instance that a list of an index can have, and the inputs of the index
// in each of them.
func (r *Rule) SeesList(c txn.Caller, inputs []struct{ Field, Value string }) bool {
	if r.Custom || !r.Declared() {
		return false
	}
	common, private := r.commonTo(inputs)
	level := r.declaredLevel(c, common.Interface())
	return level == Full || level == Shared && !private
}

// TenantOfList returns the tenant of every instance that a list of an index can have, or "" if there is no single one.
func (r *Rule) TenantOfList(inputs []struct{ Field, Value string }) string {
	common, _ := r.commonTo(inputs)
	return r.TenantOf(common.Interface())
}

// commonTo returns an instance with the values that all instances of a list share, and whether an input is private.
func (r *Rule) commonTo(inputs []struct{ Field, Value string }) (common protoreflect.Message, private bool) {
	common = r.newInstance().ProtoReflect()
	for _, in := range inputs {
		field, column, isPart := strings.Cut(in.Field, ".")
		fd := common.Descriptor().Fields().ByName(protoreflect.Name(field))
		private = private || slices.Contains(r.Private, fd)
		switch tenant := r.TenantColumn; {
		case in.Value == "":
		case !isPart:
			common.Set(fd, protoreflect.ValueOfString(in.Value))
		case tenant.Parts > 0 && column == tenant.Name: // the rule reads no other part of the key
			parts := make([]string, tenant.Parts)
			parts[tenant.Part] = in.Value
			common.Set(fd, protoreflect.ValueOfString(txn.JoinKey(parts...)))
		}
	}
	return common, private
}

// declaredLevel returns the highest level that the declared fields allow.
func (r *Rule) declaredLevel(c txn.Caller, m proto.Message) Level {
	switch {
	case IsAnonymous(c) && !r.Anonymous: // the instance is nested in one that anonymous users see
		return None
	// A caller without a tenant or a name must not match the instances in which that field is empty.
	case r.Tenant != nil && (c.Tenant == "" || !r.Admits(c.Role) || r.TenantOf(m) != c.Tenant):
		if r.HoldsMemberships() && c.Name != "" && r.Members.User.Of(m.ProtoReflect()) == c.Name {
			return Shared // or users could not find their tenants
		}
		return None
	case r.isOwner(c.Name, m):
		return Full
	case r.Public, r.Tenant != nil && len(r.Owner) == 0:
		return Shared
	case r.IsReader(c.Role) && c.Tenant != "" && r.TenantOf(m) == c.Tenant:
		return Shared
	case r.Custom && len(r.Owner) == 0: // the predicate decides alone, and can only lower this level
		return Full
	}
	return None
}

// customLevel calls the predicate. A panic or an undefined level hides the instance, because the predicate also runs
// on goroutines that serve many callers, and because an error would reveal that the instance exists.
func (r *Rule) customLevel(c txn.Caller, instance proto.Message) (level Level) {
	defer func() {
		if recover() != nil || level < None || level > Full {
			level = None
		}
	}()
	if r.predicate == nil {
		return None
	}
	return r.predicate(c, instance)
}

// copyWithout returns a shallow copy of m that lacks the given fields, and all unknown fields.
func copyWithout(m protoreflect.Message, omit []protoreflect.FieldDescriptor) protoreflect.Message {
	out := m.New()
	m.Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		if !slices.Contains(omit, fd) {
			out.Set(fd, v)
		}
		return true
	})
	return out
}
