package datamodel

import (
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// An end user's call may read only what the visibility rule shows that user, and change only what it lets the user write,
// unless the call is marked as trusted. This file has the rule for writes, and read_rule.go that for reads. See
// docs/design/rights.md.

// verdict is the answer of the write rule. The zero verdict lets the call proceed.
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

// isGuarded reports whether the write rule applies to the calls that v makes now.
func isGuarded(v *rkcyv1.Visit) bool { return v.GetTxn().GetGuarded() && !txnstate.Undoing(v) }

// guards reports whether the write rule applies to a step that changes an instance of the Concern, or its timers.
func (s *Concern) guards(v *rkcyv1.Visit, step *rkcyv1.Step) bool {
	// A client can call a command with AsCaller, so the option functions must not loosen that.
	return isUnmarked(v, step) && (guardsConcern(v, s.rule) || step.GetAsCaller() && !wasUnprotected(v, s.rule))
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

// checkBefore applies the write rule before a command runs, so that the handler's errors cannot reveal anything about a
// stranger's instance.
func (s *Concern) checkBefore(c *Command, call *modelapi.Call) verdict {
	v, step, w := call.Visit, call.Step, call.Instance
	switch {
	case c.readOnly:
		return s.checkRead(c, call)
	case c.Name == txnstate.CommandClaim || !s.guards(v, step):
		return verdict{}
	case c.Name == txn.CommandSchedule || c.Name == txn.CommandCancel:
		return s.checkTimers(call)
	case c.Name == txn.CommandCreate && w.Current.GetVersion() > 0:
		// It will fail, whoever owns the instance. Under another's key it must fail as it would without one.
		implied := s.rule.ImpliedBy(step.GetKey(), v.GetTxn().GetCallerName())
		if implied == nil && !s.rule.HasWriters() {
			implied = s.Definition.New()
		}
		return s.checkAfter(call, implied)
	}
	if err := s.open(call.Scratch.Heap(), w, step.GetKey()); err != nil {
		return verdict{refusal: err}
	}
	return s.checkCurrent(v, step, w.Decoded, c.Name != txn.CommandDelete)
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
		s.Definition.Name, step.GetKey(), s.remedy(step))}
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

// checkCurrent refuses a step unless the caller may write an instance as it is. instance is nil if it does not exist.
// mayTake is true if checkAfter follows, so that a free instance can pass.
func (s *Concern) checkCurrent(v *rkcyv1.Visit, step *rkcyv1.Step, instance proto.Message, mayTake bool) verdict {
	if instance == nil || s.isOwnedByCaller(v, instance) || s.rule.FunctionsWriteAll() || s.wasUnclaimed(v, instance) {
		return verdict{}
	}
	caller, needs := s.writerAt(v, step, instance)
	if needs != nil || mayTake && s.rule.MayTake(caller, instance) {
		return verdict{needs: needs}
	}
	return verdict{refusal: s.refuse(caller, step, instance)}
}

// refuse returns nil if the caller, whose role is known, may write an instance.
func (s *Concern) refuse(caller txn.Caller, step *rkcyv1.Step, instance proto.Message) *txn.Error {
	switch level := s.rule.Level(caller, instance); {
	case s.rule.MayWrite(caller, level):
		return nil
	case level == access.None: // any other error would reveal that the hidden instance exists
		return s.seemsMissing(step.GetKey(), s.remedy(step))
	}
	return txn.Errorf(errcode.PermissionDenied, "the caller may not change %s %q%s", s.Definition.Name, step.GetKey(), s.remedy(step))
}

// remedy tells a developer which write has been refused, and how to allow it.
func (s *Concern) remedy(step *rkcyv1.Step) string {
	inSchema := "set functions: WRITE_ALL in the Concern's option"
	if len(s.rule.Owner) > 0 && !s.rule.Claimable {
		inSchema += ", or visibility.claimable if the user takes or gives back an instance without an owner"
	}
	return staffnote.ForDevelopers("the visibility rule of %s does not let this end user write the instance; "+
		"if any caller may do this to anybody's instance, add Trusted() to %s, or %s", step.GetConcern(), callName(step), inSchema)
}

const needsEarlierRole = " (in a tenant, an earlier step must have read the caller's role, as RequireRole does)"

// callName returns the name by which a developer knows the call of a step.
func callName(step *rkcyv1.Step) string {
	call := step.GetCommand()
	switch call {
	case txn.CommandRead, txn.CommandCreate, txn.CommandUpdate, txn.CommandUpsert, txn.CommandEnsure, txn.CommandDelete:
		call = strings.ToUpper(call[:1]) + call[1:]
	case txn.CommandSchedule:
		call = "ScheduleCall"
	case txn.CommandCancel:
		call = "CancelCall"
	case txnctx.CommandEdit:
		call = "Edit"
	case txnstate.CommandAuthorize:
		call = "the scheduled step " + string(step.GetPayload())
	}
	if step.GetExternal() {
		call += needsEarlierRole
	}
	return call
}

// checkExternal applies the write rule to an external call, which acts on the owner's behalf at another service. The call
// lasts too long to lock a membership, so it uses the role that its saga has read last.
func (s *Concern) checkExternal(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) *txn.Error {
	if !s.guards(v, step) {
		return nil
	}
	instance, err := s.decode(stored, step.GetKey())
	if err != nil || instance == nil || s.wasUnclaimed(v, instance) {
		return err
	}
	caller, needs := s.writerAt(v, step, instance)
	if needs != nil {
		caller.Role = txnstate.LastRole(v, needs.GetKey())
		if caller.Role == "" && isDelivery(v) { // an added step has checked the role, too late for the call to keep it
			return nil
		}
	}
	return s.refuse(caller, step, instance)
}
