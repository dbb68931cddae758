package membership

import (
	"fmt"
	"math"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/column"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Organizations manages memberships of type M, whose roles have the type R: a generated enum, or string. It is immutable.
//
// Its methods are for transaction functions, and fail in a saga. A function must return their errors.
type Organizations[M proto.Message, R comparable] struct {
	members, invitations platform.Concern
	schema               *schema
	admin                R
	adminValue           protoreflect.Value
}

// New returns the organizations whose members and invitations are in the given Concerns. Those who have the role admin
// manage the other members, and can grant any role.
//
// Besides the option membership, M needs the field "string revision", an index by the tenant, and another one that
// lists only the admins. An invitation needs a string key, the fields "string inviter" and "string inviter_revision",
// and two fields that are named like the membership's tenant and role. New panics with a list of what is missing.
func New[M proto.Message, R comparable](members, invitations platform.Concern, admin R) *Organizations[M, R] {
	if _, ok := members.New().(M); !ok {
		panic(fmt.Sprintf("membership.New: the instances of %s have the type %T; pass that type", members.Name, members.New()))
	}
	s, err := parseSchema(members, invitations, admin)
	if err != nil {
		panic("membership.New: " + err.Error())
	}
	adminValue, _ := s.roleValue(admin) // parseSchema has checked it
	return &Organizations[M, R]{
		members: withRevisions(members, s.revision), invitations: invitations, schema: s, admin: admin, adminValue: adminValue,
	}
}

// withRevisions returns a Concern that gives an instance a new revision at each create and update, even by staff.
func withRevisions(def platform.Concern, revision protoreflect.FieldDescriptor) platform.Concern {
	create, update := def.ValidateCreate, def.ValidateUpdate
	def.ValidateCreate = func(ctx concern.Context, in proto.Message) error {
		if create != nil {
			if err := create(ctx, in); err != nil {
				return err
			}
		}
		setString(in, revision, ctx.TxnID().String())
		return nil
	}
	def.ValidateUpdate = func(ctx concern.Context, before, after proto.Message) error {
		if update != nil {
			if err := update(ctx, before, after); err != nil {
				return err
			}
		}
		setString(after, revision, ctx.TxnID().String())
		return nil
	}
	return def
}

// Concerns returns the members and the invitations for platform.Application.Concerns. List them instead of those that
// New was given, because they also maintain the revisions on which invitations depend.
func (o *Organizations[M, R]) Concerns() []platform.Concern {
	return []platform.Concern{o.members, o.invitations}
}

// Found makes the caller the admin of a new tenant, and returns its key. The key is generated: a user who could choose it
// might claim it before its rightful owner, or inherit the data of a dissolved organization.
func (o *Organizations[M, R]) Found(tx txn.Tx) (tenant string, _ error) {
	o.refuseSaga(tx)
	tenant = tx.NewKey()
	if _, err := o.join(tx, tenant, o.adminValue); err != nil {
		return "", err
	}
	return tenant, nil
}

// SetRole changes the role of the membership with the given key. The caller must be an admin, and an admin must remain.
func (o *Organizations[M, R]) SetRole(tx txn.Tx, key string, role R) (none M, _ error) {
	tenant, err := o.requireAdminOf(tx, key)
	if err != nil {
		return none, err
	}
	value, err := o.schema.roleValue(role)
	if err != nil {
		return none, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	payload := rkcyimpl.UpdatePayload(o.member(key, value), string(o.schema.memberships.Role.Name()))
	return o.keepAdmin(tx, tenant, o.write(tx, key, txn.CommandUpdate, payload))
}

// Remove deletes the membership with the given key. The caller must be an admin, and an admin must remain.
func (o *Organizations[M, R]) Remove(tx txn.Tx, key string) (none M, _ error) {
	tenant, err := o.requireAdminOf(tx, key)
	if err != nil {
		return none, err
	}
	return o.keepAdmin(tx, tenant, o.write(tx, key, txn.CommandDelete, &rkcyv1.Empty{}))
}

// Leave deletes the caller's membership, if an admin remains.
func (o *Organizations[M, R]) Leave(tx txn.Tx, tenant string) (M, error) {
	o.refuseSaga(tx)
	return o.keepAdmin(tx, tenant, o.write(tx, o.callerKey(tx, tenant), txn.CommandDelete, &rkcyv1.Empty{}))
}

// Dissolve deletes the caller's membership, if it is the tenant's last one. No end user has access through a membership
// afterwards, and no invitation is valid. Deleting the tenant's data is up to the function.
func (o *Organizations[M, R]) Dissolve(tx txn.Tx, tenant string) error {
	o.refuseSaga(tx)
	if _, err := o.write(tx, o.callerKey(tx, tenant), txn.CommandDelete, &rkcyv1.Empty{}).Get(); err != nil {
		return err
	}
	others, err := o.count(tx, o.schema.everyone, tenant)
	if err == nil && others > 0 {
		err = txn.Errorf(errcode.FailedPrecondition, "only the last member can dissolve an organization")
	}
	return abortOn(tx, err)
}

// keepAdmin returns the result of a change, or an error if it has left the tenant without an admin.
func (o *Organizations[M, R]) keepAdmin(tx txn.Tx, tenant string, change txn.Future[M]) (none M, _ error) {
	changed, err := change.Get()
	if err != nil {
		return none, err
	}
	admins, err := o.count(tx, o.schema.admins, tenant)
	if err == nil && admins == 0 {
		err = txn.Errorf(errcode.FailedPrecondition, "an organization needs an admin; appoint another one first")
	}
	if err != nil {
		return none, abortOn(tx, err)
	}
	return changed, nil
}

// abortOn returns err. If that is not nil, the transaction aborts even if the function drops the error, which would
// otherwise commit the write that has been refused.
func abortOn(tx txn.Tx, err error) error {
	if err != nil {
		tx.Failed(err)
	}
	return err
}

// refuseSaga fails a saga, in which a write would commit apart from its check.
func (o *Organizations[M, R]) refuseSaga(tx txn.Tx) { tx.Writes(o.members.Name, math.MaxInt) }

// requireAdmin returns an error if the caller is an end user who is not an admin of the tenant.
func (o *Organizations[M, R]) requireAdmin(tx txn.Tx, tenant string) error {
	o.refuseSaga(tx)
	return rkcyimpl.RequireRole(tx, o.members.Name, o.schema.key(tenant, ""), []R{o.admin})
}

// requireAdminOf is requireAdmin for the tenant of a membership.
func (o *Organizations[M, R]) requireAdminOf(tx txn.Tx, key string) (tenant string, _ error) {
	var parts [2]string
	if err := column.ScanKey(o.members.Name, key, &parts[0], &parts[1]); err != nil {
		return "", err
	}
	tenant = parts[o.schema.memberships.Tenant.Part]
	return tenant, o.requireAdmin(tx, tenant)
}

// join makes the caller a member.
func (o *Organizations[M, R]) join(tx txn.Tx, tenant string, role protoreflect.Value) (none M, _ error) {
	if tx.Caller().Name == "" {
		return none, abortOn(tx, txn.Errorf(errcode.PermissionDenied, "only a user who has logged in can become a member"))
	}
	key := o.callerKey(tx, tenant)
	return o.write(tx, key, txn.CommandCreate, o.member(key, role)).Get()
}

func (o *Organizations[M, R]) callerKey(tx txn.Tx, tenant string) string {
	return o.schema.key(tenant, tx.Caller().Name)
}

func (o *Organizations[M, R]) newMember() M {
	m, _ := o.members.New().(M) // New has checked the type
	return m
}

func (o *Organizations[M, R]) member(key string, role protoreflect.Value) M {
	m := o.newMember()
	setString(m, o.schema.memberships.Tenant.Field, key)
	m.ProtoReflect().Set(o.schema.memberships.Role, role)
	return m
}

// read is trusted, because the caller may not be a member yet, and the rule need not show members each other.
func (o *Organizations[M, R]) read(key string) txn.TypedStep[M] {
	return rkcyimpl.NewStep(o.members.Name, key, txn.CommandRead, rkcyv1.Access_ACCESS_READ, &rkcyv1.Empty{}, o.newMember).Trusted()
}

// write changes a membership, which no end user may do directly. The methods that use it have checked the caller.
func (o *Organizations[M, R]) write(tx txn.Tx, key, command string, payload proto.Message) txn.Future[M] {
	return txn.Call(tx, rkcyimpl.NewStep(o.members.Name, key, command, rkcyv1.Access_ACCESS_WRITE, payload, o.newMember).Trusted())
}

func (o *Organizations[M, R]) count(tx txn.Tx, x index, tenant string) (int, error) {
	source := rkcyimpl.Source[string, M]{
		Concern: o.members.Name, Index: x.name, Sorter: x.columns, Read: o.read, KeyOf: func(m M) string { return o.members.KeyOf(m) },
	}
	return rkcyimpl.NewRange[string](rkcyimpl.Trusted(tx), source, x.columns.ValueOf(tenant)).Count().Get()
}

func getString(m proto.Message, field protoreflect.FieldDescriptor) string {
	return m.ProtoReflect().Get(field).String()
}

func setString(m proto.Message, field protoreflect.FieldDescriptor, value string) {
	m.ProtoReflect().Set(field, protoreflect.ValueOfString(value))
}
