package trigger

import (
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/flows/jobrun"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRemovedScheduleStartsNoJob(t *testing.T) {
	// The runner has no Transactions, so an attempt to start the job would panic.
	s := &schedules{runner: &Runner{
		Jobs: map[string]*jobrun.Job{"purge": {}}, State: func() *registry.State { return &registry.State{} },
	}}
	run := &rkcyv1.ScheduleRun{Schedule: "nightly", Id: "a", Call: &platformv1.Schedule{Job: new("purge")}}
	if err := s.runJob(t.Context(), run); err != nil {
		t.Error(err)
	}
}

func TestManualRunOfJobIgnoresClockOfOperator(t *testing.T) {
	begun := time.Date(2027, 1, 2, 3, 0, 0, 0, time.UTC)
	for _, planned := range []time.Time{begun.AddDate(1, 0, 0), begun.AddDate(-1, 0, 0)} {
		manual := &rkcyv1.ScheduleRun{Id: "operation", PlannedMs: planned.UnixMilli(), BegunMs: begun.UnixMilli()}
		if got := jobTime(manual); !got.Equal(begun) {
			t.Errorf("a manual run that was requested at %v has the time %v, want %v", planned, got, begun)
		}
	}
	planned := begun.Add(-time.Hour)
	late := &rkcyv1.ScheduleRun{Id: registry.RunID(planned), PlannedMs: planned.UnixMilli(), BegunMs: begun.UnixMilli()}
	if got := jobTime(late); !got.Equal(planned) {
		t.Errorf("a late run has the time %v, want %v", got, planned)
	}
}
