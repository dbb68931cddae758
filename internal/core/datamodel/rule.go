package datamodel

import (
	"cmp"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/indextree"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An end user's call may read only what the visibility rule shows that user, and change only what it lets the user write,
// unless the call is marked as trusted. A refusal aborts the transaction. A call with AsCaller fails instead, with an error
// that its function may handle. See docs/design/rights.md.

// verdict is the answer of the rule. The zero verdict lets the call proceed.
type verdict struct {
	// needs is the step that reads the caller's role, if the answer depends on it.
	needs *rkcyv1.Step
	// refusal aborts the transaction. A function that could handle it would go on without the change, and might commit
	// one side of a transfer.
	refusal *txn.Error
}

func (d verdict) stops() bool { return d.needs != nil || d.refusal != nil }

// apply discards the effect of a call that the verdict stops, and returns the result for Execute.
func (d verdict) apply(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	call.Instance.Decoded = nil // a handler may have modified it
	*out = modelapi.Effect{Needs: d.needs}
	return d.refusal
}

func isAnonymous(v *rkcyv1.Visit) bool { return v.GetTxn().GetCallerName() == "" }

// isGuarded reports whether the write rule applies to the calls that v makes now.
func isGuarded(v *rkcyv1.Visit) bool { return v.GetTxn().GetGuarded() && !txnstate.Undoing(v) }

// guards reports whether the write rule applies to a step that changes an instance of the Concern, or its timers.
func (s *Concern) guards(v *rkcyv1.Visit, step *rkcyv1.Step) bool {
	// A client can call a command with AsCaller, so the option functions must not loosen that.
	return isUnmarked(v, step) && (guardsConcern(v, s.rule) || step.GetAsCaller() && !wasUnprotected(v, s.rule))
}

// guardsRead reports whether a read-only step can be refused. What every caller of a kind may read is settled without a look
// at the caller, so that the run can be shared.
func (s *Concern) guardsRead(v *rkcyv1.Visit, step *rkcyv1.Step) bool {
	rule := cmp.Or(s.indexedRule, s.rule)
	if !v.GetTxn().GetRestricted() || rule.FunctionsReadAll() || !isUnmarked(v, step) || step.GetAsCaller() {
		return false
	}
	return s.indexedRule != nil && !s.hasPublicInputs || !rule.ShowsEveryInstance(isAnonymous(v))
}

// isUnmarked reports whether a step is one that the application makes for an end user, without the mark Trusted.
func isUnmarked(v *rkcyv1.Visit, step *rkcyv1.Step) bool {
	isAdded := step.GetOwner() != ""
	return isGuarded(v) && !step.GetTrusted() && !isAdded
}

// guardsConcern reports whether the unmarked writes of v can be refused in the Concern with the given rule.
func guardsConcern(v *rkcyv1.Visit, rule *access.Rule) bool {
	return !rule.FunctionsWriteAll() && !wasUnprotected(v, rule)
}

// isOwnedByCaller settles the usual case of the write rule: it reports whether the caller of v may write an instance, which
// may be nil, simply because it is an owner. If not, the caller may still have that right.
func (s *Concern) isOwnedByCaller(v *rkcyv1.Visit, instance proto.Message) bool {
	t := v.GetTxn()
	// A live query has to note that it depends on its caller; see callerAt.
	return !txnstate.IsLive(t) && t.GetCaller() != txnctx.AnonymousID && s.rule.OwnershipSuffices(t.GetCallerName(), instance)
}

// writerAt is like callerAt, but always goes by the given instance. For a create, callerAt would take the tenant from the
// payload, which ValidateCreate may have changed since.
func (s *Concern) writerAt(v *rkcyv1.Visit, step *rkcyv1.Step, instance proto.Message) (txn.Caller, *rkcyv1.Step) {
	if step.GetCommand() == txn.CommandCreate && s.followsMembers(v) {
		step = &rkcyv1.Step{Concern: step.GetConcern(), Key: step.GetKey()}
	}
	return s.callerAt(v, step, instance)
}

// denyWrite returns nil if the caller, whose role is known, may write an instance for which it has the given level.
func (s *Concern) denyWrite(caller txn.Caller, level access.Level, step *rkcyv1.Step) error {
	switch name, key := s.Definition.Name, step.GetKey(); {
	case s.rule.MayWrite(caller, level):
		return nil
	case level == access.None: // any other error would reveal that the hidden instance exists
		return s.missing(key)
	case s.rule.Members != nil && caller.Role != "":
		return txn.Errorf(errcode.PermissionDenied, "a member with the role %s may not change %s %q", caller.Role, name, key)
	default:
		return txn.Errorf(errcode.PermissionDenied, "the caller may not change %s %q", name, key)
	}
}

// denyList returns nil if the caller sees every instance that a list can have, and every field that determines their
// positions. Keys, counts and ranks then reveal nothing else. The answer does not depend on the list's entries.
func (s *Concern) denyList(caller txn.Caller, step *rkcyv1.Step) error {
	if inputs := s.listInputs(step); inputs != nil && s.indexedRule.SeesList(caller, inputs) {
		return nil
	}
	return txn.Errorf(errcode.PermissionDenied, "this list of index %s could reveal instances or fields of %s that the caller may not see",
		s.Definition.Name, s.Definition.IndexOf.Name)
}

// permit is the decision of a Concern's visibility rule about one step of an end user. The zero permit lets the step
// run without restrictions. See docs/design/edge.md#visibility-rules.
type permit struct {
	// restricted is true if the step runs with the rights of an end user. The other fields are set only in that case.
	restricted bool
	// denial, if not nil, is the error with which the step fails instead of running.
	denial *txn.Error
	// caller is the end user, as the rule sees it for this instance.
	caller txn.Caller
	// level is the caller's level for the instance before the step.
	level access.Level
	// payload replaces the payload of the step.
	payload []byte
	// update takes the place of payload in an update.
	update assignment
	// keepResult is true if the result must not be masked, because a compensation restores the instance from it.
	keepResult bool
}

// needsPermit reports whether a step runs with the rights of an end user.
func needsPermit(v *rkcyv1.Visit, s *rkcyv1.Step) bool {
	return s.GetAsCaller() && txnstate.HasUserRights(v.GetTxn()) && s.GetCommand() != txnctx.CommandRole
}

// permit applies the rule to a step for which needsPermit is true. instance is nil if it does not exist, and h may be nil.
func (s *Concern) permit(h *wire.Heap, v *rkcyv1.Visit, c *Command, step *rkcyv1.Step, instance proto.Message) permit {
	caller, _ := s.callerAt(v, step, instance)
	level, name := s.rule.Level(caller, instance), s.Definition.Name
	p := permit{
		restricted: true, caller: caller, level: level, payload: step.GetPayload(),
		keepResult: txnstate.Unit(v).GetCompensateWithResult() && txnstate.Unit(v).GetFunction() == "",
	}
	var err, denial error
	if !c.readOnly || c.External != nil { // an external command only reads its instance, but acts on the owner's behalf
		denial = s.denyWrite(caller, level, step)
	}
	switch {
	case s.rule.NeedsRole(caller, instance) && (c.External != nil || txnstate.Unit(v).GetWait() != nil):
		err = s.errOutsideTransaction()
	case s.Definition.IndexOf != nil:
		if err := s.denyList(caller, step); err != nil {
			p.denial = noted(err, staffnote.New("with AsCaller, its \"by\" fields must select the caller's own instances, "+
				"or the index must use only fields that the caller sees in all of them"))
		}
		return p
	case c.Name == txn.CommandCreate: // before the level, which is None for the instance that does not exist yet
		p.payload, err = s.prepareCreate(caller, p.payload)
	case s.Definition.Mapping.InsertOnly:
		err = s.errInsertOnly()
	case level == access.None:
		err = s.errHidden(step)
	case denial != nil:
		err = denial
	case c.opaqueResult && !s.rule.SeesAll(level):
		err = txn.Errorf(errcode.PermissionDenied,
			"the result of %s could reveal private fields of %s %q, which the caller may not see",
			c.Name, name, step.GetKey())
	case c.Name == txn.CommandUpdate:
		p.update, err = s.prepareUpdate(h, caller, instance, p.payload, cannotKnow(v, c, instance))
	}
	p.denial = txn.AsError(err)
	return p
}

// checkBefore applies the rule before a command runs, so that the handler's errors cannot reveal anything about a
// stranger's instance.
func (s *Concern) checkBefore(c *Command, call *modelapi.Call) verdict {
	v, step, w := call.Visit, call.Step, call.Instance
	switch {
	case c.readOnly:
		return s.checkRead(c, call)
	case c.Name == txnstate.CommandClaim || !s.guards(v, step):
		return verdict{}
	case isClosed(v, s.rule):
		return refuseAll(s.rule, step)
	case c.Name == txn.CommandSchedule || c.Name == txn.CommandCancel:
		return s.checkTimers(call)
	case c.Name == txn.CommandCreate && w.Current.GetVersion() > 0:
		// It will fail, whoever owns the instance. Under another's key it must fail as it would without one.
		return s.checkAfter(call, s.rule.ImpliedBy(step.GetKey(), v.GetTxn().GetCallerName()))
	}
	if err := s.open(call.Scratch.Heap(), w, step.GetKey()); err != nil {
		return verdict{refusal: err}
	}
	return s.checkCurrent(v, step, w.Decoded, c)
}

// isClosed reports whether v may change no instance under a rule that guards it.
func isClosed(v *rkcyv1.Visit, rule *access.Rule) bool {
	return !rule.HasWriters() && v.GetTxn().GetRestricted()
}

// refuseAll refuses a write for which isClosed is true. The error does not depend on the instance, so it reveals none.
func refuseAll(rule *access.Rule, step *rkcyv1.Step) verdict {
	return verdict{refusal: txn.Errorf(errcode.PermissionDenied, "the caller may not change any %s%s",
		step.GetConcern(), writeRemedy(rule, step))}
}

// checkRead applies the rule to a command that only reads. A function that took a hidden instance for an absent one would
// silently decide differently.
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
		return s.refuseRead(v, step)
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
	}
	if needs != nil || s.rule.Level(caller, w.Decoded) > access.None {
		return verdict{needs: needs}
	}
	return s.refuseRead(v, step)
}

// checkList applies the rule to a scan or a count of an index.
func (s *Concern) checkList(v *rkcyv1.Visit, step *rkcyv1.Step) verdict {
	caller, needs := s.callerAt(v, step, nil)
	err := s.denyList(caller, step)
	if needs != nil || err == nil {
		return verdict{needs: needs}
	}
	const what = "every instance that the list can have, with the fields of the index"
	return verdict{refusal: noted(err, readRemedy(s.Definition.IndexOf.Name, what, "the scan of "+s.Definition.Name))}
}

// checkAfter applies the write rule to the instance that a command has produced, which is nil after a delete.
func (s *Concern) checkAfter(call *modelapi.Call, after proto.Message) verdict {
	v, step := call.Visit, call.Step
	if after == nil || s.isOwnedByCaller(v, after) || !s.guards(v, step) || s.wasUnclaimed(v, after) {
		return verdict{}
	}
	caller, needs := s.writerAt(v, step, after)
	if needs != nil || s.rule.MayWrite(caller, s.rule.Level(caller, after)) || s.mayLeaveFree(call, caller, after) {
		return verdict{needs: needs}
	}
	return verdict{refusal: txn.Errorf(errcode.PermissionDenied, "%s %q would not belong to the caller%s",
		s.Definition.Name, step.GetKey(), writeRemedy(s.rule, step))}
}

// mayLeaveFree reports whether a call that has passed checkBefore may produce an instance without an owner: it gives the
// instance back, or leaves a free one as it is.
func (s *Concern) mayLeaveFree(call *modelapi.Call, caller txn.Caller, after proto.Message) bool {
	if !s.rule.MayTake(caller, after) {
		return false
	}
	before, _ := s.decode(call.Instance.Current, call.Step.GetKey())
	return before != nil && (!s.rule.IsFree(before) || codec.Equal(before, after))
}

// checkCurrent refuses a step unless the caller may write an instance as it is. instance is nil if it does not exist. c is
// the command that will run on it, or nil.
func (s *Concern) checkCurrent(v *rkcyv1.Visit, step *rkcyv1.Step, instance proto.Message, c *Command) verdict {
	if instance == nil || s.isOwnedByCaller(v, instance) || s.wasUnclaimed(v, instance) {
		return verdict{}
	}
	caller, needs := s.writerAt(v, step, instance)
	// A free instance can pass only if checkAfter follows.
	mayTake := c != nil && c.External == nil && c.Name != txn.CommandDelete
	if needs != nil || mayTake && s.rule.MayTake(caller, instance) {
		return verdict{needs: needs}
	}
	return verdict{refusal: s.refuseWrite(caller, step, instance)}
}

// refuseWrite is denyWrite for an unmarked call.
func (s *Concern) refuseWrite(caller txn.Caller, step *rkcyv1.Step, instance proto.Message) *txn.Error {
	if err := s.denyWrite(caller, s.rule.Level(caller, instance), step); err != nil {
		return noted(err, writeRemedy(s.rule, step))
	}
	return nil
}

// checkExternal applies the write rule to an external call, which acts on the owner's behalf at another service. The call
// lasts too long to lock a membership, so it uses the role that its saga has read last.
func (s *Concern) checkExternal(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) *txn.Error {
	if !s.guards(v, step) || v.GetTxn().GetRecipient().GetChecked() {
		return nil
	}
	if isClosed(v, s.rule) {
		return refuseAll(s.rule, step).refusal
	}
	instance, err := s.decode(stored, step.GetKey())
	if err != nil || instance == nil || s.wasUnclaimed(v, instance) {
		return err
	}
	caller, needs := s.writerAt(v, step, instance)
	if needs != nil {
		caller.Role = txnstate.LastRole(v, needs.GetKey())
		if caller.Role == "" && wasCheckedFromAfar(v) {
			return nil
		}
	}
	return s.refuseWrite(caller, step, instance)
}
