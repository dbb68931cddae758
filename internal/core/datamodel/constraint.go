package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// isConstrained reports whether constrain can return any steps.
func (s *Concern) isConstrained() bool {
	return len(s.Definition.Unique)+len(s.Definition.References)+len(s.Definition.ReferencedBy) > 0
}

// constrained appends the values that constraints depend on: the unique values of an instance, and then its references.
// They are empty if the instance is nil.
func (s *Concern) constrained(values []string, instance proto.Message) []string {
	if instance == nil {
		return append(values, make([]string, len(s.Definition.Unique)+len(s.Definition.References))...)
	}
	for _, u := range s.Definition.Unique {
		values = append(values, u.Value(instance))
	}
	for _, r := range s.Definition.References {
		values = append(values, r.Key(instance))
	}
	return values
}

// noteCommitted stores the constrained values of the committed instance in w.Notes. w must be decoded.
func (s *Concern) noteCommitted(w *modelapi.Copy) {
	if len(w.Notes) > 0 || len(s.Definition.Unique)+len(s.Definition.References) == 0 {
		return
	}
	committed := w.Decoded
	if w.Change != nil {
		committed, _ = s.decode(w.Committed, "") // cannot fail: the transaction's first command has decoded it
	}
	w.Notes = s.constrained(w.Notes, committed)
}

// constrain returns the steps that enforce the constraints of a changed instance, given the constrained values of its
// committed state. For a changed unique field, they reserve the new value and release the old one. For a changed reference,
// a step reads the referenced instance, and fails if it does not exist. For a deleted instance, a step reads each list of
// its children, and fails unless that is empty. See docs/design/indexes.md#relations.
func (s *Concern) constrain(call *modelapi.Call, before []string, after proto.Message) (out []*rkcyv1.Step, _ error) {
	phases, key := call.Indexes, call.Step.GetKey()
	for i, u := range s.Definition.Unique {
		old, now := before[i], ""
		if after != nil {
			now = u.Value(after)
		}
		if old == now || !phases.Maintains(u.Index) {
			continue
		}
		if now != "" {
			if err := txnlimit.CheckKey(now); err != nil {
				return nil, txn.Errorf(errcode.InvalidArgument, "%s is unique, so its value must be a valid key: %w", u.Field, err).
					With(errdetail.Field, u.Field)
			}
			payload, err := codec.Marshal(&rkcyv1.UniqueEntry{Value: now, Owner: key})
			if err != nil {
				return nil, txn.Errorf(errcode.Internal, "%w", err)
			}
			out = append(out, &rkcyv1.Step{
				Concern: u.Index, Key: now, Command: txn.CommandCreate, Payload: payload,
				Owner: txnstate.OwnerOf(s.Definition.Name, key),
			})
		}
		if old != "" && (phases.IsActive(u.Index) || txnlimit.CheckKey(old) == nil) { // an invalid value makes the build fail
			out = append(out, &rkcyv1.Step{
				Concern: u.Index, Key: old, Command: txn.CommandDelete, Owner: txnstate.OwnerOf(s.Definition.Name, key),
			})
		}
	}
	if after == nil {
		for _, index := range s.Definition.ReferencedBy {
			if !phases.Maintains(index) {
				continue
			}
			out = append(out, &rkcyv1.Step{
				Concern: index, Key: indextree.RootKey(key), Command: commandRestrict, Access: rkcyv1.Access_ACCESS_READ,
				Owner: txnstate.OwnerOf(s.Definition.Name, key),
			})
		}
		return out, nil
	}
	for i, r := range s.Definition.References {
		if now := r.Key(after); now != "" && now != before[len(s.Definition.Unique)+i] {
			if err := txnlimit.CheckKey(now); err != nil {
				return nil, txn.Errorf(errcode.InvalidArgument, "invalid key in a reference to %s: %w", r.Concern, err)
			}
			out = append(out, &rkcyv1.Step{
				Concern: r.Concern, Key: now, Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ,
				Owner: txnstate.OwnerOf(s.Definition.Name, key), AsCaller: s.mustSeeParent(call, r.Concern),
			})
		}
	}
	return out, nil
}

// restrict implements commandRestrict. An empty list has no root. The error names no child, so that an end user may
// see it.
func (s *Concern) restrict(call *modelapi.Call) error {
	if call.Instance.Current.GetVersion() == 0 {
		return nil
	}
	return txn.Errorf(errcode.FailedPrecondition,
		"%q cannot be deleted while any %s refers to it; delete those instances first, or change their references",
		call.Step.GetKey(), s.Definition.IndexOf.Name).With(errdetail.Constraint, s.Definition.Name).With(errdetail.Public, "true")
}

// lookUp implements the lookup. It returns the entry of a unique value as the transaction's changes so far would
// leave it. The steps that reserve and release the value have not run yet, because they are deferred.
func lookUp(call *modelapi.Call) (*rkcyv1.UniqueEntry, error) {
	raw, reserved := call.Instance.Current.GetValue(), false
	for _, step := range call.Visit.GetConstraints() {
		// Releases run before reservations, so a reservation wins wherever it is in the list.
		if !reserved && txnstate.SameInstance(step, call.Step) {
			raw, reserved = step.GetPayload(), step.GetCommand() == txn.CommandCreate // a release has no payload
		}
	}
	entry := &rkcyv1.UniqueEntry{}
	return entry, decodePayload(raw, "the entry", indextree.CommandLookup, entry)
}
