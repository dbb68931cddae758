package operations

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/rollout"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/internal/storage/recovery"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// openPrimary opens the primary database. The caller closes it.
func openPrimary(w *rpgtest.SagaPlatform) *pg.Target {
	w.T.Helper()
	target, err := pg.Open(pg.Config{DSN: w.Config.Primary().GetDsn(), Mappings: w.Application(nil).Mappings()})
	if err != nil {
		w.T.Fatal(err)
	}
	return target
}

// startNewLog recovers the stopped platform from its database.
func startNewLog(w *rpgtest.SagaPlatform) {
	w.T.Helper()
	target := openPrimary(w)
	defer target.Close()
	plan, err := recovery.Prepare(w.T.Context(), recovery.Config{
		Log: w.Kafka, Platform: w.Config, Targets: map[string]*pg.Target{"main": target}, AcceptLoss: true,
	})
	if err == nil {
		err = plan.Apply(w.T.Context())
	}
	if err != nil {
		w.T.Fatal(err)
	}
}

// Each run of a schedule takes effect once, whether it was due during an outage or was lost with the log. Pauses and
// the audit log are kept as well.
func TestRecoveryKeepsObligations(t *testing.T) {
	t.Parallel()
	w, ctx := rpgtest.NewSagaPlatform(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The schedule was published five hours ago, and is due half an hour before each full hour since then.
	published := time.Now().Add(-5 * time.Hour)
	w.Ahead.Store(int64(-5 * time.Hour))
	hourly := proto.CloneOf(w.Config.GetSchedules()[0])
	hourly.Name, hourly.Missed = new("hourly"), new("all")
	hourly.Cron = new(fmt.Sprint(published.Add(30*time.Minute).UTC().Minute(), " * * * *"))
	w.Config.Schedules = []*platformv1.Schedule{hourly, w.Config.GetSchedules()[0]}
	config := proto.CloneOf(w.Published)
	config.Schedules = w.Config.Proto().GetSchedules()
	must(nil, registry.Publish(ctx, w.Kafka, &rkcyv1.PlatformVersion{Version: 2, Config: config, TimeMs: published.UnixMilli()}))

	p := w.Start(node.AllRoles())
	w.CreateCharacters(p)
	// runUntil sets the clocks, waits until the due runs have ended, and checks the gold that they have paid.
	runUntil := func(hours int) {
		t.Helper()
		w.Ahead.Store(int64(time.Duration(hours-5) * time.Hour))
		testkit.Until(t, "the due runs have ended", func() bool {
			state, err := registry.Read(ctx, w.Kafka, w.Config.Names())
			must(nil, err)
			due, _ := state.Due(hourly, time.Now().Add(time.Duration(w.Ahead.Load())))
			return due.IsZero() && registry.OpenRun(state.Schedule("hourly")) == nil
		})
		c, err := p.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: "c1"})
		if got := c.GetCurrency().GetGold() - 100; err != nil || got != int64(hours) {
			t.Fatalf("after %d hours, %d runs have taken effect (%v)", hours, got, err)
		}
	}
	must(p.Operator(t).Pause(ctx, &adminv1.PauseRequest{Scope: &adminv1.Scope{Schedule: "salary"}, Reason: "frozen"}))
	runUntil(2)
	target := openPrimary(w)
	testkit.Until(t, "the database has the runs", func() bool {
		saved, err := pg.PlatformCopy{Target: target}.Read(ctx)
		must(nil, err)
		return len(saved.GetSchedules()) == 2 && len(saved.GetSchedules()[0].GetRuns()) == 2
	})
	p.Stop()
	target.Close()

	// Kafka is wiped, and the outage lasts three hours.
	removal, err := rollout.PrepareDeletion(ctx, w.Kafka, w.Config.Names())
	must(nil, err)
	must(nil, removal.Apply(ctx))
	startNewLog(w)
	w.Ahead.Store(0)
	p = w.Start(node.AllRoles())
	runUntil(5)
	state, err := registry.Read(ctx, w.Kafka, w.Config.Names())
	must(nil, err)
	if state.SchedulePaused("salary") == nil || !slices.ContainsFunc(state.Operations, func(op *rkcyv1.Operation) bool {
		return op.GetReason() == "frozen"
	}) {
		t.Errorf("the pause is lost; the pauses are %v, and the audit log is %v", state.Pauses, state.Operations)
	}
	if testing.Short() {
		return
	}

	// The brokers survive, but two runs and a manual one never reach the database.
	p.Stop()
	p = w.Start(node.Roles{Edge: true, Processor: true})
	runUntil(7)
	must(p.Operator(t).RunSchedule(ctx, &adminv1.RunScheduleRequest{Schedule: "salary", Reason: "test"}))
	p.Stop()
	startNewLog(w)
	p = w.Start(node.AllRoles())
	runUntil(8)
	w.WantGold(p, 108, 100)
	reported := func() bool {
		s, err := p.Operator(t).GetStatus(ctx, &adminv1.GetStatusRequest{})
		must(nil, err)
		return strings.Contains(strings.Join(health.Failures(s.GetProblems()), "\n"), "recover --settle schedule-salary")
	}
	if !reported() {
		t.Error("the status does not report the manual run")
	}
	must(nil, recovery.Settle(ctx, w.Kafka, w.Config.Names(), "schedule-salary", "test", "not needed"))
	if reported() {
		t.Error("the status reports an obligation that is settled")
	}
}
