package recovery

import (
	"fmt"
	"slices"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const (
	// clockSkew is the difference that is allowed for between the clocks of an edge and a processor.
	clockSkew = time.Minute
	// longestRun is the time limit of a schedule's call.
	longestRun = time.Hour
)

// rewindSchedules moves each schedule in p.Carried back to before its first run that the database may lack. The new log
// repeats the runs from there with their idempotency keys, so one that the database does have takes no second effect.
func (p *Plan) rewindSchedules(now time.Time) {
	for _, c := range p.config.GetSchedules() {
		for _, x := range p.Carried.GetSchedules() {
			if x.GetName() == c.GetName() {
				p.rewind(c, x, now)
			}
		}
	}
}

// rewind rewinds one schedule. It must be harmless to repeat, because an interrupted recovery has saved its result.
func (p *Plan) rewind(c *platformv1.Schedule, x *rkcyv1.ScheduleState, now time.Time) {
	// The runs are kept up to the first that is unfinished or beyond the cut. One with cut number 0 has nothing to lose.
	kept := slices.IndexFunc(x.GetRuns(), func(r *rkcyv1.ScheduleRun) bool {
		return r.GetEndedMs() == 0 || r.GetCutNumber() >= max(p.From.CutNumber, 1)
	})
	if kept < 0 {
		kept = len(x.GetRuns())
	}
	lost := x.GetRuns()[kept:]
	x.Runs = x.GetRuns()[:kept]
	for _, r := range x.GetRuns() {
		r.CutNumber = 0 // the new log has its own cut numbers
	}
	// The database can have only the runs that began before its cut. Their keys may be older than the new log.
	cut := p.From.Time
	if cut.IsZero() {
		cut = now
	}
	if p.From.CutNumber > 0 || len(lost) > 0 {
		x.AttemptedMs = max(x.GetAttemptedMs(), quantity.CeilUnixMs(cut.Add(clockSkew)))
	}
	// A new calendar starts at the present, and so does a schedule that is resumed.
	skipsAll := x.GetCalendar() != registry.CalendarText(c) || isPaused(p.Carried, &rkcyv1.PauseScope{Schedule: c.GetName()})
	for _, r := range lost {
		manual := r.GetId() != registry.RunID(time.UnixMilli(r.GetPlannedMs()))
		// The calendar would not repeat these runs. Going back beyond StartedMs would also run those that a pause has
		// skipped.
		if skipsAll || manual || r.GetPlannedMs() <= x.GetStartedMs() {
			p.oblige(registry.RunObligation(r, "may have been lost in a recovery"))
		} else {
			x.SinceMs = min(x.GetSinceMs(), r.GetPlannedMs()-1)
		}
	}
	if len(lost) == registry.MaxRuns && c.GetMissed() == "all" { // earlier runs may be lost too
		// The calendar does not repeat those from before the schedule was resumed.
		calendar, err := platformfile.ParseCalendar(c.GetCron(), c.GetTimeZone()) // the platform file has been validated
		if err == nil && x.GetStartedMs() > quantity.FloorUnixMs(cut) {
			first := &rkcyv1.ScheduleRun{Schedule: c.GetName(), PlannedMs: quantity.CeilUnixMs(calendar.Next(cut))}
			p.oblige(registry.RunObligation(first, "may have been lost in a recovery"))
		}
		// A run that was planned before the cut may have ended after it.
		x.SinceMs = max(x.GetStartedMs(), min(x.GetSinceMs(), quantity.FloorUnixMs(cut.Add(-longestRun))))
		p.Warnings = append(p.Warnings, fmt.Sprintf(`schedule %s has lost more runs than it remembers, and continues after %s; `+
			`if it or the database was already behind at that time, make up the earlier runs with "schedule run"`,
			c.GetName(), registry.RunID(time.UnixMilli(x.GetSinceMs()))))
	}
}
