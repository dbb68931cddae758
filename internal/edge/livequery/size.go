package livequery

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

const (
	// maxSlack covers a pause of the garbage collector, or a few time slices of other threads.
	maxSlack = 20 * time.Millisecond
	// slackPerRun is what each small run adds to the slack. A worker takes the excess of small reruns from the time of the
	// large ones, so this must stay well below its fixed price for a rerun.
	slackPerRun = 100 * time.Microsecond
)

// size decides whether a query is small. The cost of a run is elapsed time, so on a busy machine any run can seem large.
// The query would then wait for a whole round of large reruns, or longer while small ones overdraw the share. A query
// that has been small therefore has some slack, which runs that exceed budget.SmallRun use up.
//
// The zero value is small, and has no slack.
type size struct {
	large bool
	slack time.Duration
	// wasSmall is true once a run has cost at most budget.SmallRun.
	wasSmall bool
}

// record notes the cost of a run.
func (s *size) record(cost time.Duration) {
	excess := cost - budget.SmallRun
	s.large = excess > s.slack
	switch {
	case excess > 0:
		s.slack = max(s.slack-excess, 0)
	case s.wasSmall: // a full refill would let a query stay small by alternating cheap and expensive runs
		s.slack = min(s.slack+slackPerRun, maxSlack)
	default:
		s.slack, s.wasSmall = maxSlack, true
	}
}
