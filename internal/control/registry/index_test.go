package registry

import (
	"log/slog"
	"testing"
	"time"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A builder that was frozen while its index was abandoned and begun again must not activate it.
func TestLateChangeOfPhaseIsIgnored(t *testing.T) {
	const declared, building, active = rkcyv1.IndexState_PHASE_DECLARED, rkcyv1.IndexState_PHASE_BUILDING, rkcyv1.IndexState_PHASE_ACTIVE
	s := newStateBuilder(slog.New(slog.DiscardHandler)).state
	s.Current = &rkcyv1.PlatformVersion{Config: &rkcyv1.PlatformConfig{Concerns: []*rkcyv1.ConcernConfig{
		{Name: "c"}, {Name: "first", IndexOf: "c"}, {Name: "added", IndexOf: "c", IndexAdded: true},
	}}}
	s.Versions = []*rkcyv1.PlatformVersion{s.Current}
	for i, step := range []struct {
		replaces, revision uint64
		set, want          rkcyv1.IndexState_Phase
	}{
		{0, 1, building, building},
		{1, 1, building, building}, // progress
		{1, 2, declared, declared},
		{0, 2, building, declared},
		{2, 3, building, building},
		{1, 3, active, building},
		{3, 4, active, active},
	} {
		s.applyIndex(&rkcyv1.IndexState{Name: "added", Revision: step.replaces, Phase: step.set})
		s = stateOf(s.snapshot(time.Time{}, nil))
		if x := s.Index("added"); x.GetPhase() != step.want || x.GetRevision() != step.revision || s.Index("first").GetPhase() != active {
			t.Fatalf("after step %d, the indexes are %v", i, s.Indexes())
		}
	}
}
