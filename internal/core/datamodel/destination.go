package datamodel

import (
	"bytes"
	"crypto/sha256"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file ties a scheduled best-effort call to the instance for which it was meant. See docs/design/sagas.md#destinations.

const (
	// successorGap separates the versions of an instance from those of the next one with its key. No instance changes that
	// often while a call waits for it.
	successorGap = 1 << 32
	// maxGappedVersion is the version beyond which there are no more gaps, so that versions fit into a bigint.
	maxGappedVersion = 1 << 62
)

// gapAfter returns the number of versions that a new instance skips, if earlier ones may have had versions up to last.
func (s *Concern) gapAfter(v *rkcyv1.Visit, last uint64) uint64 {
	// A compensation brings back the instance that its saga has deleted.
	if !s.hasBestEffort || last == 0 || last > maxGappedVersion || txnstate.Undoing(v) {
		return 0
	}
	return successorGap
}

// needsDestination reports whether v has to look at the instance of the call that it schedules.
func needsDestination(v *rkcyv1.Visit, in *rkcyv1.SchedulePayload) bool {
	t := v.GetTxn()
	if in.GetCall().GetFunction() != txnstate.DeliveryFunction || in.GetOutlives() || hasOldRule(t) {
		return false
	}
	// A retry inherits its destination. If it has none and is guarded, one would exempt it from a check that it has not had.
	return !isDelivery(v) || t.GetDestination() == nil && !t.GetGuarded()
}

// destinationOf describes a state of the call's instance. It returns nil if that does not exist. checked is true if the rule has
// allowed the caller to write it.
func (s *Concern) destinationOf(call *modelapi.Call, stored *rkcyv1.Instance, checked bool) (*rkcyv1.Destination, *txn.Error) {
	instance, err := s.view(call, stored, call.Step.GetKey())
	if instance == nil || err != nil {
		return nil, err
	}
	return &rkcyv1.Destination{
		Version: stored.GetVersion(), Tenant: s.tenantHash(instance),
		Owned: checked && s.rule.IsOwnedBy(call.Visit.GetTxn().GetCallerName(), instance),
	}, nil
}

// tenantHash returns the value of Destination.tenant, whose size does not depend on the instance.
func (s *Concern) tenantHash(instance proto.Message) []byte {
	tenant := s.rule.TenantOf(instance)
	if s.rule.Tenant == nil || tenant == "" { // the tenant of a rule's readers owns nothing
		return nil
	}
	sum := sha256.Sum256([]byte(tenant))
	return sum[:16]
}

// isDestination reports whether a stored instance is still the one for which t was scheduled.
func (s *Concern) isDestination(t *rkcyv1.Transaction, stored *rkcyv1.Instance, key string) bool {
	d := t.GetDestination()
	instance, _ := s.decode(stored, key) // the call reports any damage
	if instance == nil {
		return true
	}
	tenant := s.tenantHash(instance)
	isSuccessor := stored.GetVersion() >= d.GetVersion()+successorGap
	hasOtherTenant := len(tenant) > 0 && len(d.GetTenant()) > 0 && !bytes.Equal(tenant, d.GetTenant())
	hasOtherOwner := d.GetOwned() && s.rule.IsOwnedByOthers(t.GetCallerName(), instance)
	return !isSuccessor && !hasOtherTenant && !hasOtherOwner
}

// reportDestination adds the step that returns the committed state of the call's instance to the timer that binding names.
// The timer's call could not wait for it: two instances that schedule calls for each other would both wait.
func (s *Concern) reportDestination(call *modelapi.Call, binding []byte, out *modelapi.Effect) *txn.Error {
	b := &rkcyv1.Binding{}
	if err := decodePayload(binding, "payload", txnstate.CommandAuthorize, b); err != nil {
		return txn.AsError(err)
	}
	var err *txn.Error
	if b.Destination, err = s.destinationOf(call, call.Instance.Committed, !call.Step.GetTrusted()); err != nil {
		return err
	}
	out.Steps = append(out.Steps, &rkcyv1.Step{
		Concern: b.GetConcern(), Key: b.GetKey(), Command: txnstate.CommandBind, Payload: codec.AppendTrusted(nil, b),
		Owner: txnstate.OwnerOf(s.Definition.Name, call.Step.GetKey()),
	})
	return nil
}

// bind implements txnstate.CommandBind. It does nothing if the transaction has cancelled or replaced the call since.
func bind(call *modelapi.Call, out *modelapi.Effect) error {
	b, t := &rkcyv1.Binding{}, &rkcyv1.Transaction{}
	if err := decodePayload(call.Step.GetPayload(), "payload", txnstate.CommandBind, b); err != nil {
		return err
	}
	i := indexOfCall(call, b.GetName())
	if i < 0 {
		return nil
	}
	if err := codec.UnmarshalUntrusted(call.Instance.Calls[i].GetTxn(), t); err != nil {
		return txn.Errorf(errcode.DataLoss, "the scheduled call %q cannot be decoded: %w", b.GetName(), err)
	}
	if !bytes.Equal(t.GetId(), b.GetTxnId()) {
		return nil
	}
	t.Destination = b.GetDestination()
	if t.GetGuarded() && t.GetDestination() == nil { // each attempt needs the role that the check has read
		t.KeptRoles = txnstate.KeptRoles(call.Visit)
	}
	out.Calls = slices.Clone(call.Instance.Calls)
	out.Calls[i] = &rkcyv1.CallChange{Name: b.GetName(), Txn: codec.AppendTrusted(nil, t)}
	return nil
}
