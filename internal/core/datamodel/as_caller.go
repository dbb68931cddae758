package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file runs a step with AsCaller that the rule has permitted. It limits the fields that the caller sets and sees.

// prepareCreate returns the payload of an end user's create, with the owner and the tenant filled in.
func (s *Concern) prepareCreate(caller txn.Caller, raw []byte) ([]byte, error) {
	in := s.Definition.New()
	if err := decodePayload(raw, "payload", txn.CommandCreate, in); err != nil {
		return nil, err
	}
	if err := s.rule.PrepareCreate(caller, in); err != nil {
		return nil, err
	}
	return codec.Marshal(in)
}

// prepareUpdate returns the payload of an end user's update, which names only fields that the caller may set.
func (s *Concern) prepareUpdate(
	h *wire.Heap, caller txn.Caller, instance proto.Message, raw []byte, sameSchema bool,
) (a assignment, _ error) {
	change, err := decodeUpdate(h, raw)
	if err != nil {
		return a, err
	}
	if len(change.GetPaths()) == 0 && !sameSchema && hasUnknown(instance) {
		return a, errNewer(s, instance.ProtoReflect().Descriptor()) // the paths would omit fields that the sender knows
	}
	if a, err = s.assignmentOf(h, change); err != nil {
		return a, err
	}
	a.paths, err = s.rule.PrepareUpdate(s.Rules, caller, instance, a.value, a.paths)
	return a, err
}

// runRestricted is like call for a step with a restricted permit.
func (s *Concern) runRestricted(call *modelapi.Call, c *Command, p *permit) (after, result proto.Message, err error) {
	instance := call.Instance.Decoded
	call.Payload = nil                       // the permit has its own
	if c.readOnly && p.level < access.Full { // not even the outcome of the command may depend on private fields
		instance = s.rule.Mask(instance)
	}
	if p.update.value != nil {
		c = s.assigning(*c, p.update)
	}
	if after, result, err = s.call(call, c, instance, p.payload); err != nil {
		return nil, nil, err
	}
	if c.Name == txn.CommandCreate || c.Name == txn.CommandUpdate {
		if err := s.rule.CheckChange(p.caller, instance, after); err != nil {
			return nil, nil, err
		}
		p.level = s.rule.Level(p.caller, after) // the result is the new instance, and is masked as such
	}
	return after, s.maskResult(c, result, p), nil
}

// maskResult returns the result of a command as the step's caller may see it.
func (s *Concern) maskResult(c *Command, result proto.Message, p *permit) proto.Message {
	if !p.restricted || p.level == access.Full || p.keepResult || c.opaqueResult || result == nil {
		return result
	}
	return s.rule.Mask(result)
}

// ReadBy returns a stored instance as the built-in read of a step returns it.
func (s *Concern) ReadBy(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) (value []byte, version uint64) {
	if !needsPermit(v, step) {
		return stored.GetValue(), stored.GetVersion()
	}
	instance, _ := s.decode(stored, "")
	switch s.rule.Level(txnstate.CallerOf(v.GetTxn()), instance) {
	case access.None:
		return nil, 0
	case access.Shared:
		value, _ = codec.Marshal(s.rule.Mask(instance)) // cannot fail: it has just been decoded
		return value, stored.GetVersion()
	default:
		return stored.GetValue(), stored.GetVersion()
	}
}
