package datamodel

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Context returns the context for a handler that a visit runs on the instance with the given key, outside a call. config
// is nil or a *handlerctx.ConfigSet. What the handler publishes is dropped.
func (s *Concern) Context(v *rkcyv1.Visit, key string, config any) concern.Context {
	in := &handlerctx.Inputs{}
	setInputs(in, v, config)
	return concern.Context(in.For(&s.Definition.Name, key))
}

// contextOf returns the context for the handler of a call. What that publishes goes to the field Published of inputsOf.
func (s *Concern) contextOf(call *modelapi.Call) concern.Context {
	in := inputsOf(call)
	if in == nil || in.Published != nil {
		in = renewInputs(call)
	}
	return concern.Context(in.For(&s.Definition.Name, call.Step.Key))
}

// inputsOf returns the inputs of the last handler in the run of a call, or nil if there was none.
func inputsOf(call *modelapi.Call) *handlerctx.RunInputs {
	in, _ := call.Inputs.(*handlerctx.RunInputs)
	return in
}

var runInputsType = wire.NewType()

func renewInputs(call *modelapi.Call) *handlerctx.RunInputs {
	in := wire.New[handlerctx.RunInputs](call.Scratch.Heap(), runInputsType)
	in.Events, call.Inputs = &in.Published, in
	setInputs(&in.Inputs, call.Visit, call.Config)
	return in
}

// setInputs fills in empty inputs.
func setInputs(in *handlerctx.Inputs, v *rkcyv1.Visit, config any) {
	t := v.Txn
	in.TxnID = txn.ID(t.Id)
	in.Effective = time.UnixMilli(txnstate.EffectiveTimeMs(v)).UTC()
	if txnstate.HasCaller(t) {
		in.Caller = txnstate.CallerOf(t)
	}
	in.Config, _ = config.(*handlerctx.ConfigSet)
	if txnstate.IsLive(t) {
		in.Tracker = txnstate.TrackerOf(v)
	}
}
