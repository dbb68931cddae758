package access

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
	studiov1 "github.com/rocketcycle/rocketcycle/test/internal/apps/studio/proto/studio/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

const allowed = errcode.Code(0)

// newDesks returns an office in which ann and bob each have a note and a profile, and one note belongs to nobody.
func newDesks(t *testing.T, functions ...txn.Function) *concerntest.Runner {
	t.Helper()
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: officeApplication().Concerns, Functions: functions})
	for _, user := range []string{"ann", "bob"} {
		r.Put(noteOf(user, user), &officev1.Profile{Id: user, Owner: user, Tenant: "acme"})
	}
	r.Put(noteOf("", "free"), &officev1.Ledger{Id: "ledger"})
	r.Changes()
	return r
}

func noteOf(owner, id string) *officev1.Note {
	return &officev1.Note{Id: id, Owner: owner, Tenant: "acme"}
}

func rewriteNote(id string) txn.TypedStep[*officev1.Note] {
	return officev1.NoteUpdate(&officev1.Note{Id: id, Text: "changed"}, "text")
}

func giveTo(owner, id string) txn.TypedStep[*officev1.Note] {
	return officev1.NoteUpdate(noteOf(owner, id), "owner", "tenant")
}

// inAnHour returns the step that schedules s under a timer of the given note.
func inAnHour[R proto.Message](id string, s txn.TypedStep[R]) txn.Step {
	return txn.ScheduleCall(officev1.NoteConcern, id, "later", s.At(concerntest.Epoch().Add(time.Hour))).Step
}

func trusted(s txn.Step) txn.Step {
	s.Trusted = true
	return s
}

func runAs(t *testing.T, r *concerntest.Runner, caller txn.Caller, s txn.Step) error {
	t.Helper()
	_, err := r.Run(txn.WithCaller(t.Context(), caller), s)
	return err
}

func wantCode(t *testing.T, err error, want errcode.Code) {
	t.Helper()
	if (err == nil) != (want == allowed) || err != nil && txn.CodeOf(err) != want {
		t.Fatalf("got %v, want the code %v", err, want)
	}
}

// waysToCall returns the ways in which an application can run a step for a user. The functions ignore its error, which must not
// save them from a refusal.
func waysToCall(s txn.Step) map[string]txn.Function {
	body := func(tx txn.Tx) error {
		s.NoCompensation = true
		_, _ = tx.Call(s).Get()
		return nil
	}
	saga := txn.NewSaga("saga", func(saga txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) { return in, body(saga) })
	return map[string]txn.Function{"function": script("function", body), "saga": saga}
}

func TestWriteRule(t *testing.T) {
	const missing, denied = errcode.NotFound, errcode.PermissionDenied
	retitle := officev1.ProfileUpdate(&officev1.Profile{Id: "bob", Title: "fool"}, "title")
	for name, c := range map[string]struct {
		step txn.Step
		want errcode.Code
	}{
		"update her own":              {rewriteNote("ann").Step, allowed},
		"update a hidden instance":    {rewriteNote("bob").Step, missing},
		"update a visible instance":   {retitle.Step, denied},
		"update with trust":           {rewriteNote("bob").Trusted().Step, allowed},
		"read":                        {officev1.NoteRead("bob").Step, missing},
		"delete":                      {officev1.NoteDelete("bob").Step, missing},
		"delete her own":              {officev1.NoteDelete("ann").Step, allowed},
		"create her own":              {officev1.NoteCreate(noteOf("ann", "new")).Step, allowed},
		"plant":                       {officev1.NoteCreate(noteOf("bob", "new")).Step, denied},
		"plant in another tenant":     {officev1.NoteCreate(&officev1.Note{Id: "new", Owner: "ann", Tenant: "evil"}).Step, denied},
		"plant with ensure":           {officev1.NoteEnsure(noteOf("bob", "new")).Step, denied},
		"ensure an existing instance": {officev1.NoteEnsure(noteOf("ann", "bob")).Step, missing},
		"take with upsert":            {officev1.NoteUpsert(noteOf("ann", "bob"), "owner").Step, missing},
		"take":                        {giveTo("ann", "bob").Step, missing},
		"give away":                   {giveTo("bob", "ann").Step, denied},
		"release":                     {giveTo("", "ann").Step, allowed},
		"release from the tenant":     {officev1.NoteUpdate(&officev1.Note{Id: "ann"}, "owner", "tenant").Step, denied},
		"claim a free instance":       {giveTo("ann", "free").Step, allowed},
		"claim for another":           {giveTo("bob", "free").Step, denied},
		"no rule":                     {officev1.LedgerDelete("ledger").Step, denied},
		"cancel a timer":              {txn.CancelCall(officev1.NoteConcern, "bob", "later").Step, missing},
		"set a timer":                 {inAnHour("bob", rewriteNote("ann")), missing},
		"schedule on her own":         {inAnHour("ann", rewriteNote("ann")), allowed},
		"schedule on another":         {inAnHour("ann", retitle), denied},
		"schedule a trusted command":  {inAnHour("ann", rewriteNote("bob").Trusted()), allowed},
		"trust only the timer":        {trusted(inAnHour("bob", rewriteNote("bob"))), missing},
		"trust only the command":      {inAnHour("bob", rewriteNote("bob").Trusted()), missing},
	} {
		t.Run(name, func(t *testing.T) {
			check := func(r *concerntest.Runner, s txn.Step) {
				t.Helper()
				err := runAs(t, r, teamUser("ann"), s)
				wantCode(t, err, c.want)
				r.Advance(2 * time.Hour)
				if failed := r.FailedCalls(); len(failed) > 0 {
					t.Errorf("%s: a scheduled call has failed: %v", s, failed)
				}
				if changes := r.Changes(); err != nil && (len(changes) > 0 || !strings.Contains(err.Error(), "add Trusted() to")) {
					t.Errorf("%s: the refusal is %v, with the changes %v; want the remedy, and no change", s, err, changes)
				}
			}
			check(newDesks(t), c.step)
			for _, f := range waysToCall(c.step) {
				check(newDesks(t, f), invoke(f).Step)
			}
			wantCode(t, runAs(t, newDesks(t), txn.Caller{ID: "key:staff", Name: "staff"}, c.step), allowed)
		})
	}
}

// The handler would fail with another code, and so tell the caller something about the instance.
func TestWriteRulePrecedesTheHandler(t *testing.T) {
	r := newDesks(t)
	wantCode(t, runAs(t, r, teamUser("ann"), officev1.ProfileRaise("ann", &officev1.Text{}).Step), errcode.FailedPrecondition)
	wantCode(t, runAs(t, r, teamUser("ann"), officev1.ProfileRaise("bob", &officev1.Text{}).Step), errcode.PermissionDenied)
}

func TestAnonymousUserOwnsNothing(t *testing.T) {
	r, anonymous := newDesks(t), txn.Caller{ID: "anonymous", EndUser: true}
	r.Put(&officev1.Note{Id: "shared", Tenant: "acme"})
	wantCode(t, runAs(t, r, anonymous, rewriteNote("shared").Step), errcode.NotFound)
	wantCode(t, runAs(t, r, anonymous, rewriteNote("free").Step), errcode.NotFound)
}

// Between the scheduling and the run, bob comes to own every note that the command can name.
func TestScheduledCommandCannotChangeWhatHasPassedToAnother(t *testing.T) {
	for name, c := range map[string]struct {
		step             txn.TypedStep[*officev1.Note]
		fails, hasEffect bool
	}{
		"it is no longer needed":   {step: officev1.NoteUpdate(&officev1.Note{Id: "ann"}, "text")},
		"it is trusted":            {step: rewriteNote("ann").Trusted(), hasEffect: true},
		"it was hers":              {step: rewriteNote("ann"), fails: true},
		"it was free":              {step: giveTo("ann", "free"), fails: true},
		"it did not exist":         {step: rewriteNote("future"), fails: true},
		"it takes the instance":    {step: giveTo("ann", "ann"), fails: true},
		"it plants a new instance": {step: officev1.NoteCreate(noteOf("bob", "new")), fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := newDesks(t)
			wantCode(t, runAs(t, r, teamUser("ann"), inAnHour("ann", c.step)), allowed)
			concerntest.Start(t, r, giveTo("bob", "ann")).Ok()
			concerntest.Start(t, r, giveTo("bob", "free")).Ok()
			r.Put(noteOf("bob", "future"))
			r.Changes()
			r.Advance(2 * time.Hour)
			if failed, changes := r.FailedCalls(), r.Changes(); (len(failed) > 0) != c.fails || (len(changes) > 0) != c.hasEffect {
				t.Errorf("failed calls: %v, changes: %v; want a failure: %v, and an effect: %v", failed, changes, c.fails, c.hasEffect)
			}
		})
	}
}

func TestScheduledCommandOutlastsMembership(t *testing.T) {
	r := newTeam(t)
	later := teamv1.DocUpdate(&teamv1.Doc{Id: "acme/plan", Text: "later"}, "text").At(r.Now().Add(time.Hour))
	concerntest.StartAs(t, r, teamUser("eddie"), txn.ScheduleCall(teamv1.DocConcern, "acme/draft", "later", later)).Ok()
	concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "eddie"))).Ok()
	r.Advance(time.Hour)
	wantText(t, r, "acme/plan", "later")
}

// Whether a function waits for a call changes the order in which the steps run, as the placement of the instances does.
func TestAuthorizationDoesNotDependOnTheOrderOfSteps(t *testing.T) {
	for name, c := range map[string]struct {
		first, second txn.Step
		want          errcode.Code
	}{
		"create":    {inAnHour("gone", rewriteNote("new")), officev1.NoteCreate(noteOf("ann", "new")).Step, allowed},
		"hand over": {inAnHour("gone", rewriteNote("ann")), giveTo("bob", "ann").Trusted().Step, allowed},
		"take":      {inAnHour("gone", rewriteNote("bob")), giveTo("ann", "bob").Trusted().Step, errcode.NotFound},
	} {
		for _, waits := range []bool{false, true} {
			t.Run(fmt.Sprint(name, "/waits=", waits), func(t *testing.T) {
				f := script("f", func(tx txn.Tx) (err error) {
					if scheduled := tx.Call(c.first); waits {
						_, err = scheduled.Get()
					}
					tx.Call(c.second)
					return err
				})
				wantCode(t, runAs(t, newDesks(t, f), teamUser("ann"), invoke(f).Step), c.want)
			})
		}
	}
}

func TestTimerOfAMissingInstanceBelongsToItsCaller(t *testing.T) {
	r, purge := newDesks(t), inAnHour("gone", officev1.LedgerDelete("ledger").Trusted())
	cancel := txn.CancelCall(officev1.NoteConcern, "gone", "later").Step
	wantCode(t, runAs(t, r, teamUser("bob"), purge), allowed)
	wantCode(t, runAs(t, r, teamUser("ann"), cancel), errcode.PermissionDenied)
	wantCode(t, runAs(t, r, teamUser("ann"), purge), errcode.PermissionDenied)
	wantCode(t, runAs(t, r, teamUser("bob"), cancel), allowed)
	wantCode(t, runAs(t, r, teamUser("ann"), purge), allowed)
}

func TestMembershipsWithoutARuleAreProtected(t *testing.T) {
	r := concerntest.NewRunner(t, concerntest.Config{Concerns: studioApplication(studio{}).Concerns})
	r.Put(staffer("carl", studiov1.Role_CLEANER))
	wantCode(t, runAs(t, r, teamUser("mallory"), studiov1.StafferCreate(staffer("mallory", studiov1.Role_TEACHER)).Step),
		errcode.PermissionDenied)
	wantCode(t, runAs(t, r, teamUser("carl"), studiov1.StafferUpdate(staffer("carl", studiov1.Role_TEACHER), "role").Step),
		errcode.PermissionDenied)
}

func TestTrustIsNotInherited(t *testing.T) {
	deface := script("deface", func(tx txn.Tx) error {
		txn.Call(tx, rewriteNote("bob"))
		return nil
	})
	r := newDesks(t, deface)
	wantCode(t, runAs(t, r, teamUser("ann"), invoke(deface).Trusted().Step), errcode.InvalidArgument)
	wantCode(t, runAs(t, r, teamUser("ann"), trusted(inAnHour("bob", invoke(deface)))), allowed)
	r.Advance(2 * time.Hour)
	if failed, changes := r.FailedCalls(), r.Changes(); len(failed) != 1 || len(changes) > 0 {
		t.Errorf("failed calls: %v, changes: %v; want the scheduled function to be refused", failed, changes)
	}
}

func TestCompensationIsExemptFromWriteRule(t *testing.T) {
	gift := txn.NewSaga("gift", func(saga txn.Saga, _ *teamv1.Ref) (*teamv1.Ref, error) {
		officev1.Notes(saga).Trusted().Create(noteOf("bob", "gift"))
		officev1.Notes(saga).Delete("bob")
		return &teamv1.Ref{}, nil
	})
	r := newDesks(t, gift)
	concerntest.StartAs(t, r, teamUser("ann"), invoke(gift)).Rejected(errcode.NotFound)
	if left := r.Instance(officev1.NoteConcern, "gift"); left != nil {
		t.Errorf("the saga has left %v", left)
	}
}

func TestWriteRuleFollowsMemberships(t *testing.T) {
	const missing, denied = errcode.NotFound, errcode.PermissionDenied
	mail := func(checksRole bool) txn.Function {
		name := map[bool]string{true: "mail", false: "mailAtOnce"}[checksRole]
		return txn.NewSaga(name, func(saga txn.Saga, in *teamv1.Ref) (*teamv1.Ref, error) {
			if checksRole {
				_ = teamv1.Members(saga).RequireRole("acme")
			}
			return teamv1.Docs(saga).Mail(docKey("acme", "plan"), in).Get()
		})
	}
	rewrite := teamv1.DocUpdate(&teamv1.Doc{Id: "acme/plan", Text: "x"}, "text")
	// The users are an admin, an editor and a viewer of acme, and an admin of another tenant.
	users := [4]string{"alice", "eddie", "bob", "mallory"}
	for name, c := range map[string]struct {
		step txn.Step
		want [4]errcode.Code
	}{
		"update": {rewrite.Step, [4]errcode.Code{allowed, allowed, denied, missing}},
		"create": {teamv1.DocCreate(&teamv1.Doc{Id: "acme/new"}).Step, [4]errcode.Code{allowed, allowed, denied, denied}},
		"create under a key that is taken": {
			teamv1.DocCreate(&teamv1.Doc{Id: "acme/plan"}).Step,
			[4]errcode.Code{errcode.AlreadyExists, errcode.AlreadyExists, denied, denied},
		},
		"promote the viewer": {
			teamv1.MemberUpdate(member("acme", "bob", teamv1.Role_ADMIN), "role").Step, [4]errcode.Code{denied, denied, denied, denied},
		},
		"move to another tenant": {
			teamv1.InvoiceUpdate(&teamv1.Invoice{Id: "acme", Org: "evil"}, "org").Step, [4]errcode.Code{denied, missing, missing, missing},
		},
		"timer of a missing instance": {
			txn.CancelCall(teamv1.DocConcern, "acme/gone", "x").Step, [4]errcode.Code{allowed, allowed, denied, missing},
		},
		"schedule from elsewhere": {
			txn.ScheduleCall(teamv1.InvoiceConcern, "nobody's", "x", rewrite).Step, [4]errcode.Code{allowed, allowed, denied, missing},
		},
		"external call":                {invoke(mail(true)).Step, [4]errcode.Code{allowed, allowed, denied, missing}},
		"external call without a role": {invoke(mail(false)).Step, [4]errcode.Code{missing, missing, missing, missing}},
	} {
		for i, user := range users {
			t.Run(name+"/"+user, func(t *testing.T) {
				wantCode(t, runAs(t, newTeam(t, mail(true), mail(false)), teamUser(user), c.step), c.want[i])
			})
		}
	}
}
