package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// Most calls run a handler on an instance that exists, and change a few of its fields. This file rules everything else
// out with as few tests as possible. It decides nothing itself: at the first sign of anything else, execute.go continues
// from the same point.

// Handler implements modelapi.Command.
func (c *Command) Handler() modelapi.Handler {
	if c.handler == nil || !c.concern.instances.IsGenerated() {
		return nil
	}
	return c
}

// Handle implements modelapi.Handler.
func (c *Command) Handle(call *modelapi.Call, out *modelapi.Effect) (encoded []byte, abort *txn.Error) {
	s, w := c.concern, call.Instance
	if call.Visit.Txn.Guarded || w.Decoded == nil || !w.AllKnown || s.hasPlaces && len(w.Places) == 0 {
		if !c.prepareHandler(call) {
			return nil, c.executeAnew(call, out)
		}
	}
	if !c.payloads.Has(call.Payload) {
		return nil, c.executeAnew(call, out)
	}
	payload := call.Payload.CopyWire(call.Scratch.Heap(), false)
	in := inputsOf(call)
	if in == nil || in.Published != nil { // this is contextOf, which is too large to be inlined
		in = renewInputs(call)
	}
	result, err := c.handler(concern.Context(in.For(&s.Definition.Name, call.Step.Key)), w.Decoded, payload)
	if err != nil || s.inspects || in.Published != nil || !c.opaqueResult && result != w.Decoded {
		return nil, c.finishHandler(call, result, err, out)
	}
	if call.Visit.Txn.Guarded && !call.Step.Trusted && s.checkAfter(call, w.Decoded).stops() {
		return nil, c.finishHandler(call, result, nil, out)
	}
	if w.Moved || s.hasPlaces && s.leavesPlaces(w, w.Decoded) {
		return nil, c.finishHandler(call, result, nil, out)
	}
	if key := s.Definition.KeyOf(w.Decoded); key == "" || !codec.SameText(key, w.KeyField) {
		if key != call.Step.Key {
			return nil, c.finishHandler(call, result, nil, out)
		}
		w.KeyField = key
	}
	instance := w.Decoded.(wire.Message)
	value := call.Scratch.Put(instance)
	encoded = value
	if c.opaqueResult {
		generated, ok := result.(wire.Message)
		if !ok {
			return nil, c.finishHandler(call, result, nil, out)
		}
		encoded = call.Scratch.Put(generated)
	}
	if value == nil || encoded == nil || len(value) >= s.fitsBelow || len(value) > call.Limits.Instance {
		return nil, c.finishHandler(call, result, nil, out)
	}
	if w.Change == nil {
		change, err := s.changeTo(call, value, nil, nil)
		if err != nil {
			return nil, c.finishHandler(call, result, nil, out)
		}
		w.Change, w.Current = change, change.After
	} else { // a transaction commits one change, and in a direct run no lock shares that
		w.Current.Value = value
	}
	w.Decoded = nil
	if w.Hot { // this is decodedAfter, which is too large to be inlined
		w.Decoded = instance.CopyWire(call.Scratch.Heap(), false)
	}
	return encoded, nil
}

// prepareHandler decodes the instance of a call, and reports whether nothing stands between it and the handler.
func (c *Command) prepareHandler(call *modelapi.Call) bool {
	s, w := c.concern, call.Instance
	if w.Decoded == nil && s.open(call.Scratch.Heap(), w, call.Step.Key) != nil || !w.AllKnown {
		return false
	}
	if s.hasPlaces && len(w.Places) == 0 {
		s.notePlaces(w)
	}
	return !call.Visit.Txn.Guarded || call.Step.Trusted || !s.checkBefore(c, call).stops()
}

// executeAnew leaves a call whose handler has not run to Execute.
func (c *Command) executeAnew(call *modelapi.Call, out *modelapi.Effect) *txn.Error {
	*out = modelapi.Effect{}
	return c.Execute(call, out)
}

// finishHandler continues Execute after the handler has run on an instance without unknown fields.
func (c *Command) finishHandler(call *modelapi.Call, result proto.Message, err error, out *modelapi.Effect) *txn.Error {
	*out = modelapi.Effect{}
	s := c.concern
	after, result, err := s.adopt(call, c, call.Instance.Decoded, result, err)
	if err == nil && s.normalizes {
		err = s.normalize(call, after)
	}
	return s.finish(c, call, nil, after, result, err, out)
}

// decodedAfter returns Copy.Decoded after a handler has produced the plain instance after. That message can share parts with
// a global variable or another instance, so the next call must not get it. A copy is what decoding the value would return.
// It takes a third of the time, but is wasted if no call follows.
func decodedAfter(call *modelapi.Call, after wire.Message) proto.Message {
	if !call.Instance.Hot {
		return nil
	}
	return after.CopyWire(call.Scratch.Heap(), false)
}
