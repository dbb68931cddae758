package txnfunc

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func (t *tx) Writes(concern string, skip int) (keys []string, calls int) {
	if !t.owner.admits() {
		return nil, 0
	}
	if t.saga {
		t.invalid("a saga cannot read instances through an index, because they can change between its calls; " +
			"use Keys, or call a transaction function")
	}
	for _, c := range t.calls[min(skip, len(t.calls)):] {
		if c.step.GetConcern() == concern && c.step.GetAccess() != rkcyv1.Access_ACCESS_READ {
			keys = append(keys, c.step.GetKey())
		}
	}
	return keys, len(t.calls)
}

// checkScans returns out, the outcome of a replay, unless the replay has reordered a write and an index scan. steps
// lists all recorded steps of the transaction.
//
// Calls are matched per instance, but the result of an index scan also depends on the calls that have changed the
// listed instances. A replay that moves such a call from before the scan to after it, or vice versa, has therefore
// diverged.
func (t *tx) checkScans(steps []*rkcyv1.Step, out Outcome) Outcome {
	if !slices.ContainsFunc(t.calls, func(c *call) bool { return c.step.GetCommand() == indextree.CommandScan }) || t.isInOrder(steps) {
		return out
	}
	replayed := map[*rkcyv1.Step]int{} // the number of each call in this run, from 1
	for i, c := range t.calls {
		replayed[c.step] = i + 1
	}
	for i, scan := range steps {
		if scan.GetCommand() != indextree.CommandScan || replayed[scan] == 0 {
			continue
		}
		listed := map[string]bool{} // the instances whose entries in the scanned list have changed
		for _, s := range steps {
			if s.GetOwner() != "" && txnstate.SameInstance(s, scan) {
				listed[s.GetOwner()] = true
			}
		}
		for j, s := range steps {
			switch before := replayed[s] > 0 && replayed[s] < replayed[scan]; {
			// Only the function's own writes matter, and only if they have changed sides: j < i is the recorded order.
			case s.GetOwner() != "" || s.GetAccess() == rkcyv1.Access_ACCESS_READ || before == (j < i):
			case listed[txnstate.OwnerOf(s.GetConcern(), s.GetKey())]:
				return Outcome{
					State: Diverged, Err: t.errDiverged("it calls %s and %s in a different order",
						txnstate.Describe(s), txnstate.Describe(scan)),
				}
			case before && s.GetResult() == nil: // whether the call changes the list is not known yet
				out = Outcome{State: Suspended}
			}
		}
	}
	return out
}

// isInOrder reports whether the run has made its calls in the order in which they are recorded.
func (t *tx) isInOrder(steps []*rkcyv1.Step) bool {
	calls := t.calls
	for _, s := range steps {
		if len(calls) > 0 && s.GetOwner() == "" {
			if calls[0].step != s {
				return false
			}
			calls = calls[1:]
		}
	}
	return true
}
