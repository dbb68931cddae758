package datamodel

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file applies the write rule to timers. See docs/design/rights.md#scheduled-calls.

// checkTimers applies the write rule to a step that sets or cancels a timer. Its instance need not exist.
func (s *Concern) checkTimers(call *modelapi.Call) verdict {
	v, step, w := call.Visit, call.Step, call.Instance
	last := w.Current
	if last.GetVersion() == 0 { // the transaction may have deleted it
		last = w.Committed
	}
	instance, err := s.view(call, last, step.GetKey())
	if err == nil && s.rule.IsFree(instance) && w.Committed.GetVersion() > 0 { // it may have given the instance back
		instance, err = s.view(call, w.Committed, step.GetKey())
	}
	if err != nil {
		return verdict{refusal: err}
	}
	if instance = cmp.Or(instance, s.rule.ImpliedBy(step.GetKey(), v.GetTxn().GetCallerName())); instance != nil {
		return s.checkCurrent(v, step, instance, nil)
	}
	return verdict{refusal: s.checkOrphanedTimer(call)}
}

// view returns the committed or the current state of a working copy as a message, which the caller must not modify.
func (s *Concern) view(call *modelapi.Call, state *rkcyv1.Instance, key string) (proto.Message, *txn.Error) {
	w := call.Instance
	if state != w.Current {
		return s.decode(state, key)
	}
	err := s.open(call.Scratch.Heap(), w, key)
	return w.Decoded, err
}

// checkOrphanedTimer returns an error if a step would replace or cancel another caller's timer, whose instance does not exist.
func (s *Concern) checkOrphanedTimer(call *modelapi.Call) *txn.Error {
	step := call.Step
	in, _ := decodeSchedule(call) // if it is invalid, the command fails by itself
	if in.GetName() == "" || step.GetNewKey() || indexOfCall(call, in.GetName()) >= 0 {
		return nil
	}
	timers, err := call.Named.List()
	caller := txnstate.SubmitterOf(call.Visit.GetTxn())
	if !slices.ContainsFunc(timers, func(t txnstate.NamedCall) bool { return t.Name == in.GetName() && t.Quota != caller }) {
		return err
	}
	return txn.Errorf(errcode.PermissionDenied, "another caller has set this timer of %s %q%s",
		step.GetConcern(), step.GetKey(), writeRemedy(s.rule, step))
}

// commandOf returns the command that a scheduled call makes, or nil if it calls one of the application's functions.
func commandOf(scheduled *rkcyv1.Step) *rkcyv1.Step {
	if scheduled.GetFunction() == "" {
		return scheduled
	}
	return txnstate.DeliveryOf(&rkcyv1.Transaction{Call: scheduled}).GetCall()
}

// isDelivery reports whether v makes a scheduled best-effort call. All that it can schedule is its own retry.
func isDelivery(v *rkcyv1.Visit) bool {
	return v.GetTxn().GetCall().GetFunction() == txnstate.DeliveryFunction
}

// guardsScheduled reports whether the rule applies to the command that a call of txn.CommandSchedule schedules. command may
// be nil. A retry has had its check.
func (s *Concern) guardsScheduled(call *modelapi.Call, command *rkcyv1.Step) bool {
	v := call.Visit
	return command != nil && isGuarded(v) && !call.Step.GetTrustsScheduled() && !isDelivery(v) &&
		(!s.Rules.Has(command.GetConcern()) || guardsConcern(v, s.Rules.Concern(command.GetConcern())))
}

// changesExisting reports whether a command can change an instance that exists.
func changesExisting(command *rkcyv1.Step) bool {
	return command.GetCommand() != txn.CommandCreate && command.GetCommand() != txn.CommandEnsure
}

// checkScheduled applies the write rule to the command that a call of txn.CommandSchedule schedules, so that its caller
// learns of a refusal. If the command is on another instance, an added step checks it there.
func (s *Concern) checkScheduled(call *modelapi.Call) verdict {
	if !isGuarded(call.Visit) {
		return verdict{}
	}
	in, err := decodeSchedule(call)
	if err != nil || txnstate.CheckListed(in.GetCall()) != nil { // the command fails by itself
		return verdict{}
	}
	switch command := commandOf(in.GetCall()); {
	case !s.guardsScheduled(call, command):
		return verdict{}
	case s.Rules.Has(command.GetConcern()) && isClosed(call.Visit, s.Rules.Concern(command.GetConcern())):
		return refuseAll(s.Rules.Concern(command.GetConcern()), command)
	case changesExisting(command) && txnstate.SameInstance(command, call.Step):
		return s.authorize(call, authorizing(call, command), call.Instance.Current)
	}
	return verdict{}
}

// authorizing returns the step of txnstate.CommandAuthorize for a command.
func authorizing(call *modelapi.Call, command *rkcyv1.Step) *rkcyv1.Step {
	check := call.Scratch.Step()
	check.Concern, check.Key, check.Command = command.GetConcern(), command.GetKey(), txnstate.CommandAuthorize
	check.Access, check.Payload = rkcyv1.Access_ACCESS_READ, call.Scratch.Heap().Bytes([]byte(command.GetCommand()))
	return check
}

// checkFromAfar returns the step that applies the write rule to a scheduled command on another instance than the call's, or nil.
func (s *Concern) checkFromAfar(call *modelapi.Call, command *rkcyv1.Step) *rkcyv1.Step {
	if command == nil || txnstate.SameInstance(command, call.Step) || !s.guardsScheduled(call, command) || !changesExisting(command) {
		return nil
	}
	check := authorizing(call, command)
	check.Owner = txnstate.OwnerOf(s.Definition.Name, call.Step.GetKey())
	return check
}

// authorize runs a step of txnstate.CommandAuthorize against a state of the call's instance.
func (s *Concern) authorize(call *modelapi.Call, step *rkcyv1.Step, stored *rkcyv1.Instance) verdict {
	instance, err := s.view(call, stored, step.GetKey())
	if err != nil || !guardsConcern(call.Visit, s.rule) {
		return verdict{refusal: err}
	}
	return s.checkCurrent(call.Visit, step, instance, s.byName[string(step.GetPayload())])
}

// guardScheduled decides whose rights t has, which the call schedules.
func guardScheduled(call *modelapi.Call, t *rkcyv1.Transaction) {
	switch command := commandOf(t.GetCall()); {
	case call.Visit.GetTxn().GetSystem(), command == nil && call.Step.GetTrustsScheduled():
		txnstate.RunAsSystem(t)
	case command == nil: // a function, whose calls have their own marks
		txnstate.Guard(t)
	case command != t.GetCall(): // a delivery, whose step cannot carry the mark
		if isGuarded(call.Visit) && !call.Step.GetTrustsScheduled() {
			txnstate.GuardLike(t, call.Visit.GetTxn())
		}
	case call.Visit.GetTxn().GetGuarded():
		command.Trusted = call.Step.GetTrustsScheduled() || txnstate.Undoing(call.Visit)
		txnstate.GuardLike(t, call.Visit.GetTxn())
	}
}

// isNoLongerNeeded reports whether a call is a scheduled command that would leave its instance as it is. Such a command may
// succeed although the instance has passed to someone else, as when a hold expires on a seat that another customer has by now.
func (s *Concern) isNoLongerNeeded(c *Command, call *modelapi.Call) bool {
	v, w, key := call.Visit, call.Instance, call.Step.GetKey()
	if v.GetTxn().GetScheduled() == nil || v.GetTxn().GetCall().GetFunction() != "" || c.run == nil {
		return false
	}
	before, _ := s.decode(w.Current, key)
	if before == nil { // it is missing or damaged
		return false
	}
	after, _, err := s.call(call, c, codec.Clone(before), call.Step.GetPayload())
	return err == nil && after != nil && len(inputsOf(call).Published) == 0 && codec.Equal(before, after)
}
