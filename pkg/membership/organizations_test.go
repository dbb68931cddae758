package membership_test

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/examples/recipes/orgs"
	pb "github.com/rocketcycle/rocketcycle/examples/recipes/proto/orgs/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/membership"
	guildv1 "github.com/rocketcycle/rocketcycle/pkg/membership/testdata/guildv1"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// test/access tries to get around each precaution. These tests cover the guide's example, and other schemas and callers.

func user(name string) txn.Caller { return txn.Caller{ID: "jwt:" + name, Name: name, EndUser: true} }

func resultOf[R proto.Message](x *concerntest.Transaction[R]) R {
	result, _ := x.Ok().Result()
	return result
}

func TestExampleOfGuide(t *testing.T) {
	app := orgs.Application()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: app.Concerns, Functions: app.Services[0].Functions})
	ann, bob := user("ann"), user("bob")
	org := resultOf(concerntest.StartAs(t, r, ann, pb.OrgServiceFound(&pb.Org{Name: "Acme"})))
	invite := pb.OrgServiceInvite(&pb.Invitation{Org: org.GetId(), Role: pb.Role_VIEWER})
	accept := pb.OrgServiceAccept(resultOf(concerntest.StartAs(t, r, ann, invite)))
	member := resultOf(concerntest.StartAs(t, r, bob, accept))

	rename := pb.OrgServiceRename(&pb.Org{Id: org.GetId(), Name: "Globex"})
	concerntest.StartAs(t, r, bob, rename).Rejected(errcode.PermissionDenied)
	concerntest.StartAs(t, r, ann, pb.OrgServiceSetRole(&pb.Member{Id: member.GetId(), Role: pb.Role_ADMIN})).Ok()
	concerntest.StartAs(t, r, bob, rename).Ok()
	concerntest.StartAs(t, r, bob, invite).Ok() // it expires after his removal
	concerntest.StartAs(t, r, ann, pb.OrgServiceRemove(member)).Ok()
	concerntest.StartAs(t, r, ann, pb.OrgServiceLeave(org)).Rejected(errcode.FailedPrecondition, "needs an admin")
	concerntest.StartAs(t, r, ann, pb.OrgServiceDissolve(org)).Ok()

	r.Advance(8 * 24 * time.Hour)
	for _, c := range app.Concerns {
		if left := r.Instances(c.Name); len(left) > 0 {
			t.Errorf("%s still has %v", c.Name, left)
		}
	}
	if failed := r.FailedCalls(); len(failed) > 0 {
		t.Errorf("expiries have failed: %q", failed)
	}
}

type guilds = membership.Organizations[*guildv1.Rank, string]

// guildRunner runs a test's closures as functions. In its guild "north", ann is the leader.
type guildRunner struct {
	*concerntest.Runner
	t    *testing.T
	body func(txn.Tx) (string, error)
}

func newGuilds(h guildv1.RankHandler) *guilds {
	return membership.New[*guildv1.Rank](guildv1.NewRank(h), guildv1.NewSummons(nil), "leader")
}

func newGuildRunner(t *testing.T, concerns []platform.Concern) *guildRunner {
	r := &guildRunner{t: t}
	run := func(tx txn.Tx, _ *wrapperspb.StringValue) (*wrapperspb.StringValue, error) {
		result, err := r.body(tx)
		return wrapperspb.String(result), err
	}
	saga := func(s txn.Saga, in *wrapperspb.StringValue) (*wrapperspb.StringValue, error) { return run(s, in) }
	functions := []txn.Function{txn.NewFunction("run", run), txn.NewSaga("saga", saga)}
	r.Runner = concerntest.NewRunner(t, concerntest.Config{Concerns: concerns, Functions: functions})
	r.Put(&guildv1.Rank{Id: "ann/north", Title: "leader"})
	return r
}

func (r *guildRunner) as(c txn.Caller, body func(txn.Tx) (string, error)) *concerntest.Transaction[*wrapperspb.StringValue] {
	r.body = body
	return concerntest.StartAs(r.t, r.Runner, c, txn.Invoke[*wrapperspb.StringValue](txn.Function{Name: "run"}, wrapperspb.String("")))
}

func invite(g *guilds, title string) func(txn.Tx) (string, error) {
	return func(tx txn.Tx) (string, error) { return g.Invite(tx, "north", title) }
}

func accept(g *guilds, code *wrapperspb.StringValue) func(txn.Tx) (string, error) {
	return func(tx txn.Tx) (string, error) {
		rank, err := g.Accept(tx, code.GetValue())
		return rank.GetId() + " " + rank.GetTitle(), err
	}
}

func TestOtherNamesKeyOrderAndRoleType(t *testing.T) {
	g := newGuilds(nil)
	r := newGuildRunner(t, g.Concerns())
	r.as(user("ann"), invite(g, "")).Rejected(errcode.InvalidArgument)
	code := resultOf(r.as(user("ann"), invite(g, "scout")))
	r.as(user("ann"), accept(g, code)).Rejected(errcode.AlreadyExists)
	r.as(txn.Caller{ID: "anonymous", EndUser: true}, accept(g, code)).Rejected(errcode.PermissionDenied)
	if got := resultOf(r.as(user("bob"), accept(g, code))).GetValue(); got != "bob/north scout" {
		t.Errorf("the new member is %q", got)
	}
	promote := func(tx txn.Tx) (string, error) {
		_, err := g.SetRole(tx, "bob/north", "leader")
		return "", err
	}
	r.as(user("bob"), promote).Rejected(errcode.PermissionDenied)
	r.as(user("ann"), promote).Ok()
}

func TestIgnoredRefusalDoesNotCommit(t *testing.T) {
	g := newGuilds(nil)
	r := newGuildRunner(t, g.Concerns())
	r.Put(&guildv1.Rank{Id: "bob/north", Title: "scout"})
	r.as(user("ann"), func(tx txn.Tx) (string, error) {
		_, _ = g.Leave(tx, "north")
		return "", nil
	}).Rejected(errcode.FailedPrecondition, "needs an admin")
	r.as(user("ann"), func(tx txn.Tx) (string, error) {
		_ = g.Dissolve(tx, "north")
		return "", nil
	}).Rejected(errcode.FailedPrecondition, "last member")
}

func TestSagaIsRefused(t *testing.T) {
	g := newGuilds(nil)
	r := newGuildRunner(t, g.Concerns())
	r.body = g.Found
	step := txn.Invoke[*wrapperspb.StringValue](txn.Function{Name: "saga", Saga: true}, wrapperspb.String(""))
	_, err := txn.Do(txn.WithCaller(t.Context(), txn.Caller{ID: "jwt:sam", Name: "sam"}), r, step)
	if ranks := r.Instances(guildv1.RankConcern); !strings.Contains(fmt.Sprint(err), "transaction function") || len(ranks) != 1 {
		t.Errorf("the saga has ended with %v, and the ranks are %v", err, ranks)
	}
}

func TestNoInvitationWithoutRevisions(t *testing.T) {
	r := newGuildRunner(t, []platform.Concern{guildv1.NewRank(nil), guildv1.NewSummons(nil)})
	r.as(user("ann"), invite(newGuilds(nil), "scout")).Rejected(errcode.Internal)
}

// Applications have stored such invitations with code of their own. A declared command can demote an inviter without
// changing the revision.
func TestStoredInvitationAdmitsOnlyIfInviterIsAdmin(t *testing.T) {
	g := newGuilds(nil)
	r := newGuildRunner(t, g.Concerns())
	for _, title := range []string{"leader", "scout"} { // it is also the inviter's name, and the code
		r.Put(&guildv1.Rank{Id: title + "/north", Title: title, Revision: "1"})
		hash := fmt.Sprintf("%x", sha256.Sum256([]byte(title)))
		r.Put(&guildv1.Summons{Id: hash, Guild: "north", Title: "leader", Inviter: title, InviterRevision: "1"})
	}
	r.as(user("bob"), accept(g, wrapperspb.String("scout"))).Rejected(errcode.NotFound, "no longer valid")
	r.as(user("bob"), accept(g, wrapperspb.String("leader"))).Ok()
}

// noJesters implements guildv1.RankHandler.
type noJesters struct{}

func (noJesters) ValidateCreate(_ concern.Context, rank *guildv1.Rank) error {
	if rank.GetTitle() == "jester" {
		return txn.Errorf(errcode.FailedPrecondition, "no jesters")
	}
	return nil
}

func TestApplicationsValidationStillRuns(t *testing.T) {
	g := newGuilds(noJesters{})
	r := newGuildRunner(t, g.Concerns())
	r.as(user("bob"), accept(g, resultOf(r.as(user("ann"), invite(g, "jester"))))).Rejected(errcode.FailedPrecondition)
}

func TestNewNamesWhatIsMissing(t *testing.T) {
	member, invitation := pb.NewMember(nil), pb.NewInvitation(nil)
	for want, create := range map[string]func(){
		"have the type *orgsv1.Member":      func() { membership.New[*pb.Org](member, invitation, pb.Role_ADMIN) },
		"needs the option membership":       func() { membership.New[*pb.Org](pb.NewOrg(nil), invitation, pb.Role_ADMIN) },
		`role "ADMIN" is not a valid`:       func() { membership.New[*pb.Member](member, invitation, "ADMIN") },
		`by: "org", where: "role = EDITOR"`: func() { membership.New[*pb.Member](member, invitation, pb.Role_EDITOR) },
		`"string inviter_revision"`:         func() { membership.New[*pb.Member](member, pb.NewOrg(nil), pb.Role_ADMIN) },
	} {
		func() {
			defer func() {
				if got := fmt.Sprint(recover()); !strings.Contains(got, want) {
					t.Errorf("the panic is %q, want %q", got, want)
				}
			}()
			create()
		}()
	}
}
