package engine

import (
	"hash/fnv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/locktable"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// begin returns the origin and the incarnation of an instance that a visit creates. committed is the state of
// its key before the transaction.
func (s *CommandSet) begin(v *rkcyv1.Visit, committed *rkcyv1.Instance) (origin rkcyv1.Origin, incarnation uint64) {
	if s.Definition.Keep != nil {
		id := fnv.New64a()
		_, _ = id.Write(v.GetTxn().GetId())               // never fails
		incarnation = id.Sum64() + uint64(v.GetAttempt()) // each step of a saga is an attempt
	}
	if committed.GetVersion() > 0 {
		return rkcyv1.Origin_ORIGIN_REPLACED, incarnation
	}
	return rkcyv1.Origin_ORIGIN_CREATED, incarnation
}

// sameIncarnation reports whether a and b are states of one instance, with no deletion between them.
func sameIncarnation(a, b *rkcyv1.Instance) bool {
	return a.GetVersion() > 0 && b.GetVersion() > 0 && a.GetIncarnation() == b.GetIncarnation()
}

// mergeForeign returns the first instance, with the columns that other programs own replaced by
// their values in the second, unless that is a deleted predecessor. It modifies neither.
func (s *CommandSet) mergeForeign(to, from *rkcyv1.Instance) *rkcyv1.Instance {
	if s.Definition.Keep == nil || !sameIncarnation(to, from) {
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
	return &rkcyv1.Instance{Value: value, Version: to.GetVersion(), Incarnation: to.GetIncarnation()}
}

// refreshIntent copies the current values of the columns that other programs own into a write
// intent that is about to be committed. The resulting value must not exceed limit bytes.
func (p *partition) refreshIntent(l *locktable.Lock, limit int) {
	if p.concern.Commands.Definition.Keep == nil {
		return
	}
	current := p.instances.Peek(l.Key)
	switch intent := p.concern.Commands.mergeForeign(l.Intent(), current); {
	case current == nil, intent != l.Intent() && len(intent.GetValue()) > limit:
		// The write intent cannot be refreshed, and it is too late to reject the commit. The commit
		// does not overwrite the columns that other programs own, so mark the instance stale in
		// order to reload their values from the database.
		p.instances.MarkStale(l.Key)
	case intent != l.Intent():
		l.SetIntent(intent)
	}
}
