package inbox

import (
	"strings"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/storage/sink"
)

func TestRejectionAfterEarlierRoundIsUnknownOutcome(t *testing.T) {
	in := &inbox{cfg: Config{IdempotencyWindow: func() time.Duration { return time.Hour }}}
	for begun, unknown := range map[time.Time]bool{{}: false, time.Now(): true} {
		got := in.runTransaction(t.Context(), []sink.InboxRequest{{Concern: "removed", Begun: begun}})
		if got[0].Code != "UNIMPLEMENTED" || strings.Contains(got[0].Error, "outcome is unknown") != unknown {
			t.Errorf("got %+v, want an unknown outcome: %t", got[0], unknown)
		}
	}
}
