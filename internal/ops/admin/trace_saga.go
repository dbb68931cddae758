package admin

import (
	"cmp"
	"slices"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// attribute adds the changes that a saga has made to one instance to the steps that made them. A step reports the
// version that it has produced. Versions repeat if an instance is deleted and created again, so a change is attributed
// only if its version identifies it.
func (t *tracer) attribute(writes []write, changes []*tracedChange) {
	writes = slices.CompactFunc(writes, func(a, b write) bool { return a.version == b.version }) // the later step changed nothing
	steps, made := map[uint64]int{}, map[uint64][]*tracedChange{}
	for _, w := range writes {
		steps[w.version]++
	}
	for _, c := range changes {
		made[c.after.GetVersion()] = append(made[c.after.GetVersion()], c)
	}
	for _, w := range writes {
		if steps[w.version] == 1 && len(made[w.version]) == 1 {
			t.compare(w.call, made[w.version][0])
		}
	}
}

// otherChanges returns the changes of a saga that no step shows. Without them, the change of a step that was undone would
// look like the final state. writes has the calls of the steps, after attribute.
func (t *tracer) otherChanges(writes map[instance][]write, failed bool) (out []*adminv1.TracedStep) {
	attempts := map[*adminv1.TracedStep]uint32{}
	for key, changes := range t.changes {
		shown := map[uint64]bool{}
		for _, w := range writes[key] {
			shown[w.version] = shown[w.version] || w.call.GetChanged()
		}
		for _, c := range changes {
			if c.attributed {
				continue
			}
			s := &adminv1.TracedStep{Concern: key.concern, Key: key.key, Access: "write"}
			// A step that reports this version, and shows no change, may have made this one.
			if isShown, reported := shown[c.after.GetVersion()]; failed && (isShown || !reported) {
				s.Outcome = "compensation"
			}
			t.compare(s, c)
			attempts[s], out = c.attempt, append(out, s)
		}
	}
	slices.SortFunc(out, func(a, b *adminv1.TracedStep) int {
		return cmp.Or(cmp.Compare(attempts[a], attempts[b]),
			cmp.Compare(a.GetConcern(), b.GetConcern()), cmp.Compare(a.GetKey(), b.GetKey()))
	})
	return out
}
