package transactions

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// salary is a platform file with a schedule that pays a character 1 gold a day.
const salary = `
name: game
concerns: [{name: player}, {name: character}]
schedules:
  - name: salary
    cron: "0 3 * * *"
    time_zone: Europe/Berlin
    missed: once
    method: rpg.v1.RpgService/FundCharacter
    request: {id: c1, currency: {gold: 1}}
`

// operator is a client of the platform service.
type operator struct {
	t *testing.T
	adminv1.PlatformServiceClient
}

// await polls until the schedule's status satisfies done.
func (o operator) await(what string, done func(*adminv1.ScheduleStatus) bool) (s *adminv1.ScheduleStatus) {
	o.t.Helper()
	testkit.Until(o.t, what, func() bool {
		out, err := o.ListSchedules(o.t.Context(), &adminv1.ListSchedulesRequest{})
		if err != nil {
			o.t.Fatalf("%s: %v", what, err)
		}
		s = out.GetSchedules()[0]
		return done(s)
	})
	return s
}

// ended waits until n runs have ended, and returns their scheduled times.
func (o operator) ended(n int) string {
	o.t.Helper()
	s := o.await("runs", func(s *adminv1.ScheduleStatus) bool {
		return len(s.GetRuns()) >= n && s.GetRuns()[0].GetEndedMs() > 0
	})
	var planned []string
	for _, r := range s.GetRuns() {
		if r.GetError() != nil || r.GetTxnId() == "" {
			o.t.Errorf("run %v", r)
		}
		planned = append(planned, time.UnixMilli(r.GetPlannedMs()).UTC().Format("02T15"))
	}
	return strings.Join(planned, " ")
}

func TestSchedule(t *testing.T) {
	t.Parallel()
	app := (&rpgtest.SagaPlatform{}).Application(nil)
	app.PlatformFile = []byte(salary)
	clock := platformtest.NewClock(time.Date(2026, 3, 27, 12, 0, 0, 0, time.UTC))
	p := platformtest.Start(t, platformtest.Config{Application: platform.Application(app), Clock: clock})
	game, o := rpgv1.NewRpgServiceClient(p.Conn()), operator{t, adminv1.NewPlatformServiceClient(p.Conn())}
	(&rpgtest.SagaPlatform{T: t}).CreateCharacters(&rpgtest.Node{RpgServiceClient: game})
	step := func(what string, by time.Duration, runs int, want string) {
		t.Helper()
		clock.Advance(by)
		p.Idle()
		if got := o.ended(runs); got != want {
			t.Errorf("%s: runs were planned for %s, want %s", what, got, want)
		}
	}
	step("the first day", 24*time.Hour, 1, "28T02")
	step("clocks are put forward", 24*time.Hour, 2, "29T01 28T02")
	step("three are missed", 72*time.Hour, 3, "01T01 29T01 28T02")
	scope := &adminv1.Scope{Schedule: "salary"}
	pause := func(do func(context.Context, *adminv1.PauseRequest, ...grpc.CallOption) (*adminv1.PauseResponse, error)) {
		t.Helper()
		if _, err := do(t.Context(), &adminv1.PauseRequest{Scope: scope, Reason: "test"}); err != nil {
			t.Fatal(err)
		}
	}
	pause(o.Pause)
	clock.Advance(72 * time.Hour)
	if s := o.await("pause", func(s *adminv1.ScheduleStatus) bool { return s.GetState() == "paused" }); len(s.GetRuns()) != 3 ||
		s.GetNextMs() != 0 {
		t.Errorf("paused, and %v", s)
	}
	run := func(name string) error {
		_, err := o.RunSchedule(t.Context(), &adminv1.RunScheduleRequest{Schedule: name, Reason: "test"})
		return err
	}
	if err := run("salary"); err != nil {
		t.Fatal(err)
	}
	step("by hand, while it is paused", 0, 4, "04T12 01T01 29T01 28T02")
	pause(o.Resume)
	step("after the pause", 24*time.Hour, 5, "05T01 04T12 01T01 29T01 28T02")
	if err := run("salery"); status.Code(err) != codes.InvalidArgument || !strings.Contains(err.Error(), "salary") {
		t.Errorf("unknown schedule: %v", err)
	}
	c, err := game.ReadCharacter(t.Context(), &rpgv1.ReadCharacterRequest{Id: "c1"})
	if err != nil || c.GetCurrency().GetGold() != 105 {
		t.Errorf("after five runs: %v, %v", c, err)
	}
}

// Nobody retries a run whose handler has panicked, so an operator can redrive it.
func TestFailedRunOfScheduleIsRedriven(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	o := operator{t, p.Operator(t)}
	w.Broken.Store(true)
	if _, err := o.RunSchedule(t.Context(), &adminv1.RunScheduleRequest{Schedule: "salary", Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	o.await("failure", func(s *adminv1.ScheduleStatus) bool { return s.GetState() == "failed" })
	offset := awaitDeadLetters(t, o, 1)[0].GetOffset()
	w.Broken.Store(false)
	out, err := o.Redrive(t.Context(), &adminv1.RedriveRequest{All: true, Wait: true, Reason: "fixed"})
	if want := fmt.Sprint(offset, " redriven committed"); err != nil || redriven(out) != want {
		t.Fatalf("got %v (error: %v), want %s", out, err, want)
	}
	w.WantGold(p, 101, 100)
}

// If the edge that executes a scheduled run stops, another edge continues the run, and it takes
// effect once. A run is not repeated if it was abandoned so long ago that its idempotency key may
// have expired.
func TestScheduleIsTakenOver(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewSagaPlatform(t)
	first, second := w.Start(node.Roles{Edge: true}), w.Start(node.AllRoles())
	w.CreateCharacters(second)
	conn, err := grpc.NewClient(second.GRPC, grpc.WithTransportCredentials(insecure.NewCredentials()))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = conn.Close() })
	o := operator{t, adminv1.NewPlatformServiceClient(conn)}
	paused := &adminv1.PauseRequest{Scope: &adminv1.Scope{Concern: "character"}, Reason: "test"}
	if _, err := o.Pause(t.Context(), paused); err != nil {
		t.Fatal(err)
	}
	if _, err := o.RunSchedule(t.Context(), &adminv1.RunScheduleRequest{Schedule: "salary", Reason: "test"}); err != nil {
		t.Fatal(err)
	}
	begun := o.await("begin", func(s *adminv1.ScheduleStatus) bool { return s.GetState() == "running" }).GetRuns()[0]
	if _, err := o.RunSchedule(t.Context(),
		&adminv1.RunScheduleRequest{Schedule: "salary", Reason: "test"}); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("a second run beside the first: %v", err)
	}
	first.Stop()
	o.await("takeover", func(s *adminv1.ScheduleStatus) bool { return s.GetRuns()[0].GetMember() != begun.GetMember() })
	if _, err := o.Resume(t.Context(), paused); err != nil {
		t.Fatal(err)
	}
	o.ended(1)
	w.WantGold(second, 101, 100)

	// Simulate a run whose process crashed a day ago.
	old := time.Now().Add(-24 * time.Hour).UnixMilli()
	dead := &rkcyv1.Member{Id: "dead", Roles: []string{"edge"}, StartedMs: old, Edge: 99}
	if err := registry.Append(t.Context(), w.Kafka, w.Config.Names(),
		"member", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Member{Member: dead}}); err != nil {
		t.Fatal(err)
	}
	run := &rkcyv1.ScheduleRun{Schedule: "salary", Id: "old", PlannedMs: time.Now().UnixMilli(), Member: "dead", Attempt: 1, BegunMs: old}
	if err := registry.Append(t.Context(), w.Kafka, w.Config.Names(),
		"run", &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Run{Run: run}}); err != nil {
		t.Fatal(err)
	}
	s := o.await("end", func(s *adminv1.ScheduleStatus) bool { return len(s.GetRuns()) == 2 && s.GetState() == "failed" })
	if !strings.Contains(s.GetError(), "its outcome is unknown") {
		t.Error(s.GetError())
	}
	platform, err := o.GetStatus(t.Context(), &adminv1.GetStatusRequest{})
	if err != nil || !strings.Contains(strings.Join(health.Failures(platform.GetProblems()), "; "), "schedule salary failed") {
		t.Errorf("problems %v, %v", health.Failures(platform.GetProblems()), err)
	}
	w.WantGold(second, 101, 100)
}
