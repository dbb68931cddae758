package access

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
	trapsv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/traps/proto/traps/v1"
)

// withNotify starts a runner in which the named Concern has a best-effort command. Its first attempt fails, and its second
// succeeds. The result points to the number of attempts.
func withNotify(t *testing.T, concerns []rkcyimpl.Concern, name string, functions ...txn.Function) (*concerntest.Runner, *int) {
	t.Helper()
	attempts := new(int)
	empty := func() proto.Message { return &teamv1.Ref{} }
	call := func(concern.Call, proto.Message, proto.Message) (proto.Message, error) {
		*attempts++
		if *attempts == 1 {
			return nil, txn.Errorf(errcode.Unavailable, "try again")
		}
		return empty(), nil
	}
	c := &concerns[slices.IndexFunc(concerns, func(c rkcyimpl.Concern) bool { return c.Name == name })]
	c.Commands = append(c.Commands, rkcyimpl.Command{
		Name: "Notify", NewPayload: empty, NewResult: empty,
		External: &rkcyimpl.External{BestEffort: true, Backoff: time.Hour, Call: call},
	})
	return concerntest.NewRunner(t, concerntest.Config{Concerns: concerns, Functions: functions}), attempts
}

func notifyStep(name, key string) txn.TypedStep[*teamv1.Ref] {
	newResult := func() *teamv1.Ref { return &teamv1.Ref{} }
	return rkcyimpl.AsExternal(rkcyimpl.NewStep(name, key, "Notify", rkcyv1.Access_ACCESS_READ, &teamv1.Ref{}, newResult))
}

func TestBestEffortCallDoesNotReachAnotherOwner(t *testing.T) {
	notify := func(key string) txn.TypedStep[*teamv1.Ref] { return notifyStep(officev1.NoteConcern, key) }
	for name, c := range map[string]struct {
		step txn.Step
		// handOver is when bob comes to own the notes other than "kept".
		handOver time.Duration
		want     int
	}{
		"it stays hers":               {step: inAnHour("kept", notify("kept")), want: 2},
		"it is trusted":               {step: inAnHour("kept", notify("ann").Trusted()), want: 2},
		"it is trusted, nearby":       {step: inAnHour("ann", notify("ann").Trusted()), want: 2},
		"it was hers, from afar":      {step: inAnHour("kept", notify("ann"))},
		"the timer is another's":      {step: trusted(inAnHour("ann", notify("kept"))), want: 2},
		"it was hers":                 {step: inAnHour("ann", notify("ann"))},
		"it did not exist":            {step: inAnHour("future", notify("future"))},
		"it did not exist, from afar": {step: inAnHour("kept", notify("future"))},
		"it passes before a retry":    {step: inAnHour("ann", notify("ann")), handOver: 61 * time.Minute, want: 1},
	} {
		t.Run(name, func(t *testing.T) {
			r, attempts := withNotify(t, officeApplication().Concerns, officev1.NoteConcern)
			r.Put(noteOf("ann", "ann"), noteOf("ann", "kept"))
			wantCode(t, runAs(t, r, teamUser("ann"), c.step), allowed)
			r.Advance(c.handOver)
			concerntest.Start(t, r, giveTo("bob", "ann")).Ok()
			r.Put(noteOf("bob", "future"))
			r.Advance(4 * time.Hour)
			if *attempts != c.want {
				t.Errorf("got %d attempts, want %d", *attempts, c.want)
			}
		})
	}
}

func TestBestEffortCallFollowsMemberships(t *testing.T) {
	for name, c := range map[string]struct {
		user, timerConcern, timerKey, key string
		want                              errcode.Code
		attempts                          int
	}{
		"a member":                     {"eddie", teamv1.DocConcern, "acme/plan", "acme/plan", allowed, 2},
		"a member, from afar":          {"eddie", teamv1.InvoiceConcern, "nobody's", "acme/plan", allowed, 2},
		"a member, for a future key":   {"eddie", teamv1.InvoiceConcern, "nobody's", "acme/future", allowed, 2},
		"a stranger, for a future key": {"mallory", teamv1.InvoiceConcern, "nobody's", "acme/future", errcode.NotFound, 0},
	} {
		t.Run(name, func(t *testing.T) {
			r, attempts := withNotify(t, teamApplication().Concerns, teamv1.DocConcern)
			r.Put(teamData()...)
			later := notifyStep(teamv1.DocConcern, c.key).At(r.Now().Add(time.Hour))
			wantCode(t, runAs(t, r, teamUser(c.user), txn.ScheduleCall(c.timerConcern, c.timerKey, "later", later).Step), c.want)
			r.Put(&teamv1.Doc{Id: "acme/future"})
			concerntest.Start(t, r, teamv1.MemberDelete(memberKey("acme", "eddie"))).Ok()
			r.Advance(4 * time.Hour)
			if *attempts != c.attempts {
				t.Errorf("got %d attempts, want %d", *attempts, c.attempts)
			}
		})
	}
}

func TestBestEffortCallEndsWithItsInstance(t *testing.T) {
	invoice := func(org string) *teamv1.Invoice { return &teamv1.Invoice{Id: "hook", Org: org} }
	events := map[string]struct {
		happen func(*testing.T, *concerntest.Runner)
		ends   bool
	}{
		"a change": {happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, teamv1.InvoiceUpdate(invoice("acme"), "org")).Ok()
		}},
		"a deletion that is undone": {happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, invoke(dropHook)).Rejected(errcode.FailedPrecondition)
		}},
		"another tenant": {ends: true, happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, teamv1.InvoiceUpdate(invoice("evil"), "org")).Ok()
		}},
		"no tenant": {ends: true, happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, teamv1.InvoiceUpdate(invoice(""), "org")).Ok()
		}},
		"a successor": {ends: true, happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, teamv1.InvoiceDelete("hook")).Ok()
			concerntest.Start(t, r, teamv1.InvoiceCreate(invoice("acme"))).Ok()
		}},
		"a successor in one transaction": {ends: true, happen: func(t *testing.T, r *concerntest.Runner) {
			concerntest.Start(t, r, invoke(replaceHook)).Ok()
		}},
	}
	callers := map[string]txn.Caller{"staff": {}, "admin": teamUser("alice")}
	for name, event := range events {
		for who, caller := range callers {
			for _, timerKey := range []string{"hook", "acme"} {
				for attempts, after := range []time.Duration{0, 61 * time.Minute} {
					t.Run(fmt.Sprint(name, "/", who, "/", timerKey, "/", after), func(t *testing.T) {
						r, got := withNotify(t, teamApplication().Concerns, teamv1.InvoiceConcern, dropHook, replaceHook)
						r.Put(append(teamData(), invoice("acme"))...)
						later := notifyStep(teamv1.InvoiceConcern, "hook").At(r.Now().Add(time.Hour))
						concerntest.StartAs(t, r, caller, txn.ScheduleCall(teamv1.InvoiceConcern, timerKey, "", later)).Ok()
						r.Advance(after)
						event.happen(t, r)
						r.Advance(4 * time.Hour)
						want := 2
						if event.ends {
							want = attempts
						}
						if failed := r.FailedCalls(); *got != want || len(failed) > 0 {
							t.Errorf("got %d attempts, want %d; failed calls: %v", *got, want, failed)
						}
					})
				}
			}
		}
	}
}

var replaceHook = script("replaceHook", func(tx txn.Tx) error {
	invoices := teamv1.Invoices(tx)
	invoices.Delete("hook")
	invoices.Create(&teamv1.Invoice{Id: "hook", Org: "acme"})
	invoices.Update(&teamv1.Invoice{Id: "hook", Org: "acme"}, "org")
	return nil
})

var dropHook = txn.NewSaga("dropHook", func(saga txn.Saga, _ *teamv1.Ref) (*teamv1.Ref, error) {
	if _, err := teamv1.Invoices(saga).Delete("hook").Get(); err != nil {
		return nil, err
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "keep it")
})

func TestBestEffortCallIsCheckedOnce(t *testing.T) {
	chair := func(key string) txn.TypedStep[*teamv1.Ref] { return notifyStep(trapsv1.ChairConcern, key) }
	for name, run := range map[string]func(txn.Tx){
		"she gives the instance back": func(tx txn.Tx) {
			txn.Call(tx, txn.ScheduleCall(trapsv1.ChairConcern, "ann", "", chair("ann")))
			txn.Call(tx, seat("", "ann"))
		},
		"she gives it back, afar": func(tx txn.Tx) {
			txn.Call(tx, txn.ScheduleCall(trapsv1.ChairConcern, "second", "", chair("ann")))
			txn.Call(tx, seat("", "ann"))
		},
		"she creates the instance afterwards": func(tx txn.Tx) {
			txn.Call(tx, txn.ScheduleCall(trapsv1.ChairConcern, "ann", "", chair("new")))
			trapsv1.Chairs(tx).Create(&trapsv1.Chair{Id: "new", Holder: "ann"})
		},
		"she replaces the call": func(tx txn.Tx) {
			txn.Call(tx, txn.ScheduleCall(trapsv1.ChairConcern, "ann", "hook", chair("second")))
			txn.Call(tx, txn.ScheduleCall(trapsv1.ChairConcern, "ann", "hook", chair("ann")))
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := script("notify", func(tx txn.Tx) error { run(tx); return nil })
			r, attempts := withNotify(t, trapsApplication(&traps{}).Concerns, trapsv1.ChairConcern, f)
			r.Put(&trapsv1.Chair{Id: "ann", Holder: "ann"}, &trapsv1.Chair{Id: "second", Holder: "ann"})
			concerntest.StartAs(t, r, teamUser("ann"), invoke(f)).Ok()
			r.Advance(4 * time.Hour)
			if *attempts != 2 {
				t.Errorf("got %d attempts, want 2", *attempts)
			}
		})
	}
}

// Each function schedules a call for the invoice "hook". Afterwards, that is either left alone or replaced.
func TestBestEffortCallFollowsTheWritesOfItsTransaction(t *testing.T) {
	const invoices = teamv1.InvoiceConcern
	hook := func(org string) *teamv1.Invoice { return &teamv1.Invoice{Id: "hook", Org: org} }
	later := func(key string) txn.TypedStep[*teamv1.Ref] {
		return notifyStep(invoices, key).At(concerntest.Epoch().Add(time.Hour))
	}
	here, fromAfar := txn.ScheduleCall(invoices, "hook", "", later("hook")), txn.ScheduleCall(invoices, "acme", "", later("hook"))
	create, remove := teamv1.InvoiceCreate(hook("acme")).Step, teamv1.InvoiceDelete("hook").Step
	for name, c := range map[string]struct {
		exists bool
		steps  []txn.Step
		want   int
	}{
		"created before":           {false, []txn.Step{create, fromAfar.Step}, 2},
		"created afterwards":       {false, []txn.Step{here.Step, create}, 2},
		"created afterwards, afar": {false, []txn.Step{fromAfar.Step, create}, 2},
		"replaced before":          {true, []txn.Step{remove, create, fromAfar.Step}, 2},
		"moved before": {false, []txn.Step{
			trusted(teamv1.InvoiceCreate(hook("evil")).Step), trusted(teamv1.InvoiceUpdate(hook("acme"), "org").Step), fromAfar.Step,
		}, 2},
		"deleted before":            {true, []txn.Step{remove, fromAfar.Step}, 0},
		"deleted afterwards":        {true, []txn.Step{fromAfar.Step, remove}, 0},
		"replaced afterwards":       {true, []txn.Step{fromAfar.Step, remove, create}, 0},
		"moved afterwards":          {true, []txn.Step{fromAfar.Step, trusted(teamv1.InvoiceUpdate(hook("evil"), "org").Step)}, 0},
		"created and deleted, afar": {false, []txn.Step{create, fromAfar.Step, remove}, 0},
		"created twice":             {false, []txn.Step{create, here.Step, remove, create}, 0},
		"created and deleted":       {false, []txn.Step{create, here.Step, remove}, 0},
		"outliving another's timer": {true, []txn.Step{txn.ScheduleCall(invoices, "acme", "n", txn.Outliving(later("hook"))).Step}, 2},
		"replacing another call": {true, []txn.Step{
			txn.CancelCall(invoices, "hook", "n").Step,
			txn.ScheduleCall(invoices, "hook", "n", later("evil").Trusted()).Step,
			txn.ScheduleCall(invoices, "hook", "n", txn.Outliving(later("evil").Trusted())).Step,
			txn.ScheduleCall(invoices, "hook", "n", later("hook")).Step,
		}, 2},
	} {
		f := script("notify", func(tx txn.Tx) error {
			for _, step := range c.steps {
				tx.Call(step)
			}
			return nil
		})
		for who, caller := range map[string]txn.Caller{"staff": {}, "admin": teamUser("alice")} {
			for _, replaced := range []bool{false, true} {
				t.Run(fmt.Sprint(name, "/", who, "/", replaced), func(t *testing.T) {
					r, got := withNotify(t, teamApplication().Concerns, invoices, f)
					r.Put(append(teamData(), &teamv1.Invoice{Id: "evil", Org: "evil"})...)
					if c.exists {
						r.Put(hook("acme"))
					}
					concerntest.StartAs(t, r, caller, invoke(f)).Ok()
					want := c.want
					if replaced {
						if r.Instance(invoices, "hook") != nil {
							wantCode(t, runAs(t, r, txn.Caller{}, remove), allowed)
						}
						wantCode(t, runAs(t, r, txn.Caller{}, create), allowed)
						want = 0
					}
					r.Advance(4 * time.Hour)
					if failed := r.FailedCalls(); *got != want || len(failed) > 0 {
						t.Errorf("got %d attempts, want %d; failed calls: %v", *got, want, failed)
					}
				})
			}
		}
	}
}

func TestBestEffortCallForAFutureKeyEndsWithItsFirstInstance(t *testing.T) {
	const key = "acme/new"
	r, attempts := withNotify(t, teamApplication().Concerns, teamv1.DocConcern)
	r.Put(teamData()...)
	later := notifyStep(teamv1.DocConcern, key).At(r.Now().Add(time.Hour))
	concerntest.StartAs(t, r, teamUser("eddie"), txn.ScheduleCall(teamv1.DocConcern, key, "", later)).Ok()
	concerntest.Start(t, r, teamv1.DocCreate(&teamv1.Doc{Id: key})).Ok()
	r.Advance(61 * time.Minute)
	concerntest.Start(t, r, teamv1.DocDelete(docKey("acme", "new"))).Ok()
	concerntest.Start(t, r, teamv1.DocCreate(&teamv1.Doc{Id: key})).Ok()
	r.Advance(4 * time.Hour)
	if *attempts != 1 {
		t.Errorf("got %d attempts, want 1", *attempts)
	}
}

func TestSagaUndoesCreationsDespiteTheGapInVersions(t *testing.T) {
	f := txn.NewSaga("twice", func(saga txn.Saga, _ *teamv1.Ref) (*teamv1.Ref, error) {
		notes := officev1.Notes(saga)
		notes.Create(noteOf("ann", "x"))
		txn.Call(saga, rewriteNote("x").CompensatedBy(txn.CommandRead))
		notes.Delete("x")
		if _, err := notes.Create(noteOf("ann", "x")).Get(); err != nil {
			return nil, err
		}
		return nil, txn.Errorf(errcode.FailedPrecondition, "undo it")
	})
	r, _ := withNotify(t, officeApplication().Concerns, officev1.NoteConcern, f)
	wantCode(t, runAs(t, r, txn.Caller{}, invoke(f).Step), errcode.FailedPrecondition)
	if left := r.Instance(officev1.NoteConcern, "x"); left != nil {
		t.Errorf("the saga has left %v", left)
	}
}
