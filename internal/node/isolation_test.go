package node

import (
	"slices"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/health"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOnlyAProcessWithTheDatabaseIsBetterOff(t *testing.T) {
	lost := []*rkcyv1.Problem{health.DatabaseUnreachable.New("", "")}
	members := []*rkcyv1.Member{{Id: "cut off", Problems: lost}, {Id: "also cut off", Problems: lost}, {Id: "healthy"}, {Id: "edge"}}
	canReplace := func(m *rkcyv1.Member) bool { return m.GetId() != "edge" }
	for self, want := range map[string][]string{"cut off": {"healthy"}, "healthy": nil, "not yet announced": nil} {
		if got := betterOff(members, self, canReplace); !slices.Equal(got, want) {
			t.Errorf("%s would hand over to %q, want %q", self, got, want)
		}
	}
}
