package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Most calls run a handler on an instance that exists, and change a few of its fields. This file rules everything else
// out with as few tests as possible. It decides nothing itself: at the first sign of anything else, execute.go continues
// from the same point.

// Execute implements modelapi.Command.
func (c *Command) Execute(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	s, step, w := c.concern, call.Step, call.Instance
	if !c.ordinary || !call.Plain || step.AsCaller || step.Precondition != nil || w.Current.GetVersion() == 0 {
		return c.executeAny(call, out)
	}
	if w.Decoded == nil {
		if abort = s.open(call.Scratch.Heap(), w, step.Key); abort != nil {
			return abort
		}
	}
	guarded := call.Visit.Txn.Guarded && !step.Trusted
	if guarded {
		if d := s.checkBefore(c, call); d.stops() {
			return d.apply(call, out)
		}
	}
	instance := w.Decoded
	generated, ok := instance.(wire.Message)
	if !ok || !w.AllKnown || c.handler == nil {
		return s.execute(c, call, nil, out)
	}

	if s.hasPlaces && len(w.Places) == 0 {
		s.notePlaces(w)
	}
	payload, err := decodeArgument(&c.payloads, call, step.Payload)
	if err != nil { // no handler has run, so execute can word the error
		return s.execute(c, call, nil, out)
	}
	result, err := c.handler(s.contextOf(call), instance, payload)
	if err != nil || s.inspects || inputsOf(call).events != nil || !c.opaqueResult && result != instance {
		return s.finishHandler(c, call, result, err, out)
	}
	if guarded && s.checkAfter(call, instance).stops() || s.hasPlaces && s.moves(w, instance) {
		return s.finishHandler(c, call, result, nil, out)
	}
	value := call.Scratch.EncodeGenerated(generated)
	out.Result = value
	if c.opaqueResult {
		out.Result = call.Scratch.EncodePlain(result)
	}
	small := len(value) < s.fitsBelow && len(value) <= call.Limits.Instance
	if value == nil || out.Result == nil || !small || s.Definition.KeyOf(instance) != step.Key {
		return s.finishHandler(c, call, result, nil, out)
	}
	if err := s.write(call, value, nil, nil, out); err != nil {
		s.fail(c, call, nil, err, out)
		return nil
	}
	out.Version = out.Change.After.Version
	keepDecoded(call, generated)
	return nil
}

// finishHandler continues execute after the handler of a command has run on an instance without unknown fields.
func (s *Concern) finishHandler(c *Command, call *modelapi.Call, result proto.Message, err error, out *modelapi.Effect) *txn.Error {
	after, result, err := s.adopt(call, c, call.Instance.Decoded, result, err)
	if err == nil && s.normalizes {
		err = s.normalize(call, after)
	}
	return s.finish(c, call, nil, after, result, err, out)
}

// keepDecoded sets Copy.Decoded after a handler has produced the plain instance after. That message can share parts with a
// global variable or another instance, so the next call must not get it. A copy is what decoding the value would return.
// It takes a third of the time, but is wasted if no call follows.
func keepDecoded(call *modelapi.Call, after wire.Message) {
	w := call.Instance
	w.Decoded = nil
	if w.Hot {
		w.Decoded = after.CopyWire(call.Scratch.Heap(), false)
	}
}
