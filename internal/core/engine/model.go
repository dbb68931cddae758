package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// writes reports whether a visit needs an exclusive lock on its instance.
func (c *Concern) writes(v *rkcyv1.Visit, kind txnstate.Kind) (write bool, err error) {
	target, steps := kind.Needed, v.GetSteps()
	switch {
	case target == nil: // the visit uses no instance
		return false, nil
	case kind.Command: // its only call has yet to become a step
		steps = []*rkcyv1.Step{target}
	default:
		// A page has no command to ask, so its target carries the lock mode of the call that opens it.
		writesPage := isPage(target) && target.GetAccess() == rkcyv1.Access_ACCESS_WRITE
		write = writesPage || txnstate.ExpectsWrite(v, target)
	}
	for _, step := range steps {
		outstandingHere := step.GetResult() == nil && txnstate.SameInstance(step, target)
		// The visit runs all outstanding calls on its instance, so one write among them needs the exclusive lock.
		if step != target && !outstandingHere {
			continue
		}
		// The model decides, not the step, which another version of the application may have recorded.
		command, unknown := c.Model.Command(step.GetCommand())
		if unknown != nil {
			return false, txnstate.StepError(unknown, step)
		}
		write = write || !command.ReadOnly()
	}
	return write, nil
}
