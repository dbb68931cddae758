package registry

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// ActionRun is the operation that runs a schedule now.
	ActionRun = "run"
	// MaxRuns is the number of runs retained per schedule.
	MaxRuns = 20
	// MissedAfter is the delay after which a run is considered missed. It allows for restarts and
	// takeovers.
	MissedAfter = time.Minute
)

// Schedule returns the progress of a schedule, or nil if the schedule is not published.
func (s *State) Schedule(name string) *rkcyv1.ScheduleState {
	for _, x := range s.schedules {
		if x.GetName() == name {
			return x
		}
	}
	return nil
}

// OpenRun returns a schedule's unfinished run, or nil if there is none.
func OpenRun(s *rkcyv1.ScheduleState) *rkcyv1.ScheduleRun {
	if n := len(s.GetRuns()); n > 0 && s.GetRuns()[n-1].GetEndedMs() == 0 {
		return s.GetRuns()[n-1]
	}
	return nil
}

// SchedulePaused returns the operation that paused a schedule, nil if it is not paused.
func (s *State) SchedulePaused(name string) *rkcyv1.Operation {
	return s.paused(func(scope *rkcyv1.PauseScope) bool { return scope.GetSchedule() == name })
}

// Due returns the planned time of the run that should start now, and the next planned time after
// now. Either is zero if there is none; both are zero while the schedule is paused.
func (s *State) Due(c *platformv1.Schedule, now time.Time) (due, next time.Time) {
	calendar, err := platformfile.ParseCalendar(c.GetCron(), c.GetTimeZone())
	if err != nil || s.SchedulePaused(c.GetName()) != nil {
		return due, next // an invalid expression cannot be published
	}
	since := time.UnixMilli(s.Schedule(c.GetName()).GetSinceMs())
	if next = calendar.Next(since); next.IsZero() || next.After(now) {
		return due, next
	}
	if due = next; c.GetMissed() != "all" {
		due = calendar.Latest(since, now)
	}
	if c.GetMissed() == "skip" && now.Sub(due) > MissedAfter {
		due = time.Time{}
	}
	return due, calendar.Next(now)
}

// Late returns how long a due run has been waiting for an edge to start it, or 0 if no run is
// waiting.
func (s *State) Late(c *platformv1.Schedule, now time.Time) time.Duration {
	due := time.Time{}
	if open := OpenRun(s.Schedule(c.GetName())); open == nil {
		due, _ = s.Due(c, now)
	} else if open.GetMember() == "" {
		due = time.UnixMilli(open.GetPlannedMs())
	}
	if due.IsZero() {
		return 0
	}
	return now.Sub(due)
}

// Overruns reports whether a schedule's run is in progress for so long that the following one has been missed.
func (s *State) Overruns(c *platformv1.Schedule, now time.Time) bool {
	open := OpenRun(s.Schedule(c.GetName()))
	calendar, err := platformfile.ParseCalendar(c.GetCron(), c.GetTimeZone())
	if err != nil || open.GetBegunMs() == 0 || s.SchedulePaused(c.GetName()) != nil {
		return false
	}
	return now.Sub(calendar.Next(time.UnixMilli(open.GetBegunMs()))) > MissedAfter
}

// Withdrawn reports whether a run is no longer open, or its schedule has been paused since its planned time.
func (s *State) Withdrawn(r *rkcyv1.ScheduleRun) bool {
	open := OpenRun(s.Schedule(r.GetSchedule()))
	// An earlier pause does not count, because an operator can still request a run during it.
	return open.GetId() != r.GetId() || s.SchedulePaused(r.GetSchedule()).GetTimeMs() > r.GetPlannedMs()
}

// updateSchedule applies change to a copy of a schedule's state, because earlier States share the
// original.
func (s *State) updateSchedule(name string, change func(*rkcyv1.ScheduleState)) {
	for i, x := range s.schedules {
		if x.GetName() == name {
			x = proto.CloneOf(x)
			change(x)
			x.Runs = newest(x.GetRuns(), MaxRuns)
			s.schedules = slices.Clone(s.schedules)
			s.schedules[i] = x
		}
	}
}

// applySchedules updates the schedules for a newly published version. If a schedule is new, or its cron
// expression or time zone has changed, only its firing times after the version's timestamp become due.
func (s *State) applySchedules(v *rkcyv1.PlatformVersion) {
	var all []*rkcyv1.ScheduleState
	for _, c := range v.GetConfig().GetSchedules() {
		x := &rkcyv1.ScheduleState{Name: c.GetName()}
		if known := s.Schedule(c.GetName()); known != nil {
			x = proto.CloneOf(known)
		}
		if x.GetCalendar() != CalendarText(c) {
			x.Calendar = CalendarText(c)
			startSchedule(x, v.GetTimeMs())
		}
		all = append(all, x)
	}
	s.schedules = all
}

// RunID returns the ID of the run that a schedule's calendar plans for a time.
func RunID(planned time.Time) string { return planned.UTC().Format(time.RFC3339) }

// CalendarText returns the value of ScheduleState.calendar for a schedule.
func CalendarText(c *platformv1.Schedule) string { return c.GetCron() + " " + c.GetTimeZone() }

// startSchedule skips the runs of a schedule up to a time, in Unix ms.
func startSchedule(x *rkcyv1.ScheduleState, ms int64) {
	x.SinceMs = max(x.GetSinceMs(), ms)
	x.StartedMs = x.GetSinceMs()
}

// addManualRun records a run of a schedule that an operator has requested, unless the schedule already has an
// unfinished run. The run starts later, when an edge takes the lease on it.
func (s *State) addManualRun(op *rkcyv1.Operation) {
	s.updateSchedule(op.GetScope().GetSchedule(), func(x *rkcyv1.ScheduleState) {
		if OpenRun(x) == nil {
			x.Runs = append(x.Runs, &rkcyv1.ScheduleRun{
				Schedule: x.GetName(), Id: op.GetId(), PlannedMs: op.GetTimeMs(), Call: s.call(x.GetName()),
			})
		}
	})
}

// call returns the currently published definition of a schedule.
func (s *State) call(schedule string) *platformv1.Schedule {
	for _, c := range s.Current.GetConfig().GetSchedules() {
		if c.GetName() == schedule {
			return c
		}
	}
	return nil
}

// applyRun applies the start, takeover or end of a run. It returns false if the record lost a race
// or is stale.
func (s *State) applyRun(r *rkcyv1.ScheduleRun) (applied bool) {
	s.updateSchedule(r.GetSchedule(), func(x *rkcyv1.ScheduleState) {
		open := OpenRun(x)
		switch {
		case open == nil:
			// Only a first lease begins a run, and only for a time that has had none. A late lease would otherwise
			// repeat a run that has ended.
			if r.GetEndedMs() > 0 || r.GetAttempt() != 1 || r.GetPlannedMs() <= x.GetSinceMs() {
				return
			}
			begun := proto.CloneOf(r)
			begun.Call = s.call(x.GetName())
			if r.GetPlannedMs() <= x.GetAttemptedMs() { // its idempotency key may have been in use since then
				begun.BegunMs = r.GetPlannedMs()
			}
			x.SinceMs, x.Runs = r.GetPlannedMs(), append(x.Runs, begun)
		// A takeover must name the next attempt, so the first of several edges wins. An outcome counts from any
		// attempt, because all use one idempotency key.
		case open.GetId() != r.GetId(), r.GetEndedMs() == 0 && r.GetAttempt() != open.GetAttempt()+1:
			return
		default:
			next := proto.CloneOf(open)
			next.Member, next.Attempt = r.GetMember(), r.GetAttempt()
			// A takeover keeps the first attempt's time, from which the idempotency key may have been in use.
			if next.GetBegunMs() == 0 {
				next.BegunMs = r.GetBegunMs()
			}
			next.EndedMs, next.TxnId, next.Error = r.GetEndedMs(), r.GetTxnId(), r.GetError()
			if next.GetEndedMs() > 0 {
				next.Call, next.CutNumber = nil, r.GetCutNumber()
			}
			if next.GetError() != nil && next.GetPlannedMs() <= x.GetAttemptedMs() { // the next run would hide the failure
				s.Obligations = WithObligations(s.Obligations, RunObligation(next, "failed when it was repeated after a recovery"))
			}
			x.Runs[len(x.Runs)-1] = next
		}
		applied = true
	})
	return applied
}
