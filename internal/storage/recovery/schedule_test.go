package recovery

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestScheduleRewindsToFirstLostRun(t *testing.T) {
	hour := func(n int) time.Time { return time.Date(2026, 6, 1, n, 0, 0, 0, time.UTC) }
	// ended returns the runs of the given hours. Each belongs to the cut number with the number of its hour.
	ended := func(first, last int) (runs []*rkcyv1.ScheduleRun) {
		for n := first; n <= last; n++ {
			ms := hour(n).UnixMilli()
			runs = append(runs, &rkcyv1.ScheduleRun{Id: registry.RunID(hour(n)), PlannedMs: ms, EndedMs: ms, CutNumber: uint64(n)})
		}
		return runs
	}
	before := func(n int) time.Time { return hour(n).Add(-time.Millisecond) }
	open := &rkcyv1.ScheduleRun{Id: registry.RunID(hour(4)), PlannedMs: hour(4).UnixMilli()}
	manual := &rkcyv1.ScheduleRun{Id: "manual", PlannedMs: hour(4).UnixMilli()}
	for name, c := range map[string]struct {
		runs           []*rkcyv1.ScheduleRun
		since, started int
		want           time.Time
		obliged        bool
	}{
		"all in the cut":     {runs: ended(1, 4), since: 4, want: hour(4)},
		"some after the cut": {runs: ended(1, 7), since: 7, want: before(5)},
		"unfinished":         {runs: append(ended(1, 3), open), since: 4, want: before(4)},
		"manual":             {runs: append(ended(1, 3), manual), since: 3, want: hour(3), obliged: true},
		"paused in between":  {runs: append(ended(4, 5), ended(9, 9)...), since: 9, started: 8, want: before(9), obliged: true},
		"paused before those remembered": {
			runs: ended(11, 10+registry.MaxRuns), since: 10 + registry.MaxRuns, started: 10, want: hour(10), obliged: true,
		},
		"more than remembered": {runs: ended(11, 10+registry.MaxRuns), since: 10 + registry.MaxRuns, want: hour(4)},
	} {
		schedule := &platformv1.Schedule{Name: new("hourly"), Cron: new("@hourly"), Missed: new("all")}
		x := &rkcyv1.ScheduleState{
			Name: "hourly", Calendar: registry.CalendarText(schedule), Runs: c.runs, SinceMs: hour(c.since).UnixMilli(),
			StartedMs: hour(c.started).UnixMilli(),
		}
		p := &Plan{
			From:    storageapi.Position{CutNumber: 5, Time: hour(5)},
			Carried: &rkcyv1.PlatformSnapshot{Schedules: []*rkcyv1.ScheduleState{x}},
			config:  &rkcyv1.PlatformConfig{Schedules: []*platformv1.Schedule{schedule}},
		}
		for range 2 { // an interrupted recovery starts from the result of the first
			p.rewindSchedules(hour(40))
			if x.GetSinceMs() != c.want.UnixMilli() || (len(p.Carried.GetObligations()) > 0) != c.obliged || registry.OpenRun(x) != nil {
				t.Errorf("%s: got %v, want it to continue after %v", name, p.Carried, c.want)
			}
		}
		if x.GetAttemptedMs() < hour(5).UnixMilli() || x.GetAttemptedMs() >= hour(6).UnixMilli() {
			t.Errorf("%s: runs up to %v count as attempted, want those up to the cut", name, time.UnixMilli(x.GetAttemptedMs()))
		}
	}
}
