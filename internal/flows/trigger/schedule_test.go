package trigger

import (
	"testing"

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
