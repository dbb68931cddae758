package datamodel

import (
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A scheduled command is authorized when it is scheduled, because by the time that it runs, its instance may have another
// owner, and nobody waits for a refusal. See docs/design/write-rule.md#scheduled-calls.

// commandOf returns the command that a scheduled call makes, or nil if it calls one of the application's functions.
func commandOf(scheduled *rkcyv1.Step) *rkcyv1.Step {
	if scheduled.GetFunction() == "" {
		return scheduled
	}
	return txnstate.DeliveryOf(&rkcyv1.Transaction{Call: scheduled}).GetCall()
}

// trustOf returns the trust with which a command runs if the given call of txn.CommandSchedule schedules it.
func trustOf(call *modelapi.Call, command *rkcyv1.Step) rkcyv1.Trust {
	if !isGuarded(call.Visit) || call.Step.GetTrustsScheduled() {
		return rkcyv1.Trust_TRUST_FULL
	}
	// If there is no instance to check now, a stranger could create one before the command runs. It is checked then.
	switch command.GetCommand() {
	case txn.CommandCreate, txn.CommandUpsert, txn.CommandEnsure, txn.CommandSchedule, txn.CommandCancel:
		return rkcyv1.Trust_TRUST_NONE
	}
	if txnstate.SameInstance(command, call.Step) && call.Instance.Current.GetVersion() == 0 {
		return rkcyv1.Trust_TRUST_NONE
	}
	return rkcyv1.Trust_TRUST_AUTHORIZED
}

// guardScheduled subjects t, which the call schedules for an end user, to the write rule.
func guardScheduled(call *modelapi.Call, t *rkcyv1.Transaction) {
	command := commandOf(t.GetCall())
	if command == nil { // a function is checked call by call when it runs
		txnstate.Guard(t)
		return
	}
	trust := trustOf(call, command)
	isDelivery := command != t.GetCall()
	switch {
	case !call.Visit.GetTxn().GetGuarded():
	case isDelivery && trust != rkcyv1.Trust_TRUST_NONE: // it changes no instance, so nothing is left to check
	case isDelivery:
		txnstate.Guard(t)
	default:
		command.Trust = trust
		txnstate.Guard(t)
	}
}

// checkScheduled applies the write rule to the command that a call of txn.CommandSchedule schedules. If that is on another
// instance, it returns the step that checks it there.
func (s *Concern) checkScheduled(call *modelapi.Call) (added *rkcyv1.Step, _ verdict) {
	if !isGuarded(call.Visit) || call.Step.GetTrustsScheduled() {
		return nil, verdict{}
	}
	in, err := decodeSchedule(call)
	if err != nil || txnstate.CheckListed(in.GetCall()) != nil { // the command fails by itself
		return nil, verdict{}
	}
	command := commandOf(in.GetCall())
	if command == nil || s.Rules.Has(command.GetConcern()) && !s.Rules.Concern(command.GetConcern()).Protects() {
		return nil, verdict{}
	}
	check := &rkcyv1.Step{
		Concern: command.GetConcern(), Key: command.GetKey(), Command: txnstate.CommandAuthorize,
		Access: rkcyv1.Access_ACCESS_READ, Payload: []byte(command.GetCommand()), Trust: trustOf(call, command),
		Owner: txnstate.OwnerOf(s.Definition.Name, call.Step.GetKey()),
	}
	if !txnstate.SameInstance(command, call.Step) {
		return check, verdict{}
	}
	inPlace := *call
	inPlace.Step = check
	return nil, s.authorize(&inPlace)
}

// authorize implements txnstate.CommandAuthorize. The step has the trust with which the scheduled command will run.
func (s *Concern) authorize(call *modelapi.Call) verdict {
	step := call.Step
	// A create changes no existing instance, and an ensure only reads one.
	creates := string(step.GetPayload()) == txn.CommandCreate || string(step.GetPayload()) == txn.CommandEnsure
	if creates || !s.rule.Protects() {
		return verdict{}
	}
	if step.GetTrust() == rkcyv1.Trust_TRUST_AUTHORIZED && call.Instance.Current.GetVersion() == 0 {
		return verdict{refusal: s.refuseAsMissing(step)}
	}
	return s.checkTimers(call)
}
