package admin

import (
	"context"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/ops/healthcheck"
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
	return &adminv1.ListSchedulesResponse{Schedules: healthcheck.Schedules(state, s.Now())}, nil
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
		Schedules: slices.DeleteFunc(healthcheck.Schedules(state, s.Now()),
			func(x *adminv1.ScheduleStatus) bool { return x.GetName() != in.GetSchedule() }),
	}, nil
}
