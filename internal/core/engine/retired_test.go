package engine

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// movedRouter routes every key to partition 3 of a new topic.
type movedRouter struct{ txnstate.Router }

func (movedRouter) Route(string, string) (string, int32, error) { return "index.2", 3, nil }

// A scan that waits for a page has no result yet, but has locked the root of its list. If the transaction forgot that
// participant in a repartitioning, no marker would release the lock.
func TestRepartitioningKeepsParticipantOfCallThatAwaitsPage(t *testing.T) {
	env := &environment{cfg: Config{Router: movedRouter{}}, retired: map[string]string{"index.1": "index"}}
	v := &rkcyv1.Visit{
		Participants: []*rkcyv1.Participant{{Topic: "index.1"}},
		Steps:        []*rkcyv1.Step{{Concern: "index", Key: "list", Command: "scan"}},
	}
	env.remapParticipants(v)
	if len(v.GetParticipants()) != 1 || !txnstate.IsParticipant(v, "index.2", 3) {
		t.Errorf("the participants are %v, want only the list's new partition", v.GetParticipants())
	}
}
