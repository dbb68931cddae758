package registry

import (
	"slices"

	"google.golang.org/protobuf/proto"

	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// applyMismatches updates s.Mismatches with the results of a verification or a repair. It builds a new
// slice, because earlier states share the old one.
func (s *State) applyMismatches(op *rkcyv1.Operation) {
	repaired := op.GetRepaired()
	if len(op.GetMismatches()) == 0 && repaired == nil {
		return
	}
	var kept []*rkcyv1.Mismatch
	for _, old := range s.Mismatches {
		if slices.ContainsFunc(op.GetMismatches(), func(m *rkcyv1.Mismatch) bool { return SameSubject(m, old) }) {
			continue
		}
		ofLog := old.GetIndex() == "" && old.GetParent() == "" // a repair need not correct any other difference
		if i := slices.Index(old.GetKeys(), repaired.GetKey()); i >= 0 && ofLog && old.GetConcern() == repaired.GetConcern() {
			old = proto.CloneOf(old)
			old.Keys, old.Count = slices.Delete(old.Keys, i, i+1), old.GetCount()-1
		}
		kept = append(kept, old)
	}
	s.Mismatches = slices.DeleteFunc(append(kept, op.GetMismatches()...), func(m *rkcyv1.Mismatch) bool { return m.GetCount() <= 0 })
}

// SameSubject reports whether two mismatches are results of the same comparison.
func SameSubject(a, b *rkcyv1.Mismatch) bool {
	return a.GetConcern() == b.GetConcern() && a.GetTarget() == b.GetTarget() &&
		a.GetIndex() == b.GetIndex() && a.GetParent() == b.GetParent()
}
