package inprocess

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
)

// openPrimary opens the primary database. The caller closes it.
func (w *scene) openPrimary() *pg.Target {
	w.t.Helper()
	target, err := pg.Open(pg.Config{DSN: w.cfg.Primary().GetDsn(), Mappings: w.application(nil).Mappings()})
	if err != nil {
		w.t.Fatal(err)
	}
	return target
}

// startNewLog recovers the stopped platform from its database.
func (w *scene) startNewLog() {
	w.t.Helper()
	target := w.openPrimary()
	defer target.Close()
	plan, err := recovery.Prepare(w.t.Context(), recovery.Config{
		Log: w.stream, Platform: w.cfg, Targets: map[string]*pg.Target{"main": target}, AcceptLoss: true,
	})
	if err == nil {
		err = plan.Apply(w.t.Context())
	}
	if err != nil {
		w.t.Fatal(err)
	}
}

// Each run of a schedule takes effect once, whether it was due during an outage or was lost with the log. Pauses and
// the audit log are kept as well.
func TestRecoveryKeepsObligations(t *testing.T) {
	t.Parallel()
	w, ctx := newScene(t), t.Context()
	must := func(_ any, err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	// The schedule was published five hours ago, and is due half an hour before each full hour since then.
	published := time.Now().Add(-5 * time.Hour)
	w.ahead.Store(int64(-5 * time.Hour))
	hourly := proto.CloneOf(w.cfg.GetSchedules()[0])
	hourly.Name, hourly.Missed = new("hourly"), new("all")
	hourly.Cron = new(fmt.Sprint(published.Add(30*time.Minute).UTC().Minute(), " * * * *"))
	w.cfg.Schedules = []*platformv1.Schedule{hourly, w.cfg.GetSchedules()[0]}
	config := proto.CloneOf(w.published)
	config.Schedules = w.cfg.Proto().GetSchedules()
	must(nil, registry.Publish(ctx, w.stream, &rkcyv1.PlatformVersion{Version: 2, Config: config, TimeMs: published.UnixMilli()}))

	p := w.start(node.AllRoles())
	w.cast(p)
	// runUntil sets the clocks, waits until the due runs have ended, and checks the gold that they have paid.
	runUntil := func(hours int) {
		t.Helper()
		w.ahead.Store(int64(time.Duration(hours-5) * time.Hour))
		testkit.Until(t, "the due runs have ended", func() bool {
			state, err := registry.Read(ctx, w.stream, w.cfg.Names())
			must(nil, err)
			due, _ := state.Due(hourly, time.Now().Add(time.Duration(w.ahead.Load())))
			return due.IsZero() && registry.OpenRun(state.Schedule("hourly")) == nil
		})
		c, err := p.ReadCharacter(ctx, &rpgv1.ReadCharacterRequest{Id: "c1"})
		if got := c.GetCurrency().GetGold() - 100; err != nil || got != int64(hours) {
			t.Fatalf("after %d hours, %d runs have taken effect (%v)", hours, got, err)
		}
	}
	must(p.operator(t).Pause(ctx, &adminv1.PauseRequest{Scope: &adminv1.Scope{Schedule: "salary"}, Reason: "frozen"}))
	runUntil(2)
	target := w.openPrimary()
	testkit.Until(t, "the database has the runs", func() bool {
		saved, err := pg.PlatformCopy{Target: target}.Read(ctx)
		must(nil, err)
		return len(saved.GetSchedules()) == 2 && len(saved.GetSchedules()[0].GetRuns()) == 2
	})
	p.stop()
	target.Close()

	// Kafka is wiped, and the outage lasts three hours.
	removal, err := rollout.PrepareDeletion(ctx, w.stream, w.cfg.Names())
	must(nil, err)
	must(nil, removal.Apply(ctx))
	w.startNewLog()
	w.ahead.Store(0)
	p = w.start(node.AllRoles())
	runUntil(5)
	state, err := registry.Read(ctx, w.stream, w.cfg.Names())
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
	p.stop()
	p = w.start(node.Roles{Edge: true, Processor: true})
	runUntil(7)
	must(p.operator(t).RunSchedule(ctx, &adminv1.RunScheduleRequest{Schedule: "salary", Reason: "test"}))
	p.stop()
	w.startNewLog()
	p = w.start(node.AllRoles())
	runUntil(8)
	w.wantGold(p, 108, 100)
	reported := func() bool {
		s, err := p.operator(t).GetStatus(ctx, &adminv1.GetStatusRequest{})
		must(nil, err)
		return strings.Contains(strings.Join(health.Failures(s.GetProblems()), "\n"), "recover --settle schedule-salary")
	}
	if !reported() {
		t.Error("the status does not report the manual run")
	}
	must(nil, recovery.Settle(ctx, w.stream, w.cfg.Names(), "schedule-salary", "test", "not needed"))
	if reported() {
		t.Error("the status reports an obligation that is settled")
	}
}
