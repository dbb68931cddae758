package datamodel

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file ties a scheduled best-effort call to the instance for which it was meant. See docs/design/sagas.md#recipients.

// maxGappedVersion is the version beyond which there are no more gaps, so that versions fit into a bigint.
const maxGappedVersion = 1 << 62

// firstVersion returns the version of an instance that the call's transaction creates, in a Concern with a best-effort command.
// Committed instances with its key may have had versions up to last.
func firstVersion(call *modelapi.Call, last uint64) uint64 {
	current := call.Instance.Current
	if current.GetVersion() > 0 { // an earlier call has created it
		return current.GetVersion()
	}
	last = max(last, current.GetDeletedVersion())
	// A compensation brings back the instance that its saga has deleted.
	if last == 0 || last > maxGappedVersion || txnstate.Undoing(call.Visit) {
		return last + 1
	}
	return last + 1 + txnstate.SuccessorGap
}

func shortHash(data []byte) []byte {
	sum := sha256.Sum256(data)
	return sum[:16]
}

// address gives the best-effort call t, which the call schedules, its recipient. It returns false if that has to wait until
// the function has returned: the instance is another one, or does not exist yet.
func (s *Concern) address(call *modelapi.Call, in *rkcyv1.SchedulePayload, t *rkcyv1.Transaction) (done bool, err *txn.Error) {
	command := commandOf(in.GetCall())
	switch {
	case t.GetRecipient() != nil: // it is a retry
		return true, nil
	case !txnstate.SameInstance(command, call.Step):
		return false, nil
	case in.GetOutlives():
		return true, nil
	}
	t.Recipient, err = s.recipient(call, call.Instance.Current, s.guardsScheduled(call, command))
	return t.GetRecipient() != nil || isDelivery(call.Visit), err
}

// recipient describes a state of the call's instance. It returns nil if that does not exist. checked is true if the rule has
// allowed the caller to write it.
func (s *Concern) recipient(call *modelapi.Call, stored *rkcyv1.Instance, checked bool) (*rkcyv1.Recipient, *txn.Error) {
	instance, err := s.view(call, stored, call.Step.GetKey())
	if instance == nil || err != nil {
		return nil, err
	}
	return &rkcyv1.Recipient{
		Version: stored.GetVersion(), Tenant: s.tenantHash(instance), Checked: checked,
		Owned: checked && s.rule.IsOwnedBy(call.Visit.GetTxn().GetCallerName(), instance),
	}, nil
}

// tenantHash returns the value of Recipient.tenant, whose size does not depend on the instance.
func (s *Concern) tenantHash(instance proto.Message) []byte {
	if s.rule.Tenant == nil { // the tenant of a rule's readers owns nothing
		return nil
	}
	return shortHash([]byte(s.rule.TenantOf(instance)))
}

// checkRecipient returns the error of a missing instance if t was scheduled for another one than is stored.
func (s *Concern) checkRecipient(t *rkcyv1.Transaction, stored *rkcyv1.Instance, key string) *txn.Error {
	r := t.GetRecipient()
	if r == nil {
		return nil
	}
	instance, _ := s.decode(stored, key) // the call reports any damage
	if instance == nil {
		return nil
	}
	var fate string
	switch tenant := s.tenantHash(instance); {
	case stored.GetVersion() >= r.GetVersion()+txnstate.SuccessorGap:
		fate = "been deleted, and another one has its key"
	// A release may have given the Concern its tenants, or removed them.
	case len(tenant) > 0 && len(r.GetTenant()) > 0 && !bytes.Equal(tenant, r.GetTenant()):
		fate = "passed to another tenant"
	case r.GetOwned() && s.rule.IsOwnedByOthers(t.GetCallerName(), instance):
		fate = "passed to another owner"
	default:
		return nil
	}
	return noted(s.missing(key), staffnote.New("the instance for which the call was scheduled has %s", fate))
}

// seekRecipient returns the step of txnstate.CommandRecipient for the best-effort call t, whose encoding is raw.
func (s *Concern) seekRecipient(call *modelapi.Call, t *rkcyv1.Transaction, raw []byte) *rkcyv1.Step {
	command, timer := commandOf(t.GetCall()), t.GetScheduled()
	binding := &rkcyv1.Binding{
		Concern: timer.GetConcern(), Key: timer.GetKey(), Name: timer.GetName(), Call: shortHash(raw), Command: command.GetCommand(),
		FollowsWrite: followsWrite(call, command),
	}
	return &rkcyv1.Step{
		Concern: command.GetConcern(), Key: command.GetKey(), Command: txnstate.CommandRecipient, Access: rkcyv1.Access_ACCESS_READ,
		Payload: codec.AppendTrusted(nil, binding), Trusted: !s.guardsScheduled(call, command),
		Owner: txnstate.OwnerOf(txn.CommandSchedule, timer.GetName()), // the next write of an instance replaces the steps that it owns
	}
}

// followsWrite reports whether the function has made a call that may change the instance of command before it has made call.
func followsWrite(call *modelapi.Call, command *rkcyv1.Step) bool {
	for _, s := range call.Visit.GetSteps() {
		if s == call.Step {
			break
		}
		isTimer := s.GetCommand() == txn.CommandSchedule || s.GetCommand() == txn.CommandCancel
		if s.GetAccess() != rkcyv1.Access_ACCESS_READ && s.GetOwner() == "" && !isTimer && txnstate.SameInstance(s, command) {
			return true
		}
	}
	return false
}

// findRecipient implements txnstate.CommandRecipient. The function has returned, so the instance is known only as it was before
// the transaction, and as it will commit.
func (s *Concern) findRecipient(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	v, step, b := call.Visit, call.Step, &rkcyv1.Binding{}
	if err := decodePayload(step.GetPayload(), "payload", txnstate.CommandRecipient, b); err != nil {
		return txn.AsError(err)
	}
	stored := call.Instance.Committed
	if b.GetFollowsWrite() || stored.GetVersion() == 0 {
		stored = call.Instance.Current
	}
	checks := !step.GetTrusted() && guardsConcern(v, s.rule)
	if checks {
		instance, err := s.view(call, stored, step.GetKey())
		if err != nil {
			return err
		}
		// An attempt cannot read the caller's role, so this is the last chance to read it in the tenant of a future key.
		instance = cmp.Or(instance, s.rule.ImpliedBy(step.GetKey(), v.GetTxn().GetCallerName()))
		command := &rkcyv1.Step{Concern: step.GetConcern(), Key: step.GetKey(), Command: b.GetCommand()}
		if d := s.checkCurrent(v, authorizing(call, command), instance, nil); d.stops() {
			return d.apply(call, out)
		}
	}
	b.Recipient, abort = s.recipient(call, stored, checks)
	if abort != nil {
		return abort
	}
	if b.Recipient == nil && call.Instance.Change.GetAfter().GetDeletedVersion() > 0 {
		b.Recipient = &rkcyv1.Recipient{} // the transaction has deleted it, so any later instance is a successor
	}
	out.Steps = append(out.Steps, &rkcyv1.Step{
		Concern: b.GetConcern(), Key: b.GetKey(), Command: txnstate.CommandBind, Payload: codec.AppendTrusted(nil, b),
		Owner: step.GetOwner(),
	})
	return nil
}

// bind implements txnstate.CommandBind. It does nothing if the transaction has cancelled or replaced the call.
func bind(call *modelapi.Call, out *modelapi.Effect) error {
	b, t := &rkcyv1.Binding{}, &rkcyv1.Transaction{}
	if err := decodePayload(call.Step.GetPayload(), "payload", txnstate.CommandBind, b); err != nil {
		return err
	}
	i := indexOfCall(call, b.GetName())
	if i < 0 || !bytes.Equal(shortHash(call.Instance.Calls[i].GetTxn()), b.GetCall()) {
		return nil
	}
	if err := codec.UnmarshalUntrusted(call.Instance.Calls[i].GetTxn(), t); err != nil {
		return txn.Errorf(errcode.DataLoss, "the scheduled call %q cannot be decoded: %w", b.GetName(), err)
	}
	t.Recipient = b.GetRecipient()
	if t.GetGuarded() && t.GetRecipient() == nil { // each attempt needs the role that the check has read
		t.KeptRoles = txnstate.KeptRoles(call.Visit)
	}
	out.Calls = slices.Clone(call.Instance.Calls)
	out.Calls[i] = &rkcyv1.CallChange{Name: b.GetName(), Txn: codec.AppendTrusted(nil, t)}
	return nil
}
