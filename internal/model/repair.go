package model

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/engine/seam"
	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/internal/protocol/txnlimit"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// isRepair reports whether s is a valid repair, the built-in command with which an operator replaces the state of
// an instance. A repair must have a precondition, and must be the transaction's own call.
func isRepair(v *rkcyv1.Visit, s *rkcyv1.Step) bool {
	return s.GetCommand() == protocol.CommandRepair && v.GetTxn().GetCall().GetCommand() == protocol.CommandRepair &&
		s.GetPrecondition() != nil
}

// misplacedRepair is the handler registered for protocol.CommandRepair, and always fails. Execute
// intercepts valid repairs (see isRepair), so only an invalid one reaches this handler.
func misplacedRepair(concern.Context, proto.Message, []byte) (proto.Message, proto.Message, error) {
	return nil, nil, txn.Errorf(errcode.InvalidArgument,
		"%s must be the only step of an isolated transaction, and have a precondition; run \"instance repair\"", protocol.CommandRepair)
}

// repair replaces the state of an instance with the state in the call's RepairPayload, without running a handler. The
// instance's current state may have been loaded from a row that another program wrote, in which case the indexes have
// never seen it. Updates for them are therefore computed from RepairPayload.Before, the state that they last saw.
func (s *Concern) repair(call *seam.Call, out *seam.Effect) error {
	if s.Definition.Mapping.InsertOnly {
		return s.errInsertOnly()
	}
	in, key := &rkcyv1.RepairPayload{}, call.Step.GetKey()
	if err := decodePayload(call.Step.GetPayload(), "payload", protocol.CommandRepair, in); err != nil {
		return err
	}
	if in.GetAfter() == nil {
		return txn.Errorf(errcode.InvalidArgument, "the payload of %s has no state to write", protocol.CommandRepair)
	}
	in.Before = cmp.Or(in.GetBefore(), in.GetAfter())
	for _, state := range [...]*rkcyv1.Instance{in.GetBefore(), in.GetAfter()} { // Concern.decode trusts its input
		if err := decodePayload(state.GetValue(), "a state", protocol.CommandRepair, s.Definition.New()); err != nil {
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
	out.Deferred, err = s.constrain(call.Indexes, key, s.constrained(nil, before), after)
	if err != nil {
		return err
	}
	out.Steps, err = s.updateIndexes(call.Indexes, key, s.positions(nil, before), after)
	if err != nil {
		return err
	}
	// The previous state may not be known, so a list may lack the instance although its value seems unchanged. Without
	// a sort key, as in the list of a parent's children, inserting it again cannot list it twice.
	for _, x := range s.Definition.Indexes {
		if value, _ := IndexPosition(&x, after); x.Order == nil && txnlimit.CheckKey(value) == nil && call.Indexes.Maintains(x.Name) {
			out.Steps = append(out.Steps, s.indexStep(x, key, protocol.CommandInsert, value, nil))
		}
	}
	call.Instance.Decoded = nil
	return s.write(call, value, nil, in, out)
}
