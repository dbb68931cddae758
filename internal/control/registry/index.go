package registry

import (
	"context"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const keyIndex = "index"

// Indexes returns the states of the published unique fields and secondary indexes. The caller may modify them.
func (s *State) Indexes() (all []*rkcyv1.IndexState) {
	for _, c := range s.Current.GetConfig().GetConcerns() {
		if c.GetIndexOf() == "" {
			continue
		}
		x := &rkcyv1.IndexState{Name: c.GetName()}
		if i := slices.IndexFunc(s.indexes, named(c.GetName())); i >= 0 {
			x = proto.CloneOf(s.indexes[i])
		} else if !c.GetIndexAdded() { // every program that has the Concern has had the index
			x.Phase = rkcyv1.IndexState_PHASE_ACTIVE
		}
		x.Of, x.Unique, x.Added = c.GetIndexOf(), c.GetIndexLayout() == "", c.GetIndexAdded()
		all = append(all, x)
	}
	return all
}

// Index returns an element of Indexes, or nil.
func (s *State) Index(name string) *rkcyv1.IndexState {
	all := s.Indexes()
	if i := slices.IndexFunc(all, named(name)); i >= 0 {
		return all[i]
	}
	return nil
}

func named(name string) func(*rkcyv1.IndexState) bool {
	return func(x *rkcyv1.IndexState) bool { return x.GetName() == name }
}

// IndexRevision returns the number of times that an index has changed its phase.
func (s *State) IndexRevision() (revision uint64) {
	for _, x := range s.indexes {
		revision = max(revision, x.GetRevision())
	}
	return revision
}

// applyIndex is a compare-and-set on the revision of an index.
func (s *State) applyIndex(x *rkcyv1.IndexState) bool {
	old := s.Index(x.GetName())
	switch {
	case old == nil:
		return false
	// A pace is an operator's setting and changes no phase, so it needs no revision.
	case x.GetPace() != nil:
		old.Pace = x.GetPace()
		x = old
	// The sender has acted on a phase that has ended since.
	case old.GetRevision() != x.GetRevision():
		return false
	case x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE && old.GetPhase() != x.GetPhase():
		// The build is over, and so are its limits and the differences that a verification has found.
		s.Mismatches = slices.DeleteFunc(slices.Clone(s.Mismatches), func(m *rkcyv1.Mismatch) bool { return m.GetIndex() == x.GetName() })
	case x.GetPhase() == rkcyv1.IndexState_PHASE_REBUILDING && old.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE:
		// Requests fail until the rebuild ends, and an edit of one row can start it. A pause that was set while the index
		// was active has been forgotten by then.
		x.Pace = &rkcyv1.IndexState_Pace{Rate: old.GetPace().GetRate()}
	default:
		x.Pace = old.GetPace()
	}
	if x.GetPhase() != old.GetPhase() {
		// All indexes share one counter, so that a single number in a report says which phases a partition knows.
		x.Revision = s.IndexRevision() + 1
	}
	s.indexes = append(slices.DeleteFunc(slices.Clone(s.indexes), named(x.GetName())), x)
	return true
}

// applyDeletions forgets the pauses and mismatches of the indexes that the next version deletes, because no operator could
// end them. It returns false instead if one of those indexes has come into use since the deletion was planned.
func (s *State) applyDeletions(next *rkcyv1.PlatformConfig) bool {
	deleted := func(name string) bool { return topology.DeletedIndex(next, name) != nil }
	for _, x := range s.Indexes() {
		if deleted(x.GetName()) && x.GetPhase() != rkcyv1.IndexState_PHASE_DECLARED {
			return false
		}
	}
	s.Pauses = slices.DeleteFunc(s.Pauses, func(op *rkcyv1.Operation) bool { return deleted(op.GetScope().GetConcern()) })
	s.Mismatches = slices.DeleteFunc(slices.Clone(s.Mismatches), func(m *rkcyv1.Mismatch) bool {
		return deleted(m.GetConcern()) || deleted(m.GetIndex())
	})
	return true
}

// SetIndex publishes the state of an index. It has no effect if the index has left the phase that began at x.Revision.
func SetIndex(ctx context.Context, log kafka.Config, names topology.Names, x *rkcyv1.IndexState) error {
	x = proto.CloneOf(x)
	x.Of, x.Unique, x.Added, x.Pace = "", false, false, nil
	return Append(ctx, log, names, keyIndex, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Index{Index: x}})
}

// SetIndexPace publishes the limits on the current or next build of an index.
func SetIndexPace(ctx context.Context, log kafka.Config, names topology.Names, index string, pace *rkcyv1.IndexState_Pace) error {
	x := &rkcyv1.IndexState{Name: index, Pace: pace}
	return Append(ctx, log, names, keyIndex, &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Index{Index: x}})
}

// IsEnforced reports whether an index has been active, and has been neither closed nor found to be violated since.
func IsEnforced(x *rkcyv1.IndexState) bool {
	return x.GetPhase() == rkcyv1.IndexState_PHASE_ACTIVE || x.GetPhase() == rkcyv1.IndexState_PHASE_REBUILDING
}

// Lacks reports whether a member is a processor that serves the indexed Concern, but cannot maintain the index.
func Lacks(m *rkcyv1.Member, x *rkcyv1.IndexState) bool {
	return slices.Contains(m.GetConcerns(), x.GetOf()) && !slices.Contains(m.GetIndexes(), x.GetName())
}

// CheckUnique returns an error if a program that has the given Concerns and indexes lacks an active unique field.
func (s *State) CheckUnique(concerns, indexes []string) error {
	for _, x := range s.Indexes() {
		if x.GetUnique() && IsEnforced(x) && Lacks(&rkcyv1.Member{Concerns: concerns, Indexes: indexes}, x) {
			c, _ := topology.ConcernOf(s.Current.GetConfig(), x.GetName()) // cannot fail: x is published
			return txn.Errorf(errcode.FailedPrecondition,
				"the unique index %s is active, so there is no way back to a release that lacks it%s",
				x.GetName(), topology.IndexRemedy(c))
		}
	}
	return nil
}
