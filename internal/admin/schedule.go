package admin

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ListSchedules implements adminv1.PlatformServiceServer.
func (s *controlAPI) ListSchedules(ctx context.Context, _ *adminv1.ListSchedulesRequest) (*adminv1.ListSchedulesResponse, error) {
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	return &adminv1.ListSchedulesResponse{Schedules: schedules(state, s.Now())}, nil
}

// RunSchedule implements adminv1.PlatformServiceServer.
func (s *controlAPI) RunSchedule(ctx context.Context, in *adminv1.RunScheduleRequest) (*adminv1.ListSchedulesResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	state, err := s.state(ctx)
	if err == nil {
		p := state.Current.GetConfig()
		err = checkNamed(p.GetName(), "schedule", p.GetSchedules(), in.GetSchedule())
	}
	if err != nil {
		return nil, err
	}
	if open := registry.OpenRun(state.Schedule(in.GetSchedule())); open != nil {
		return nil, txn.Errorf(errcode.FailedPrecondition, "schedule %s has been running since %s; wait for that run to end",
			in.GetSchedule(), timeText(max(open.GetBegunMs(), open.GetPlannedMs())))
	}
	scope := &rkcyv1.PauseScope{Schedule: in.GetSchedule(), Partition: -1}
	if _, err := s.audit.Begin(ctx, in.GetReason(), registry.ActionRun, registry.ScopeText(scope), scope); err != nil {
		return nil, err
	}
	if state, err = s.state(ctx); err != nil {
		return nil, err
	}
	return &adminv1.ListSchedulesResponse{
		Schedules: slices.DeleteFunc(schedules(state, s.Now()),
			func(x *adminv1.ScheduleStatus) bool { return x.GetName() != in.GetSchedule() }),
	}, nil
}

// schedules returns the status of every schedule.
func schedules(state *registry.State, now time.Time) (out []*adminv1.ScheduleStatus) {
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
			x.NextMs = next.UnixMilli()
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

// checkSchedules reports each schedule that is late, whose last run failed, or whose job does not keep up with it.
func (l *statusCollector) checkSchedules() {
	for _, c := range l.state.Current.GetConfig().GetSchedules() {
		if c.GetJob() != "" && l.state.Overruns(c, l.cfg.Now()) {
			l.report("job_behind", fmt.Sprintf("the next run of schedule %s is due, but job %s has not ended", c.GetName(), c.GetJob()),
				"raise its rate with "+l.cfg.command("instance job resume "+c.GetJob()+" --rate N")+", or declare a list for its filter")
		}
	}
	for _, x := range schedules(l.state, l.cfg.Now()) {
		switch x.GetState() {
		case "late":
			l.report("schedule_late", fmt.Sprintf("schedule %s is late: no edge has started its run", x.GetName()),
				l.cfg.startRemedy("edge"))
		case "failed":
			l.report("schedule_failed", fmt.Sprintf("schedule %s failed at %s: %s",
				x.GetName(), timeText(x.GetLastMs()), x.GetError()),
				"fix the error, then either redrive the run's dead letter, if it has one, or repeat it with "+
					l.cfg.command("schedule run "+x.GetName()))
		}
	}
}
