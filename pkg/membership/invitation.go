package membership

import (
	"crypto/sha256"
	"fmt"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const invitationLifetime = 7 * 24 * time.Hour

// Invite returns a random code with which anyone can join the tenant in the given role, once and within a week. The
// caller must be an admin of the tenant, even if it is staff. To withdraw an invitation, delete it.
//
// Only a hash of the code is stored. Put the code in fields with the option debug_redact, which masks it in the history.
func (o *Organizations[M, R]) Invite(tx txn.Tx, tenant string, role R) (code string, _ error) {
	if err := o.requireAdmin(tx, tenant); err != nil {
		return "", err
	}
	value, err := o.schema.roleValue(role)
	if err != nil {
		return "", txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	revision, err := o.inviterRevision(tx, tenant)
	if err != nil {
		return "", err
	}
	code = fmt.Sprintf("%016x%016x", tx.Rand().Uint64(), tx.Rand().Uint64())
	key, fields, invitation := hashOf(code), o.schema.invitation, o.invitations.New()
	setString(invitation, fields.key, key)
	setString(invitation, fields.tenant, tenant)
	setString(invitation, fields.inviter, tx.Caller().Name)
	setString(invitation, fields.revision, revision)
	invitation.ProtoReflect().Set(fields.role, value)
	txn.Call(tx, o.invitationStep(key, txn.CommandCreate, invitation))
	// The deletion is trusted because it must succeed even if the inviter has been removed. An earlier one cancels it.
	expiry := o.invitationStep(key, txn.CommandDelete, &rkcyv1.Empty{}).At(tx.Now().Add(invitationLifetime))
	txn.Call(tx, txn.ScheduleCall(o.invitations.Name, key, "expire", expiry).Trusted())
	return code, nil
}

// inviterRevision returns the revision of the caller's membership, which is never empty.
func (o *Organizations[M, R]) inviterRevision(tx txn.Tx, tenant string) (string, error) {
	key := o.callerKey(tx, tenant)
	inviter, err := txn.Call(tx, o.read(key)).Get()
	if err != nil {
		return "", err
	}
	if !o.isAdmin(inviter) { // staff pass requireAdmin, but Accept would refuse their code
		return "", txn.Errorf(errcode.PermissionDenied, "only an admin of the organization can invite")
	}
	if getString(inviter, o.schema.revision) == "" { // the membership is older than the field, and an update sets it
		inviter, err = o.write(tx, key, txn.CommandUpdate, rkcyimpl.UpdatePayload(inviter, string(o.schema.revision.Name()))).Get()
		if err != nil {
			return "", err
		}
	}
	revision := getString(inviter, o.schema.revision)
	if revision == "" {
		return "", txn.Errorf(errcode.Internal, "invitations are not set up%s",
			staffnote.New("list the result of Organizations.Concerns in the application, instead of the arguments of membership.New"))
	}
	return revision, nil
}

// Accept uses up the code of an invitation, and makes the caller a member. It fails with errcode.NotFound if the code is
// unknown, used or expired, or if the inviter's membership has been updated or deleted since. Otherwise an admin could
// keep a code, and return after her removal.
func (o *Organizations[M, R]) Accept(tx txn.Tx, code string) (none M, _ error) {
	o.refuseSaga(tx)
	invitation, found, err := txn.Found(txn.Call(tx, o.invitationStep(hashOf(code), txn.CommandDelete, &rkcyv1.Empty{})).Get())
	if err != nil {
		return none, err
	}
	if !found {
		return none, txn.Errorf(errcode.NotFound, "the invitation is unknown, used or expired")
	}
	fields := o.schema.invitation
	tenant := getString(invitation, fields.tenant)
	inviter, found, err := txn.Found(txn.Call(tx, o.read(o.schema.key(tenant, getString(invitation, fields.inviter)))).Get())
	if err != nil {
		return none, abortOn(tx, err)
	}
	// The revision misses what a declared command has changed, so the role is checked too.
	if !found || !o.isAdmin(inviter) || getString(inviter, o.schema.revision) != getString(invitation, fields.revision) {
		return none, txn.Errorf(errcode.NotFound, "the invitation is no longer valid")
	}
	member, err := o.join(tx, tenant, invitation.ProtoReflect().Get(fields.role))
	return member, abortOn(tx, err) // a member who tries the code does not use it up
}

func (o *Organizations[M, R]) isAdmin(member M) bool {
	m, role := member.ProtoReflect(), o.schema.memberships.Role
	unset := role.HasPresence() && !m.Has(role) // it grants nothing, although it reads as the enum's zero value
	return !unset && m.Get(role).Equal(o.adminValue)
}

func (o *Organizations[M, R]) invitationStep(key, command string, payload proto.Message) txn.TypedStep[proto.Message] {
	return rkcyimpl.NewStep(o.invitations.Name, key, command, rkcyv1.Access_ACCESS_WRITE, payload, o.invitations.New).Trusted()
}

// hashOf returns the key of the invitation with a code. Keys appear in lists, logs and tools.
func hashOf(code string) string {
	return fmt.Sprintf("%x", sha256.Sum256([]byte(code)))
}
