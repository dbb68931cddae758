package datamodel

import (
	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// upsert runs an upsert or an ensure as the command that it stands for, so that all rules of that command apply.
func upsert(s *Concern, call modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	step, exists := codec.Clone(call.Step), call.Instance.Current.GetVersion() > 0
	switch ensure := step.GetCommand() == txn.CommandEnsure; {
	case ensure && exists:
		step.Command = txn.CommandRead
	case ensure:
		step.Command = txn.CommandCreate
	case exists:
		step.Command = txn.CommandUpdate
	default:
		in := &rkcyv1.UpdatePayload{}
		if err := decodePayload(step.GetPayload(), "payload", txn.CommandUpsert, in); err != nil {
			return txn.AsError(err)
		}
		step.Command, step.Payload = txn.CommandCreate, in.GetValue()
	}
	call.Step = step
	if step.GetCommand() == txn.CommandCreate {
		call.Payload = nil // it may be that of an update
	}
	return s.byName[step.GetCommand()].Execute(&call, out)
}
