package datamodel

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// External returns the command of v if its unit is an external call, and nil otherwise.
func (s *Concern) External(v *rkcyv1.Visit) *Command {
	if !txnstate.IsCommand(v) {
		return nil
	}
	if c := s.byName[txnstate.Unit(v).GetCommand()]; c != nil && c.External != nil {
		return c
	}
	return nil
}

// misplaced returns the run function of an external command, which always fails. A saga makes its external calls
// through ExternalCall, so they never reach this function.
func misplaced(name string) runFunc {
	return func(concern.Context, *modelapi.Call, proto.Message, []byte) (proto.Message, proto.Message, error) {
		return nil, nil, txn.Errorf(errcode.InvalidArgument, "%s calls another service, so only a saga function can call it", name)
	}
}

// ExternalCall is a checked call of an external command.
type ExternalCall struct {
	// Unmet is set if the precondition of the step does not hold, or the write rule refuses it.
	Unmet *txn.Error
	// Refusal is set if the caller may not make the call, or the instance does not exist.
	Refusal *txn.Error

	command  *Command
	instance *rkcyv1.Instance
	payload  []byte
	permit   permit
}

// Prepare checks the unit of v, which must call the external command c, against the committed instance. The result
// keeps the instance.
func (c *Command) Prepare(v *rkcyv1.Visit, instance *rkcyv1.Instance) *ExternalCall {
	s, step := c.concern, txnstate.Unit(v)
	call := &ExternalCall{command: c, instance: instance, payload: step.GetPayload()}
	if needsPermit(v, step) {
		decoded, _ := s.decode(instance, step.GetKey())
		call.permit = s.permit(nil, v, c, step, decoded)
	}
	call.Unmet, call.Refusal = s.checkPrecondition(v, step, instance, &call.permit), call.permit.denial
	// Before the first call, a refusal stops the saga like an unmet precondition. Later, the calls so far must be undone.
	if call.Refusal == nil {
		call.Refusal = s.checkExternal(v, step, instance)
		call.Unmet = cmp.Or(call.Unmet, call.Refusal)
	}
	if call.Refusal == nil && instance.GetVersion() == 0 {
		call.Refusal = txn.AsError(s.missing(step.GetKey()))
	}
	call.Refusal = cmp.Or(call.Refusal, s.checkRecipient(v.GetTxn(), instance, step.GetKey()))
	return call
}

// Run calls the handler, and returns its serialized result. It may run on any goroutine, and may panic.
func (e *ExternalCall) Run(ctx concern.Call) (value []byte, err error) {
	c := e.command
	instance, failure := c.concern.decode(e.instance, ctx.Key())
	if failure != nil {
		return nil, failure
	}
	in := c.own.NewPayload()
	if err := decodePayload(e.payload, "payload", c.Name, in); err != nil {
		return nil, err
	}
	var result proto.Message
	if err := lend(nil, c.Name, instance, func(given proto.Message) (err error) {
		result, err = c.External.Call(ctx, given, in)
		return err
	}); err != nil {
		return nil, err
	}
	return codec.Marshal(c.concern.maskResult(c, result, &e.permit))
}

// Conceal returns an error of Run as the transaction of v, whose unit is still the call, may see it.
func (e *ExternalCall) Conceal(v *rkcyv1.Visit, err error) *txn.Error {
	return e.command.concern.conceal(v, txnstate.Unit(v), e.instance, err)
}
