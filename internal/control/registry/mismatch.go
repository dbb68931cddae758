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
		if slices.ContainsFunc(op.GetMismatches(), func(m *rkcyv1.Mismatch) bool {
			return m.GetConcern() == old.GetConcern() && m.GetTarget() == old.GetTarget()
		}) {
			continue
		}
		if i := slices.Index(old.GetKeys(), repaired.GetKey()); i >= 0 && old.GetConcern() == repaired.GetConcern() {
			old = proto.CloneOf(old)
			old.Keys, old.Count = slices.Delete(old.Keys, i, i+1), old.GetCount()-1
		}
		kept = append(kept, old)
	}
	s.Mismatches = slices.DeleteFunc(append(kept, op.GetMismatches()...), func(m *rkcyv1.Mismatch) bool { return m.GetCount() <= 0 })
}
