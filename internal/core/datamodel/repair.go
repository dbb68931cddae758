package datamodel

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// isRepair reports whether s is a valid repair, the built-in command with which an operator replaces the state of
// an instance. A repair must have a precondition, and must be the transaction's own call.
func isRepair(v *rkcyv1.Visit, s *rkcyv1.Step) bool {
	return s.GetCommand() == txnstate.CommandRepair && v.GetTxn().GetCall().GetCommand() == txnstate.CommandRepair &&
		s.GetPrecondition() != nil
}

// misplacedRepair is the handler registered for txnstate.CommandRepair, and always fails. Execute
// intercepts valid repairs (see isRepair), so only an invalid one reaches this handler.
func misplacedRepair(concern.Context, *modelapi.Call, proto.Message, []byte) (proto.Message, proto.Message, error) {
	return nil, nil, txn.Errorf(errcode.InvalidArgument,
		"%s must be the only step of an isolated transaction, and have a precondition; run \"instance repair\"", txnstate.CommandRepair)
}

// repair replaces the state of an instance with the state in the call's RepairPayload, without running a handler. The
// instance's current state may have been loaded from a row that another program wrote. The indexes then have the entries
// of RepairPayload.Before, the last state in the log, or those of the current state if they have been rebuilt since. The
// repair replaces both, which is harmless: an entry is never inserted twice, and removing a missing one has no effect.
func (s *Concern) repair(call *modelapi.Call, out *modelapi.Effect) error {
	if s.Definition.Mapping.InsertOnly {
		return s.errInsertOnly()
	}
	in, key := &rkcyv1.RepairPayload{}, call.Step.GetKey()
	if err := decodePayload(call.Step.GetPayload(), "payload", txnstate.CommandRepair, in); err != nil {
		return err
	}
	if in.GetAfter() == nil {
		return txn.Errorf(errcode.InvalidArgument, "the payload of %s has no state to write", txnstate.CommandRepair)
	}
	in.Before = cmp.Or(in.GetBefore(), in.GetAfter())
	for _, state := range [...]*rkcyv1.Instance{in.GetBefore(), in.GetAfter()} { // Concern.decode trusts its input
		if err := decodePayload(state.GetValue(), "a state", txnstate.CommandRepair, s.Definition.New()); err != nil {
			return err
		}
	}
	before, failure := s.decode(in.GetBefore(), key)
	if failure != nil {
		return failure
	}
	after, failure := s.decode(in.GetAfter(), key)
	if failure != nil {
		return failure
	}
	if after != nil && s.Definition.Fit != nil {
		if err := s.Definition.Fit(s.Context(call.Visit, key, nil).EffectiveTime(), after); err != nil {
			return err
		}
	}
	value, _, err := s.encode(call, after)
	if err != nil {
		return err
	}
	current, _ := s.decode(call.Instance.Current, key) // no index has seen a state that cannot be decoded
	for _, old := range [...]proto.Message{before, current} {
		deferred, err := s.constrain(call, s.constrained(nil, old), after)
		if err != nil {
			return err
		}
		steps, err := s.updateIndexes(call, s.positions(nil, old), after)
		if err != nil {
			return err
		}
		out.Deferred, out.Steps = appendNew(out.Deferred, deferred), appendNew(out.Steps, steps)
	}
	w := call.Instance
	w.Decoded, w.AllKnown, w.Places, w.Moved = nil, false, nil, true
	out.Defers = s.isConstrained()
	out.Change, err = s.changeTo(call, value, nil, in)
	return err
}

// appendNew appends those of the steps that the list lacks.
func appendNew(list, steps []*rkcyv1.Step) []*rkcyv1.Step {
	for _, step := range steps {
		if !slices.ContainsFunc(list, func(other *rkcyv1.Step) bool { return proto.Equal(other, step) }) {
			list = append(list, step)
		}
	}
	return list
}
