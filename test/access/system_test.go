package access

import (
	"strconv"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/pkg/concern/concerntest"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	officev1 "github.com/rocketcycle/rocketcycle/test/internal/apps/office/proto/office/v1"
	teamv1 "github.com/rocketcycle/rocketcycle/test/internal/apps/team/proto/team/v1"
)

// signer returns a function that writes its caller into a note, without a mark.
func signer(name string, system bool) txn.Function {
	f := txn.NewFunction(name, func(tx txn.Tx, in *officev1.Ref) (*officev1.Ref, error) {
		officev1.Notes(tx).Update(&officev1.Note{Id: in.GetId(), Text: "by " + tx.Caller().Name + "."}, "text")
		return in, nil
	})
	f.System = system
	return f
}

func callOn(f txn.Function, note string) txn.TypedStep[*officev1.Ref] {
	return txn.Invoke[*officev1.Ref](f, &officev1.Ref{Id: note})
}

func wantNote(t *testing.T, r *concerntest.Runner, note, want string) {
	t.Helper()
	got, err := txn.Do(t.Context(), r, officev1.NoteRead(note))
	if err != nil || got.GetText() != want {
		t.Errorf("the note %s has %q, %v; want %q", note, got.GetText(), err, want)
	}
}

var (
	annOfAcme = txn.Caller{ID: "jwt:ann", Name: "ann", Tenant: "acme", EndUser: true}
	bobOfAcme = txn.Caller{ID: "jwt:bob", Name: "bob", Tenant: "acme", EndUser: true}
)

func TestFunctionOfTheSystemNeedsNoMarks(t *testing.T) {
	system, ordinary := signer("System", true), signer("Ordinary", false)
	r := newDesks(t, system, ordinary)
	wantCode(t, runAs(t, r, bobOfAcme, callOn(ordinary, "ann").Step), errcode.NotFound)
	wantCode(t, runAs(t, r, bobOfAcme, callOn(system, "ann").Step), allowed)
	wantNote(t, r, "ann", "by bob.")
}

// Ann's auction must settle although a late bid has moved its timer.
func TestTimerOfTheSystemDoesNotDependOnWhoSetItLast(t *testing.T) {
	for name, last := range map[string]txn.Caller{"a user": bobOfAcme, "staff": {ID: "key:sam", Name: "sam"}} {
		t.Run(name, func(t *testing.T) {
			settle := signer("Settle", true)
			r := newDesks(t, settle)
			wantCode(t, runAs(t, r, annOfAcme, inAnHour("ann", callOn(settle, "ann"))), allowed)
			wantCode(t, runAs(t, r, last, trusted(inAnHour("ann", callOn(settle, "ann")))), allowed)
			r.Advance(2 * time.Hour)
			wantNote(t, r, "ann", "by .")
		})
	}
}

func TestUserCannotMoveATimerOfTheSystemWithoutAMark(t *testing.T) {
	settle := signer("Settle", true)
	wantCode(t, runAs(t, newDesks(t, settle), bobOfAcme, inAnHour("ann", callOn(settle, "ann"))), errcode.NotFound)
}

func TestScheduledFunctionHasTheRightsOfWhatSchedulesIt(t *testing.T) {
	ordinary := signer("Ordinary", false)
	relay := txn.NewFunction("Relay", func(tx txn.Tx, in *officev1.Ref) (*officev1.Ref, error) {
		officev1.Notes(tx).ScheduleCall(in.GetId(), "next", callOn(ordinary, in.GetId()).At(tx.Now().Add(time.Minute)))
		return in, nil
	})
	relay.System = true

	r := newDesks(t, ordinary, relay)
	wantCode(t, runAs(t, r, bobOfAcme, callOn(relay, "bob").Step), allowed)
	r.Advance(time.Hour / 2)
	wantNote(t, r, "bob", "by bob.")

	wantCode(t, runAs(t, r, bobOfAcme, inAnHour("bob", callOn(relay, "ann"))), allowed)
	r.Advance(2 * time.Hour)
	wantNote(t, r, "ann", "by .")
}

func (team) CloseSeason(tx txn.Tx, in *teamv1.Ref) (*teamv1.Invoice, error) {
	return teamv1.Invoices(tx).Create(&teamv1.Invoice{Id: in.GetId(), Org: "acme", Text: "by " + tx.Caller().Name + "."}).Get()
}

func TestOnlyAScheduleCallsAFunctionOfTheSystem(t *testing.T) {
	t.Parallel()
	const method = "team.v1.Team/CloseSeason"
	app, clock := teamApplication(), platformtest.NewClock(time.Date(2026, 3, 27, 12, 0, 0, 0, time.UTC))
	app.PlatformFile = []byte(`
name: team
concerns: [{name: invoice}]
schedules: [{name: season, cron: "0 3 * * *", time_zone: UTC, missed: once, method: ` + method + `, request: {id: spring}}]`)
	p := platformtest.Start(t, platformtest.Config{Application: app, Clock: clock})
	err := p.Conn().Invoke(t.Context(), "/"+method, &teamv1.Ref{Id: "spring"}, &teamv1.Invoice{})
	if status.Code(err) != codes.PermissionDenied {
		t.Errorf("an admin gets %v", err)
	}
	clock.Advance(24 * time.Hour)
	p.Idle()
	if invoice, err := teamv1.NewTeamClient(p.Conn()).ReadInvoice(t.Context(), &teamv1.Ref{Id: "spring"}); invoice.GetText() != "by ." {
		t.Errorf("the schedule has left %v, %v", invoice, err)
	}
	if gateway.CheckCall(method, nil, false) == nil || gateway.CheckCall("team.v1.Team/DeleteTaskBatch", nil, true) == nil {
		t.Error("a source may call a function of the system, or a schedule another internal one")
	}
}

func TestUserCannotStopTheSystemByFillingHerQuota(t *testing.T) {
	payout := signer("Payout", false)
	later := concerntest.Epoch().Add(99 * time.Hour)
	settle := txn.NewFunction("Settle", func(tx txn.Tx, in *officev1.Ref) (*officev1.Ref, error) {
		officev1.Notes(tx).ScheduleCall("ann", "payout", callOn(payout, "ann").At(later))
		return in, nil
	})
	settle.System = true
	r := newDesks(t, settle, payout)
	wantCode(t, runAs(t, r, bobOfAcme, trusted(inAnHour("ann", callOn(settle, "ann")))), allowed)
	timers := 0
	for _, size := range []int{50000, 2000, 1} {
		var err error
		for ; err == nil; timers++ {
			filler := callOn(payout, strings.Repeat("x", size)).At(later.Add(24 * time.Hour))
			err = runAs(t, r, bobOfAcme, txn.ScheduleCall(officev1.NoteConcern, "bob", strconv.Itoa(timers), filler).Step)
		}
		wantCode(t, err, errcode.ResourceExhausted)
	}
	r.Advance(100 * time.Hour)
	wantNote(t, r, "ann", "by .")
}
