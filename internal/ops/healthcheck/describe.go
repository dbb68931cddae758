package healthcheck

import (
	"slices"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Members describes processes. The state s may be nil.
func Members(list []*rkcyv1.Member, s *registry.State, alive map[string]bool) []*adminv1.Member {
	var out []*adminv1.Member
	for _, m := range list {
		a := &adminv1.Member{
			Id: m.GetId(), Roles: m.GetRoles(), Host: m.GetHost(), Client: m.GetClient(),
			WireVersion: m.GetWireVersion(), StartedMs: m.GetStartedMs(),
			Alive: alive[m.GetId()],
		}
		if s != nil {
			a.Version, _ = s.Acknowledged(m.GetId())
		}
		out = append(out, a)
	}
	return out
}

// MemberName names a process in a problem, as in "rpg@host:4711 (edge)".
func MemberName(m *rkcyv1.Member) string {
	return m.GetClient() + " (" + strings.Join(m.GetRoles(), ", ") + ")"
}

// Pauses describes the operations that have paused something.
func Pauses(list []*rkcyv1.Operation) (out []*adminv1.PauseState) {
	for _, op := range list {
		scope := &adminv1.Scope{
			Concern: op.GetScope().GetConcern(), Target: op.GetScope().GetTarget(), Schedule: op.GetScope().GetSchedule(),
			Source: op.GetScope().GetSource(),
		}
		if n := op.GetScope().GetPartition(); n >= 0 && scope.GetConcern() != "" {
			scope.Partition = &n
		}
		out = append(out, &adminv1.PauseState{Scope: scope, Author: op.GetAuthor(), SinceMs: op.GetTimeMs(), Reason: op.GetReason()})
	}
	return out
}

// Schedules returns the status of every schedule.
func Schedules(state *registry.State, now time.Time) (out []*adminv1.ScheduleStatus) {
	for _, c := range state.Current.GetConfig().GetSchedules() {
		x := &adminv1.ScheduleStatus{
			Name: c.GetName(), State: "waiting", Cron: c.GetCron(), TimeZone: c.GetTimeZone(), Method: platformfile.Action(c),
		}
		x.Runs = slices.Clone(state.Schedule(c.GetName()).GetRuns())
		slices.Reverse(x.Runs)
		if len(x.GetRuns()) > 0 {
			last := x.GetRuns()[0]
			x.LastMs = last.GetPlannedMs()
			if last.GetError() != nil {
				x.State, x.Error = "failed", errcode.Name(last.GetError().GetCode())+": "+last.GetError().GetMessage()
			}
		}
		if _, next := state.Due(c, now); !next.IsZero() {
			x.NextMs = quantity.CeilUnixMs(next)
		}
		switch open := registry.OpenRun(state.Schedule(c.GetName())); {
		case open.GetMember() != "":
			x.State = "running"
		case state.Late(c, now) > registry.MissedAfter:
			x.State = "late"
		case state.SchedulePaused(c.GetName()) != nil:
			x.State = "paused"
		}
		out = append(out, x)
	}
	return out
}
