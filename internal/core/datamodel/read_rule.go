package datamodel

import (
	"cmp"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A refused read aborts its transaction, because a function that took a hidden instance for an absent one would silently
// decide differently. What every caller of a kind may read is settled without a look at the caller, so that the run can be
// shared. See docs/design/rights.md#reads.

func isAnonymous(v *rkcyv1.Visit) bool { return v.GetTxn().GetCallerName() == "" }

// guardsRead reports whether a read-only step can be refused. AsCaller has its own errors, which a function may handle.
func (s *Concern) guardsRead(v *rkcyv1.Visit, step *rkcyv1.Step) bool {
	rule := cmp.Or(s.indexedRule, s.rule)
	if !v.GetTxn().GetRestricted() || rule.FunctionsReadAll() || !isUnmarked(v, step) || step.GetAsCaller() {
		return false
	}
	return s.indexedRule != nil && !s.hasPublicInputs || !rule.ShowsEveryInstance(isAnonymous(v))
}

// checkRead applies the rule to a command that only reads.
func (s *Concern) checkRead(c *Command, call *modelapi.Call) verdict {
	v, step, w := call.Visit, call.Step, call.Instance
	switch {
	case !s.guardsRead(v, step), c.Name == txnctx.CommandRole:
		return verdict{}
	case c.Name == indextree.CommandLookup: // it only finds the key for a read
		return verdict{}
	case s.indexedRule != nil:
		return s.checkList(v, step)
	case !s.rule.Declared(): // even if the instance is missing, so that the mistake shows in the first test
		return s.refuseRead(step)
	case w.Current.GetVersion() == 0:
		return verdict{}
	}
	if err := s.open(call.Scratch.Heap(), w, step.GetKey()); err != nil {
		return verdict{refusal: err}
	}
	if s.isOwnedByCaller(v, w.Decoded) {
		return verdict{}
	}
	caller, needs := s.callerAt(v, step, w.Decoded)
	if needs != nil && txnstate.Unit(v).GetWait() != nil { // a wait lasts too long to lock a membership
		caller.Role, needs = txnstate.LastRole(v, needs.GetKey()), nil
		if s.rule.Level(caller, w.Decoded) == access.None {
			return verdict{refusal: s.seemsMissing(step.GetKey(), readRemedy(step.GetConcern(), "the instance", "Await"+needsEarlierRole))}
		}
	}
	if needs != nil || s.rule.Level(caller, w.Decoded) > access.None {
		return verdict{needs: needs}
	}
	return s.refuseRead(step)
}

// refuseRead returns the error of a missing instance, because any other would confirm a guess of its key.
func (s *Concern) refuseRead(step *rkcyv1.Step) verdict {
	call := callName(step)
	if step.GetCommand() == txn.CommandRead {
		call = "Read or Find (with AsCaller() instead, a hidden instance counts as missing)"
	}
	return verdict{refusal: s.seemsMissing(step.GetKey(), readRemedy(step.GetConcern(), "the instance", call))}
}

// checkList applies the rule to a scan or a count of an index.
func (s *Concern) checkList(v *rkcyv1.Visit, step *rkcyv1.Step) verdict {
	inputs := s.listInputs(step)
	caller, needs := s.callerAt(v, step, nil)
	if needs != nil || inputs != nil && s.indexedRule.SeesList(caller, inputs) {
		return verdict{needs: needs}
	}
	source := s.Definition.IndexOf.Name
	return verdict{refusal: txn.Errorf(errcode.PermissionDenied, "%s%s", s.listIsHidden(),
		readRemedy(source, "every instance that the list can have, with the fields of the index", "the scan of "+s.Definition.Name))}
}

// readRemedy tells a developer which read has been refused, and how to allow it.
func readRemedy(concern, what, call string) string {
	return staffnote.OfRefusedRead("the visibility rule of %s does not show this end user %s; "+
		"if your code needs that for any caller, add Trusted() to %s, or set functions: READ_ALL in the Concern's option",
		concern, what, call)
}
