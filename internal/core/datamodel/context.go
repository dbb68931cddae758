package datamodel

import (
	"time"

	"google.golang.org/protobuf/proto"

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
	return concern.Context(handlerctx.New(in, s.Definition.Name, key))
}

// contextOf returns the context for the handler of a call. What that publishes goes to inputsOf(call).events, which is empty.
func (s *Concern) contextOf(call *modelapi.Call) concern.Context {
	in, ok := call.Inputs.(*runInputs)
	if !ok || in.events != nil {
		in = newInputs(call)
	}
	return concern.Context(handlerctx.New(&in.Inputs, s.Definition.Name, call.Step.Key))
}

// runInputs is the value of modelapi.Call.Inputs. The application may keep a context, so it is never reused.
type runInputs struct {
	handlerctx.Inputs
	events []proto.Message
}

// inputsOf returns the inputs of the last result of contextOf.
func inputsOf(call *modelapi.Call) *runInputs { return call.Inputs.(*runInputs) }

var runInputsType = wire.NewType()

func newInputs(call *modelapi.Call) *runInputs {
	in := wire.New[runInputs](call.Scratch.Heap(), runInputsType)
	in.Events, call.Inputs = &in.events, in
	setInputs(&in.Inputs, call.Visit, call.Config)
	return in
}

func setInputs(in *handlerctx.Inputs, v *rkcyv1.Visit, config any) {
	in.TxnID = txn.ID(v.GetTxn().GetId())
	in.Effective = time.UnixMilli(txnstate.EffectiveTimeMs(v)).UTC()
	in.Caller = txnstate.CallerOf(v.GetTxn())
	in.Config, _ = config.(*handlerctx.ConfigSet)
	in.Tracker = txnstate.TrackerOf(v)
}
