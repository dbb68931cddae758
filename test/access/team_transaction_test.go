package access

import (
	"errors"
	"strconv"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// teamUser returns an end user whose token claims the tenant acme, which must make no difference.
func teamUser(name string) txn.Caller {
	return txn.Caller{ID: "jwt:" + name, Name: name, Tenant: "acme", EndUser: true}
}

// script returns a function that runs body.
func script(name string, body func(txn.Tx) error) txn.Function {
	return txn.NewFunction(name, func(tx txn.Tx, in *teamv1.Ref) (*teamv1.Ref, error) { return in, body(tx) })
}

func invoke(f txn.Function) txn.TypedStep[*teamv1.Ref] {
	return txn.Invoke[*teamv1.Ref](f, &teamv1.Ref{})
}

func newTeam(t *testing.T, functions ...txn.Function) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: teamApplication().Concerns, Functions: functions})
	r.Put(teamData()...)
	return r
}

func edit(key, text string) txn.TypedStep[*teamv1.Doc] {
	return teamv1.DocUpdate(&teamv1.Doc{Id: key, Text: text}, "text").AsCaller()
}

func TestStepsFollowMemberships(t *testing.T) {
	const ok, missing, denied = errcode.Code(0), errcode.NotFound, errcode.PermissionDenied
	count := script("count", func(tx txn.Tx) error {
		_, err := teamv1.Tasks(tx).AsCaller().OfOrg("acme").Keys().Get()
		return err
	})
	anyRole := script("anyRole", func(tx txn.Tx) error { return teamv1.Members(tx).RequireRole("acme") })
	adminOnly := script("adminOnly", func(tx txn.Tx) error { return teamv1.Members(tx).RequireRole("acme", teamv1.Role_ADMIN) })
	promote := func(c txn.Caller) *teamv1.Member { return member("acme", c.Name, teamv1.Role_ADMIN) }
	fixed := func(s txn.Step) func(txn.Caller) txn.Step { return func(txn.Caller) txn.Step { return s } }
	// The users are an admin, an editor and a viewer of acme, and an admin of another tenant.
	users := [4]string{"alice", "eddie", "bob", "mallory"}
	for name, c := range map[string]struct {
		step func(txn.Caller) txn.Step
		want [4]errcode.Code
	}{
		"read":         {fixed(teamv1.DocRead(docKey("acme", "plan")).AsCaller().Step), [4]errcode.Code{ok, ok, ok, missing}},
		"custom rule":  {fixed(teamv1.DocRead(docKey("acme", "draft")).AsCaller().Step), [4]errcode.Code{ok, ok, missing, missing}},
		"roles":        {fixed(teamv1.InvoiceRead("acme").AsCaller().Step), [4]errcode.Code{ok, missing, missing, missing}},
		"update":       {fixed(edit("acme/plan", "x").Step), [4]errcode.Code{ok, ok, denied, missing}},
		"delete":       {fixed(teamv1.DocDelete(docKey("acme", "plan")).AsCaller().Step), [4]errcode.Code{ok, ok, denied, missing}},
		"create":       {fixed(teamv1.DocCreate(&teamv1.Doc{Id: "acme/new"}).AsCaller().Step), [4]errcode.Code{ok, ok, denied, denied}},
		"scan":         {fixed(invoke(count).Step), [4]errcode.Code{ok, ok, ok, denied}},
		"any role":     {fixed(invoke(anyRole).Step), [4]errcode.Code{ok, ok, ok, denied}},
		"certain role": {fixed(invoke(adminOnly).Step), [4]errcode.Code{ok, denied, denied, denied}},
		"create with the tenant in a field": {
			fixed(teamv1.InvoiceCreate(&teamv1.Invoice{Id: "new", Org: "acme"}).AsCaller().Step),
			[4]errcode.Code{ok, denied, denied, denied},
		},
		"create without a tenant": {
			fixed(teamv1.InvoiceCreate(&teamv1.Invoice{Id: "new"}).AsCaller().Step), [4]errcode.Code{denied, denied, denied, denied},
		},
		"overwrite from another tenant": {
			fixed(teamv1.InvoiceUpsert(&teamv1.Invoice{Id: "acme", Org: "evil"}, "org").AsCaller().Step),
			[4]errcode.Code{denied, missing, missing, missing},
		},
		"own membership": {
			func(c txn.Caller) txn.Step { return teamv1.MemberUpsert(promote(c), "role").AsCaller().Step },
			[4]errcode.Code{denied, denied, denied, denied},
		},
		"precondition on a trusted step": {
			fixed(teamv1.DocRead(docKey("acme", "plan")).Require(&txn.Precondition{Exists: true}).Step),
			[4]errcode.Code{ok, ok, ok, errcode.FailedPrecondition},
		},
	} {
		t.Run(name, func(t *testing.T) {
			for i, user := range users {
				caller := teamUser(user)
				_, err := newTeam(t, count, anyRole, adminOnly).Run(txn.WithCaller(t.Context(), caller), c.step(caller))
				if (err == nil) != (c.want[i] == ok) || err != nil && txn.CodeOf(err) != c.want[i] {
					t.Errorf("as %s: %v; want the code %v", user, err, c.want[i])
				}
			}
		})
	}
}

func TestOnlyMembersSeeTheErrorOfAHandler(t *testing.T) {
	r, quote := newTeam(t), teamv1.DocQuote(docKey("acme", "plan"), &teamv1.Ref{}).Trusted()
	concerntest.StartAs(t, r, teamUser("bob"), quote).Rejected(errcode.FailedPrecondition, tenantMarker)
	concerntest.StartAs(t, r, teamUser("mallory"), quote).Rejected(errcode.FailedPrecondition, "may not see")
}

func TestCheckSeesMembershipFromBeforeTheTransaction(t *testing.T) {
	leave := script("leave", func(tx txn.Tx) error {
		if _, err := txn.Call(tx, teamv1.MemberDelete(memberKey("acme", "eddie")).Trusted()).Get(); err != nil {
			return err
		}
		txn.Call(tx, edit("acme/plan", "goodbye"))
		return nil
	})
	r := newTeam(t, leave)
	concerntest.StartAs(t, r, teamUser("eddie"), invoke(leave)).Ok()
	concerntest.StartAs(t, r, teamUser("eddie"), edit("acme/plan", "again")).Rejected(errcode.NotFound)
}

func wantText(t *testing.T, r *concerntest.Runner, key, want string) {
	t.Helper()
	if got := r.Instance(teamv1.DocConcern, key); !proto.Equal(got, &teamv1.Doc{Id: key, Text: want}) {
		t.Errorf("got %v, want the text %q", got, want)
	}
}

// ticker returns a function that writes the hour into the plan of acme as an editor, and schedules itself an hour later.
func ticker() txn.Function {
	var tick txn.Function
	tick = script("tick", func(tx txn.Tx) error {
		if err := teamv1.Members(tx).RequireRole("acme", teamv1.Role_EDITOR); err != nil {
			return err
		}
		txn.Call(tx, edit("acme/plan", strconv.Itoa(tx.Now().Hour())))
		txn.Call(tx, txn.ScheduleCall(teamv1.DocConcern, "acme/plan", "tick", invoke(tick).At(tx.Now().Add(time.Hour))))
		return nil
	})
	return tick
}

// The call that is pending when its caller loses a role still runs, but the next one does not.
func TestScheduledCallDoesNotPassOnALostRole(t *testing.T) {
	for name, lose := range map[string]txn.TypedStep[*teamv1.Member]{
		"removal":  teamv1.MemberDelete(memberKey("acme", "eddie")),
		"demotion": teamv1.MemberUpdate(member("acme", "eddie", teamv1.Role_VIEWER), "role"),
	} {
		t.Run(name, func(t *testing.T) {
			r := newTeam(t, ticker())
			concerntest.StartAs(t, r, teamUser("eddie"), invoke(ticker())).Ok()
			r.Advance(3 * time.Hour)
			concerntest.Start(t, r, lose).Ok()
			last := r.Now().Add(time.Hour)
			r.Advance(5 * time.Hour)
			wantText(t, r, "acme/plan", strconv.Itoa(last.Hour()))
			if failed := r.FailedCalls(); len(failed) != 1 {
				t.Errorf("the failed calls are %q; want the second one after the loss", failed)
			}
		})
	}
}

func TestScheduledCallsOutliveMembership(t *testing.T) {
	tick := ticker()
	begin := script("begin", func(tx txn.Tx) error {
		soon := tx.Now().Add(time.Hour)
		txn.Call(tx, txn.ScheduleCall(teamv1.DocConcern, "acme/plan", "tick", invoke(tick).At(soon)))
		txn.Call(tx, txn.ScheduleCall(teamv1.DocConcern, "acme/plan", "theft", edit("evil/plan", "stolen").Trusted().At(soon)))
		return nil
	})
	r := newTeam(t, tick, begin)
	concerntest.StartAs(t, r, teamUser("eddie"), invoke(begin)).Ok()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "eddie"))).Ok()
	r.Advance(time.Hour)
	wantText(t, r, "acme/plan", strconv.Itoa(r.Now().Hour()))
	wantText(t, r, "evil/plan", "")
	if failed := r.FailedCalls(); len(failed) != 1 {
		t.Errorf("the failed calls are %q; want only the one in another tenant", failed)
	}
}

// setText returns a function that edits the plan of acme as its caller.
func setText(text string) txn.Function {
	return script(text, func(tx txn.Tx) error {
		_, err := txn.Call(tx, edit("acme/plan", text)).Get()
		return err
	})
}

func TestCompensationOutlivesMembership(t *testing.T) {
	do, undo := setText("done"), setText("undone")
	saga := txn.NewSaga("saga", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		txn.Call(s, invoke(do).CompensatedBy(undo.Name))
		if err := s.Sleep(time.Hour); err != nil {
			return nil, err
		}
		return txn.Call(s, invoke(do).CompensatedBy(undo.Name)).Get()
	})
	r := newTeam(t, do, undo, saga)
	running := concerntest.StartAs(t, r, teamUser("eddie"), invoke(saga)).Waiting()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "eddie"))).Ok()
	r.Advance(time.Hour)
	running.Rejected(errcode.NotFound)
	wantText(t, r, "acme/plan", "undone")
}

// A compensation needs the role that its own step had, which can differ from those of the steps before and after it.
func TestCompensationHasRoleOfItsStep(t *testing.T) {
	do, undo := setText("done"), setText("undone")
	saga := txn.NewSaga("saga", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		if err := errors.Join(teamv1.Members(s).RequireRole("acme"), s.Sleep(time.Hour)); err != nil {
			return nil, err
		}
		txn.Call(s, invoke(do).CompensatedBy(undo.Name))
		if err := s.Sleep(time.Hour); err != nil {
			return nil, err
		}
		return in, teamv1.Members(s).RequireRole("acme", teamv1.Role_EDITOR)
	})
	r := newTeam(t, do, undo, saga)
	running := concerntest.StartAs(t, r, teamUser("bob"), invoke(saga)).Waiting()
	for _, role := range []teamv1.Role{teamv1.Role_EDITOR, teamv1.Role_VIEWER} {
		concerntest.Start(t, r, teamv1.MemberUpdate(member("acme", "bob", role), "role")).Ok()
		r.Advance(time.Hour)
	}
	running.Rejected(errcode.PermissionDenied, "yours is VIEWER")
	wantText(t, r, "acme/plan", "undone")
}

func TestSagaCannotScheduleWithRemovedRole(t *testing.T) {
	saga := txn.NewSaga("saga", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		if err := errors.Join(teamv1.Members(s).RequireRole("acme"), s.Sleep(time.Hour)); err != nil {
			return nil, err
		}
		theft := edit("acme/plan", "stolen").Trusted().At(s.Now().Add(time.Hour))
		for _, holder := range []string{"evil/plan", "acme/plan"} { // only the second makes the saga read the membership again
			txn.Call(s, txn.ScheduleCall(teamv1.DocConcern, holder, "theft", theft).Trusted().WithoutCompensation())
		}
		return in, nil
	})
	r := newTeam(t, saga)
	running := concerntest.StartAs(t, r, teamUser("eddie"), invoke(saga)).Waiting()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "eddie"))).Ok()
	r.Advance(3 * time.Hour)
	running.Ok()
	wantText(t, r, "acme/plan", tenantMarker)
	if failed := r.FailedCalls(); len(failed) != 2 {
		t.Errorf("the failed calls are %q; want the two that were scheduled after the removal", failed)
	}
}

// A scheduled saga keeps the roles that it was scheduled with, but not those that its own steps read.
func TestScheduledSagaSeesRemovalElsewhere(t *testing.T) {
	saga := txn.NewSaga("saga", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		if err := errors.Join(teamv1.Members(s).RequireRole("acme"), s.Sleep(2*time.Hour)); err != nil {
			return nil, err
		}
		if teamv1.Members(s).RequireRole("acme") == nil {
			txn.Call(s, teamv1.DocDelete(docKey("acme", "plan")))
		}
		txn.Call(s, teamv1.DocCreate(&teamv1.Doc{Id: "solo/end", Text: "reached"}).AsCaller())
		return in, nil
	})
	begin := script("begin", func(tx txn.Tx) error {
		txn.Call(tx, txn.ScheduleCall(teamv1.DocConcern, "solo/end", "saga", invoke(saga).At(tx.Now().Add(time.Minute))))
		return nil
	})
	r := newTeam(t, begin, saga)
	concerntest.StartAs(t, r, teamUser("bob"), invoke(begin)).Ok()
	r.Advance(time.Hour)
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "bob"))).Ok()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("solo", "bob"))).Ok()
	r.Advance(2 * time.Hour)
	wantText(t, r, "acme/plan", tenantMarker)
	wantText(t, r, "solo/end", "reached")
}

// Each row is a membership of an admin, but not of this caller in this tenant.
func TestOddKeysGrantNothing(t *testing.T) {
	for name, c := range map[string]struct {
		row    *teamv1.Member
		tenant string
		caller txn.Caller
	}{
		"anonymous user":   {member("acme", "", teamv1.Role_ADMIN), "acme", txn.Caller{ID: "anonymous", EndUser: true}},
		"empty tenant":     {member("", "mallory", teamv1.Role_ADMIN), "", teamUser("mallory")},
		"moved separator":  {member("acme", "x/mallory", teamv1.Role_ADMIN), "acme/x", teamUser("mallory")},
		"escaped name":     {member("acme", "a/b", teamv1.Role_ADMIN), "acme", teamUser("a%2Fb")},
		"different casing": {member("ACME", "mallory", teamv1.Role_ADMIN), "acme", teamUser("mallory")},
	} {
		t.Run(name, func(t *testing.T) {
			check := script("check", func(tx txn.Tx) error { return teamv1.Members(tx).RequireRole(c.tenant) })
			r := newTeam(t, check)
			concerntest.Start(t, r, teamv1.MemberCreate(c.row)).Ok()
			concerntest.StartAs(t, r, c.caller, invoke(check)).Rejected(errcode.PermissionDenied)
			doc := &teamv1.Doc{Id: teamv1.DocKey{Org: c.tenant, Name: "new"}.String()}
			concerntest.StartAs(t, r, c.caller, teamv1.DocCreate(doc).AsCaller()).Rejected(errcode.PermissionDenied)
		})
	}
}

func TestStepsWithoutLocksCannotCheckMembership(t *testing.T) {
	mail := txn.NewSaga("mail", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		return txn.Call(s, teamv1.DocMail(docKey("acme", "plan"), in).AsCaller()).Get()
	})
	await := txn.NewSaga("await", func(s txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
		_, err := txn.Await(s, teamv1.DocRead(docKey("acme", "plan")).AsCaller(), time.Hour, (*teamv1.Doc).GetDraft)
		return in, err
	})
	r := newTeam(t, mail, await)
	for _, f := range []txn.Function{mail, await} {
		concerntest.StartAs(t, r, teamUser("alice"), invoke(f)).Rejected(errcode.FailedPrecondition, "RequireRole")
	}
}
