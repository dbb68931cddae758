package healthcheck

import (
	"fmt"
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/core/health"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const waitForBuilder = "wait; a storage process that has the index must be running for the primary target"

// checkIndexes reports each index that cannot be used, and why.
func (j *judge) checkIndexes() {
	live := slices.DeleteFunc(j.state.Members(), func(m *rkcyv1.Member) bool { return !j.alive[m.GetId()] })
	var marks map[string]storageapi.IndexMark
	if at := positionOf(j.databases, j.cfg.Primary); at != nil {
		marks = at.Indexes
	}
	for _, x := range j.state.Indexes() {
		warn := func(state, remedy string) {
			// No valid request uses a new index before it is active. Any other has requests that depend on it.
			kind, effect := health.IndexPending, ", so it cannot be read"
			switch {
			case registry.IsEnforced(x):
				kind = health.IndexUnavailable
				effect += ", and writes that need it fail"
			case x.GetPhase() == rkcyv1.IndexState_PHASE_CLOSING:
				kind = health.IndexUnavailable
			case x.GetUnique():
				effect += ", and does not prevent duplicates yet"
			}
			j.report(kind, "index "+x.GetName()+" "+state+effect, remedy)
		}
		older := slices.IndexFunc(live, func(m *rkcyv1.Member) bool { return registry.Lacks(m, x) })
		mark := marks[x.GetName()]
		switch phase := x.GetPhase(); {
		case phase == rkcyv1.IndexState_PHASE_CLOSING:
			warn("is being closed",
				"wait for the open transactions to end; until then, a processor that lacks the index cannot write "+x.GetOf())
		case phase == rkcyv1.IndexState_PHASE_ACTIVE && mark.State == storageapi.IndexFilling:
			warn(fmt.Sprintf("is being backfilled (%d of about %d rows and entries)", mark.Done, max(mark.Total, mark.Done)),
				waitForBuilder)
		case phase == rkcyv1.IndexState_PHASE_ACTIVE && mark.Stale:
			warn("may differ from the rows of "+x.GetOf()+", and is about to be rebuilt", waitForBuilder)
		case phase == rkcyv1.IndexState_PHASE_ACTIVE:
		case !slices.ContainsFunc(live, func(m *rkcyv1.Member) bool { return slices.Contains(m.GetConcerns(), x.GetName()) }):
			// Only processors count. An edge or a portal of another release does not keep an index from being built.
			j.report(health.Advice, "no running processor has the index "+x.GetName(),
				"keep it while you may deploy or roll back to a release that has it; afterwards, run "+
					j.cfg.command("platform delete-index "+x.GetName()))
		case x.GetFailure() != "":
			j.report(health.IndexFailed, fmt.Sprintf("index %s cannot be built: %s", x.GetName(), x.GetFailure()),
				"correct that, and the build continues within a minute. Meanwhile only the requests that need the index fail")
		case older >= 0:
			warn("is declared, but processor "+live[older].GetClient()+" lacks it", "finish the deployment")
		case x.GetPace().GetPaused():
			warn("is not complete, and its build is paused", "run "+j.cfg.command("platform build-index "+x.GetName()))
		case x.GetTotal() > 0:
			warn(fmt.Sprintf("is being built (%d of %d entries)", x.GetDone(), x.GetTotal()),
				"wait; to slow or pause the build, see "+j.cfg.command("platform build-index --help"))
		case x.GetDone() > 0:
			warn(fmt.Sprintf("is being built (%d rows compared)", x.GetDone()), "wait")
		default:
			warn("is being built", waitForBuilder)
		}
	}
}
