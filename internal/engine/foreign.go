package engine

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// mergeForeign returns to, with the columns that other programs own copied from the instance from.
func (s *CommandSet) mergeForeign(to, from *rkcyv1.Instance) *rkcyv1.Instance {
	if s.Definition.Keep == nil || to.GetVersion() == 0 || from.GetVersion() == 0 {
		return to
	}
	after, err := s.decode(to, "")
	before, other := s.decode(from, "")
	if err != nil || other != nil || s.Definition.Keep(after, before) == nil {
		return to
	}
	value, marshalErr := proto.MarshalOptions{Deterministic: true}.Marshal(after)
	if marshalErr != nil {
		return to
	}
	return &rkcyv1.Instance{Value: value, Version: to.GetVersion(), Related: to.GetRelated()}
}

// refreshIntent updates the columns of other programs in a write intent that is about to be committed.
// limit is the maximum size of the value.
func (p *partition) refreshIntent(l *locktable.Lock, limit int) {
	if p.concern.Commands.Definition.Keep == nil {
		return
	}
	current := p.instances.Peek(l.Key)
	switch intent := p.concern.Commands.mergeForeign(l.Intent(), current); {
	case current == nil, intent != l.Intent() && len(intent.GetValue()) > limit:
		// It is too late to reject the commit. The database preserves those columns, so reload the
		// row.
		p.instances.MarkStale(l.Key)
	case intent != l.Intent():
		l.SetIntent(intent)
	}
}
