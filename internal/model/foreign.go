package model

import (
	"hash/fnv"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// begin returns the origin and the incarnation of an instance that a visit creates. committed is the state of
// its key before the transaction.
func (s *Concern) begin(v *rkcyv1.Visit, committed *rkcyv1.Instance) (origin rkcyv1.Origin, incarnation uint64) {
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

// Merge implements seam.Model. It ignores from if that is a deleted predecessor of to.
func (s *Concern) Merge(to, from *rkcyv1.Instance) *rkcyv1.Instance {
	if s.Definition.Keep == nil || !sameIncarnation(to, from) {
		return to
	}
	after, err := s.decode(to, "")
	before, other := s.decode(from, "")
	if err != nil || other != nil || s.Definition.Keep(after, before) == nil {
		return to
	}
	value, marshalErr := codec.Marshal(after)
	if marshalErr != nil {
		return to
	}
	return &rkcyv1.Instance{Value: value, Version: to.GetVersion(), Incarnation: to.GetIncarnation()}
}
