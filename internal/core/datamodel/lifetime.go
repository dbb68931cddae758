package datamodel

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// This file ties the named calls of an instance to its lifetime. See docs/design/sagas.md#deleting-an-instance.

// followLifetime completes the effect of a command that has succeeded. If that deletes its instance, it also cancels
// the instance's calls. If it undoes such a step, it restores them.
func followLifetime(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	existed, exists := call.Instance.Current.GetVersion() > 0, out.Change.GetAfter().GetVersion() > 0
	switch {
	case out.Change == nil, existed == exists:
		return nil
	case existed:
		return cancelCalls(call, out)
	default:
		return restoreCalls(call, out)
	}
}

func cancelCalls(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	calls, abort := call.Named.List()
	if abort != nil {
		return abort
	}
	mayBeUndone := !txnstate.Undoing(call.Visit) && txnstate.SagaStep(call.Visit).GetCompensation() != ""
	var changes []*rkcyv1.CallChange
	for _, c := range calls {
		if c.Txn == nil || indexOfCall(call, c.Name) >= 0 { // in the latter case, the transaction has set or cancelled it
			continue
		}
		changes = append(changes, &rkcyv1.CallChange{Name: c.Name})
		if !mayBeUndone {
			continue
		}
		if c.MayHaveEnded { // cancelling it again is harmless, but restoring it would run it twice
			return errCallsUnknown()
		}
		kept := codec.Clone(c.Txn)
		kept.Secret = nil
		out.Cancelled = append(out.Cancelled, &rkcyv1.CallChange{Name: c.Name, Txn: codec.AppendTrusted(nil, kept)})
	}
	// The compensation must not fail, so it has to have room for the calls, besides its own events.
	restoring := txnstate.ExtrasSize(&rkcyv1.Change{Key: call.Step.GetKey(), Calls: out.Cancelled})
	if limit := call.Limits.Extras / 2; restoring > limit {
		return txnstate.ErrTooLarge("list of scheduled calls that the saga may have to restore", restoring, limit)
	}
	addCalls(call, changes, out)
	return nil
}

func restoreCalls(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	s := call.Step
	var cancelled []*rkcyv1.Transaction
	for _, c := range txnstate.Compensates(call.Visit).GetResult().GetCancelled() {
		t := &rkcyv1.Transaction{}
		if err := codec.UnmarshalUntrusted(c.GetTxn(), t); err != nil {
			return txn.Errorf(errcode.DataLoss, "the scheduled call %q cannot be restored: %w", c.GetName(), err)
		}
		if txnstate.SameInstance(txnstate.Claim(t.GetScheduled()), s) { // the step may have deleted several instances
			cancelled = append(cancelled, t)
		}
	}
	if len(cancelled) == 0 {
		return nil
	}
	calls, abort := call.Named.List()
	if abort != nil {
		return abort
	}
	taken := map[string]bool{}
	for _, c := range calls {
		if c.MayHaveEnded { // it may be the very call that the step has cancelled
			return errCallsUnknown()
		}
		taken[c.Name] = true
	}
	var changes []*rkcyv1.CallChange
	for _, t := range cancelled {
		name := t.GetScheduled().GetName()
		if taken[name] || indexOfCall(call, name) >= 0 { // a later call would have replaced it anyway
			continue
		}
		// The cancelled call may have started and still be running. With the same id, it could claim the name.
		id, secret := txnstate.Derive(call.Visit, txn.JoinKey(s.GetConcern(), s.GetKey(), name, "restored"))
		t.Id, t.Secret = id[:], secret
		changes = append(changes, &rkcyv1.CallChange{Name: name, Txn: codec.AppendTrusted(nil, t)})
	}
	addCalls(call, changes, out)
	return nil
}

// addCalls adds changes of names that the transaction has not changed yet.
func addCalls(call *modelapi.Call, changes []*rkcyv1.CallChange, out *modelapi.Effect) {
	if len(changes) > 0 {
		out.Calls = slices.Concat(call.Instance.Calls, changes)
	}
}

func errCallsUnknown() *txn.Error {
	return txn.Errorf(errcode.Unavailable, "the scheduled calls of the instance are not known yet; try again later%s",
		staffnote.New("the primary database lacks changes from before the last takeover"))
}
