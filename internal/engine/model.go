package engine

import (
	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// writes reports whether a visit needs an exclusive lock on its instance.
func (c *Concern) writes(v *rkcyv1.Visit, kind protocol.Kind) (write bool, err error) {
	target, steps := kind.Needed, v.GetSteps()
	switch {
	case target == nil:
		return false, nil
	case kind.Command:
		steps = []*rkcyv1.Step{target}
	default:
		// A page has no command to ask, so its target carries the lock mode of the call that opens it.
		writesPage := isPage(target) && target.GetAccess() == rkcyv1.Access_ACCESS_WRITE
		write = writesPage || protocol.ExpectsWrite(v, target)
	}
	for _, step := range steps {
		outstandingHere := step.GetResult() == nil && protocol.SameInstance(step, target)
		if step != target && !outstandingHere {
			continue
		}
		// The model decides, not the step, which another version of the application may have recorded.
		command, unknown := c.Model.Command(step.GetCommand())
		if unknown != nil {
			return false, protocol.StepError(unknown, step)
		}
		write = write || !command.ReadOnly()
	}
	return write, nil
}

// refreshIntent copies the current values of the columns that other programs own into a write
// intent that is about to be committed. The resulting value must not exceed limit bytes.
func (p *partition) refreshIntent(l *locktable.Lock, limit int) {
	if !p.concern.Model.Traits().Shared || l.Intent() == nil {
		return
	}
	current := p.instances.Peek(l.Key)
	switch intent := p.concern.Model.Merge(l.Intent(), current); {
	case current == nil, intent != l.Intent() && len(intent.GetValue()) > limit:
		// The write intent cannot be refreshed, and it is too late to reject the commit. The commit
		// does not overwrite the columns that other programs own, so mark the instance stale in
		// order to reload their values from the database.
		p.instances.MarkStale(l.Key)
	case intent != l.Intent():
		l.SetIntent(intent)
	}
}
