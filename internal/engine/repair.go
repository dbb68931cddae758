package engine

import (
	"cmp"

	"google.golang.org/protobuf/proto"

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
	return s.GetCommand() == protocol.CommandRepair && v.GetTxn().GetCall().GetCommand() == protocol.CommandRepair && s.GetPrecondition() != nil
}

// misplacedRepair is the handler registered for protocol.CommandRepair, and always fails. The runner
// intercepts valid repairs (see isRepair), so only an invalid one reaches this handler.
func misplacedRepair(concern.Context, proto.Message, []byte) (proto.Message, proto.Message, error) {
	return nil, nil, txn.Errorf(errcode.InvalidArgument,
		"%s must be the only step of an isolated transaction, and have a precondition; run \"instance repair\"", protocol.CommandRepair)
}

// repair replaces the state of an instance with the state in raw, a serialized RepairPayload, without running
// a handler. The base argument is the instance's current state. It may have been loaded from a row that
// another program wrote, in which case the indexes have never seen it. Updates for them
// are therefore computed from RepairPayload.Before, the state that they last saw.
func (s *CommandSet) repair(out *effect, ctx concern.Context, base *rkcyv1.Instance, raw []byte, limit int) error {
	if s.Definition.Mapping.InsertOnly {
		return s.errInsertOnly()
	}
	in, key := &rkcyv1.RepairPayload{}, ctx.Key()
	if err := decodePayload(raw, "payload", protocol.CommandRepair, in); err != nil {
		return err
	}
	if in.GetAfter() == nil {
		return txn.Errorf(errcode.InvalidArgument, "the payload of %s has no state to write", protocol.CommandRepair)
	}
	in.Before = cmp.Or(in.GetBefore(), in.GetAfter())
	in.Before.Incarnation, in.After.Incarnation = base.GetIncarnation(), base.GetIncarnation() // a repair keeps the row
	in.Before = s.mergeForeign(in.GetBefore(), base)
	before, failure := s.decode(in.GetBefore(), key)
	if failure != nil {
		return failure
	}
	after, failure := s.decode(s.mergeForeign(in.GetAfter(), base), key)
	if failure != nil {
		return failure
	}
	if after != nil && s.Definition.Fit != nil {
		if err := s.Definition.Fit(ctx.EffectiveTime(), after); err != nil {
			return err
		}
	}
	if out.after, failure = s.encode(after, key, nil, limit); failure != nil {
		return failure
	}
	if out.constraints, failure = s.constrain(key, before, after); failure != nil {
		return failure
	}
	if out.indexUpdates, failure = s.updateIndexes(key, before, after); failure != nil {
		return failure
	}
	// The previous state may not be known, so a list may lack the instance although its value seems unchanged. Without
	// a sort key, as in the list of a parent's children, inserting it again cannot list it twice.
	for _, x := range s.Definition.Indexes {
		if value, _ := x.Position(after); x.Order == nil && txnlimit.CheckKey(value) == nil {
			out.indexUpdates = append(out.indexUpdates, s.indexStep(x, key, commandInsert, value, nil))
		}
	}
	out.repair = in
	return nil
}
