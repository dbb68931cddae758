package access

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/membership"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/sensitive"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// This file tests package membership.

var organizations = membership.New[*teamv1.Member](teamv1.NewMember(nil), teamv1.NewInvitation(nil), teamv1.Role_ADMIN)

func (team) Found(tx txn.Tx, in *teamv1.Org) (*teamv1.Org, error) {
	id, err := organizations.Found(tx)
	if err != nil {
		return nil, err
	}
	return teamv1.Orgs(tx).Trusted().Create(&teamv1.Org{Id: id, Name: in.GetName()}).Get()
}

func (team) Invite(tx txn.Tx, in *teamv1.Invitation) (*teamv1.InvitationCode, error) {
	code, err := organizations.Invite(tx, in.GetOrg(), in.GetRole())
	return &teamv1.InvitationCode{Code: code}, err
}

func (team) Accept(tx txn.Tx, in *teamv1.InvitationCode) (*teamv1.Member, error) {
	return organizations.Accept(tx, in.GetCode())
}

func (team) SetRole(tx txn.Tx, in *teamv1.Member) (*teamv1.Member, error) {
	return organizations.SetRole(tx, in.GetId(), in.GetRole())
}

func (team) Remove(tx txn.Tx, in *teamv1.Member) (*teamv1.Member, error) {
	return organizations.Remove(tx, in.GetId())
}

func (team) Leave(tx txn.Tx, in *teamv1.Ref) (*teamv1.Member, error) {
	return organizations.Leave(tx, in.GetId())
}

func (team) Dissolve(tx txn.Tx, in *teamv1.Ref) (*teamv1.Org, error) {
	if err := organizations.Dissolve(tx, in.GetId()); err != nil {
		return nil, err
	}
	return teamv1.Orgs(tx).Trusted().Delete(in.GetId()).Get()
}

func (t team) DeleteTasks(tx txn.Tx, in *teamv1.Ref) (*teamv1.Ref, error) {
	if err := teamv1.Members(tx).RequireRole(in.GetId(), teamv1.Role_ADMIN); err != nil {
		return nil, err
	}
	return t.DeleteTaskBatch(tx, in)
}

// DeleteTaskBatch has batches of one task, so that a test needs few.
func (team) DeleteTaskBatch(tx txn.Tx, in *teamv1.Ref) (*teamv1.Ref, error) {
	keys, err := teamv1.Tasks(tx).Trusted().OfOrg(in.GetId()).Limit(1).Keys().Get()
	if err != nil || len(keys) == 0 {
		return in, err
	}
	teamv1.Tasks(tx).Trusted().Delete(keys[0])
	teamv1.Orgs(tx).Trusted().ScheduleCall(in.GetId(), "delete", teamv1.TeamDeleteTaskBatch(in).At(tx.Now().Add(time.Second)))
	return in, nil
}

// resultOf returns the result of a transaction, which must have committed.
func resultOf[R proto.Message](x *concerntest.Transaction[R]) R {
	result, _ := x.Ok().Result()
	return result
}

// organization is a new organization that ann has founded.
type organization struct {
	*concerntest.Runner
	t  *testing.T
	id string
}

func found(t *testing.T) *organization {
	t.Helper()
	o := &organization{Runner: newTeam(t, teamv1.NewTeam(team{}).Functions...), t: t}
	o.id = resultOf(concerntest.StartAs(t, o.Runner, teamUser("ann"), teamv1.TeamFound(&teamv1.Org{Name: "Globex"}))).GetId()
	return o
}

func (o *organization) as(user string, step txn.TypedStep[*teamv1.Member]) *concerntest.Transaction[*teamv1.Member] {
	return concerntest.StartAs(o.t, o.Runner, teamUser(user), step)
}

func (o *organization) invite(inviter string, role teamv1.Role) *concerntest.Transaction[*teamv1.InvitationCode] {
	return concerntest.StartAs(o.t, o.Runner, teamUser(inviter), teamv1.TeamInvite(&teamv1.Invitation{Org: o.id, Role: role}))
}

// acceptance returns the step that accepts a new invitation.
func (o *organization) acceptance(inviter string, role teamv1.Role) txn.TypedStep[*teamv1.Member] {
	return teamv1.TeamAccept(resultOf(o.invite(inviter, role)))
}

func TestFounderCannotChooseTheKey(t *testing.T) {
	o := found(t)
	for _, id := range []string{o.id, "acme", "unused"} {
		got := resultOf(concerntest.StartAs(t, o.Runner, teamUser("mallory"), teamv1.TeamFound(&teamv1.Org{Id: id})))
		if got.GetId() == id {
			t.Errorf("the founder has chosen the key %q", id)
		}
	}
}

func TestOnlyAnInvitationAddsAMember(t *testing.T) {
	o := found(t)
	victim := member(o.id, "bob", teamv1.Role_VIEWER)
	o.as("ann", teamv1.MemberCreate(victim).AsCaller()).Rejected(errcode.PermissionDenied)
	o.as("ann", teamv1.TeamSetRole(victim)).Rejected(errcode.NotFound)
	o.invite("mallory", teamv1.Role_ADMIN).Rejected(errcode.PermissionDenied)
	o.as("mallory", teamv1.TeamAccept(&teamv1.InvitationCode{Code: "a guess"})).Rejected(errcode.NotFound)

	once, late := o.acceptance("ann", teamv1.Role_EDITOR), o.acceptance("ann", teamv1.Role_EDITOR)
	if got := resultOf(o.as("bob", once)); got.Key().User != "bob" || got.GetRole() != teamv1.Role_EDITOR {
		t.Errorf("the new member is %v, want bob as an editor", got)
	}
	o.as("mallory", once).Rejected(errcode.NotFound)
	o.invite("bob", teamv1.Role_VIEWER).Rejected(errcode.PermissionDenied)
	o.as("bob", teamv1.TeamSetRole(member(o.id, "bob", teamv1.Role_ADMIN))).Rejected(errcode.PermissionDenied)
	o.as("bob", teamv1.TeamRemove(member(o.id, "ann", 0))).Rejected(errcode.PermissionDenied)
	o.Advance(8 * 24 * time.Hour)
	o.as("mallory", late).Rejected(errcode.NotFound)
}

func TestStoredInvitationDoesNotAdmit(t *testing.T) {
	o := found(t)
	code := resultOf(o.invite("ann", teamv1.Role_ADMIN))
	stored := o.Instances(teamv1.InvitationConcern)
	if len(stored) != 1 || strings.Contains(fmt.Sprint(stored), code.GetCode()) {
		t.Fatalf("staff can list the invitations %v, whose code is %s", stored, code.GetCode())
	}
	for key := range stored {
		o.as("viewer", teamv1.TeamAccept(&teamv1.InvitationCode{Code: key})).Rejected(errcode.NotFound)
	}
	if shown, err := sensitive.Masked(code); err != nil || strings.Contains(fmt.Sprint(shown), code.GetCode()) {
		t.Errorf("the history shows the response as %v, %v", shown, err)
	}
	o.as("bob", teamv1.TeamAccept(code)).Ok()
}

func TestRemovedAdminCannotReturnWithAnInvitation(t *testing.T) {
	o := found(t)
	o.as("mallory", o.acceptance("ann", teamv1.Role_ADMIN)).Ok()
	others := fmt.Sprintf("%x", sha256.Sum256([]byte(resultOf(o.invite("ann", teamv1.Role_ADMIN)).GetCode())))
	concerntest.StartAs(t, o.Runner, teamUser("ann"), teamv1.InvitationRead(others).AsCaller()).Ok()
	concerntest.StartAs(t, o.Runner, teamUser("mallory"), teamv1.InvitationRead(others).AsCaller()).Rejected(errcode.NotFound)
	kept := o.acceptance("mallory", teamv1.Role_ADMIN)
	o.as("ann", teamv1.TeamSetRole(member(o.id, "mallory", teamv1.Role_VIEWER))).Ok()
	o.as("accomplice", kept).Rejected(errcode.NotFound)
	o.as("ann", teamv1.TeamRemove(member(o.id, "mallory", 0))).Ok()
	o.as("mallory", kept).Rejected(errcode.NotFound)
}

func TestInvitationDoesNotRevive(t *testing.T) {
	o := found(t)
	admin, viewer := member(o.id, "mallory", teamv1.Role_ADMIN), member(o.id, "mallory", teamv1.Role_VIEWER)
	o.as("mallory", o.acceptance("ann", teamv1.Role_ADMIN)).Ok()
	for _, change := range []func(){
		func() { o.as("ann", teamv1.TeamSetRole(admin)).Ok() },
		func() {
			o.as("ann", teamv1.TeamRemove(admin)).Ok()
			o.as("mallory", o.acceptance("ann", teamv1.Role_ADMIN)).Ok()
		},
		func() { // staff bypass the functions
			concerntest.Start(t, o.Runner, teamv1.MemberUpdate(viewer, "role")).Ok()
			concerntest.Start(t, o.Runner, teamv1.MemberUpsert(admin, "role")).Ok()
		},
	} {
		kept := o.acceptance("mallory", teamv1.Role_ADMIN)
		change()
		o.as("accomplice", kept).Rejected(errcode.NotFound, "no longer valid")
	}
	o.as("bob", o.acceptance("mallory", teamv1.Role_VIEWER)).Ok()
}

func TestStaffGetNoUselessInvitation(t *testing.T) {
	o := found(t)
	staff := txn.Caller{ID: "jwt:sam", Name: "sam"}
	concerntest.StartAs(t, o.Runner, staff, teamv1.TeamInvite(&teamv1.Invitation{Org: o.id})).Rejected(errcode.NotFound)
}

func TestUndefinedRoleIsRefusedAndGrantsNothing(t *testing.T) {
	const undefined = teamv1.Role(99)
	o := found(t)
	o.invite("ann", undefined).Rejected(errcode.InvalidArgument, "role 99")
	o.as("bob", o.acceptance("ann", teamv1.Role_VIEWER)).Ok()
	o.as("ann", teamv1.TeamSetRole(member(o.id, "bob", undefined))).Rejected(errcode.InvalidArgument, "role 99")

	newer := member("acme", "nina", undefined) // as a newer release would store it
	o.Put(newer)
	concerntest.StartAs(t, o.Runner, teamUser("nina"), teamv1.DocRead(docKey("acme", "plan")).AsCaller()).Rejected(errcode.NotFound)
	concerntest.Start(t, o.Runner, teamv1.MemberUpdate(newer, "revision")).Ok()
	o.as("alice", teamv1.TeamSetRole(member("acme", "nina", teamv1.Role_VIEWER))).Ok()
	concerntest.StartAs(t, o.Runner, teamUser("nina"), teamv1.DocRead(docKey("acme", "plan")).AsCaller()).Ok()
}

func TestCascadeOutlastsTheAdminWhoStartedIt(t *testing.T) {
	r := newTeam(t, teamv1.NewTeam(team{}).Functions...)
	for i := range 5 {
		r.Put(&teamv1.Task{Id: fmt.Sprintf("%d/acme", i)})
	}
	start := teamv1.TeamDeleteTasks(&teamv1.Ref{Id: "acme"})
	concerntest.StartAs(t, r, teamUser("bob"), start).Rejected(errcode.PermissionDenied)
	concerntest.StartAs(t, r, teamUser("alice"), start).Ok()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "alice"))).Ok()
	r.Advance(time.Minute)
	if left, failed := r.Instances(teamv1.TaskConcern), r.FailedCalls(); len(left) > 0 || len(failed) > 0 {
		t.Errorf("%d tasks are left, and the failed calls are %q", len(left), failed)
	}
}

func TestAnyoneButTheLastAdminCanLeave(t *testing.T) {
	o := found(t)
	leave := teamv1.TeamLeave(&teamv1.Ref{Id: o.id})
	for _, user := range []string{"bob", "eddie"} {
		o.as(user, o.acceptance("ann", teamv1.Role_VIEWER)).Ok()
	}
	o.as("bob", leave).Ok()
	ann := member(o.id, "ann", teamv1.Role_EDITOR)
	for _, step := range []txn.TypedStep[*teamv1.Member]{leave, teamv1.TeamRemove(ann), teamv1.TeamSetRole(ann)} {
		o.as("ann", step).Rejected(errcode.FailedPrecondition, "needs an admin")
	}
	o.as("ann", teamv1.TeamSetRole(member(o.id, "eddie", teamv1.Role_ADMIN))).Ok()
	o.as("ann", leave).Ok()
}

func TestDissolvedOrganizationLeavesNoAccess(t *testing.T) {
	o := found(t)
	dissolve := teamv1.TeamDissolve(&teamv1.Ref{Id: o.id})
	pending := o.acceptance("ann", teamv1.Role_ADMIN)
	o.as("bob", o.acceptance("ann", teamv1.Role_VIEWER)).Ok()
	for user, want := range map[string]errcode.Code{
		"ann": errcode.FailedPrecondition, "bob": errcode.FailedPrecondition, "mallory": errcode.NotFound,
	} {
		concerntest.StartAs(t, o.Runner, teamUser(user), dissolve).Rejected(want)
	}
	o.as("bob", teamv1.TeamLeave(&teamv1.Ref{Id: o.id})).Ok()
	concerntest.StartAs(t, o.Runner, teamUser("ann"), dissolve).Ok()
	o.invite("ann", teamv1.Role_ADMIN).Rejected(errcode.PermissionDenied)
	o.as("ann", pending).Rejected(errcode.NotFound)
}
