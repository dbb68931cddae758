package datamodel

import (
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl/wire"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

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
	var err error
	switch {
	case s.rule.NeedsRole(caller, instance) && (c.External != nil || txnstate.Unit(v).GetWait() != nil):
		err = s.errOutsideTransaction()
	case s.Definition.IndexOf != nil:
		p.denial = s.checkScan(caller, step)
		return p
	case c.Name == txn.CommandCreate: // before the level, which is None for the instance that does not exist yet
		p.payload, err = s.prepareCreate(caller, p.payload)
	case s.Definition.Mapping.InsertOnly:
		err = s.errInsertOnly()
	case level == access.None: // any other error would reveal that the hidden instance exists
		err = s.errHidden(step)
	case s.rule.Members != nil && !c.readOnly && !s.rule.MayWrite(caller, level):
		err = txn.Errorf(errcode.PermissionDenied, "a member with the role %s may not run %s on %s %q",
			caller.Role, c.Name, name, step.GetKey())
	// An external command only reads its instance, but acts on the owner's behalf at another service.
	case (!c.readOnly || c.External != nil) && !s.rule.MayWrite(caller, level):
		err = txn.Errorf(errcode.PermissionDenied, "%s %q does not belong to the caller, who may therefore not run %s on it",
			name, step.GetKey(), c.Name)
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

// prepareCreate returns the payload of an end user's create, with the owner and the tenant filled in.
func (s *Concern) prepareCreate(caller txn.Caller, raw []byte) ([]byte, error) {
	in := s.Definition.New()
	if err := decodePayload(raw, "payload", txn.CommandCreate, in); err != nil {
		return nil, err
	}
	if err := s.rule.PrepareCreate(caller, in); err != nil {
		return nil, err
	}
	return codec.Marshal(in)
}

// prepareUpdate returns the payload of an end user's update, which names only fields that the caller may set.
func (s *Concern) prepareUpdate(
	h *wire.Heap, caller txn.Caller, instance proto.Message, raw []byte, sameSchema bool,
) (a assignment, _ error) {
	change, err := decodeUpdate(h, raw)
	if err != nil {
		return a, err
	}
	if len(change.GetPaths()) == 0 && !sameSchema && hasUnknown(instance) {
		return a, errNewer(s, instance.ProtoReflect().Descriptor()) // the paths would omit fields that the sender knows
	}
	if a, err = s.assignmentOf(h, change); err != nil {
		return a, err
	}
	a.paths, err = s.rule.PrepareUpdate(s.Rules, caller, instance, a.value, a.paths)
	return a, err
}

// runRestricted is like call for a step with a restricted permit.
func (s *Concern) runRestricted(call *modelapi.Call, c *Command, p *permit) (after, result proto.Message, err error) {
	instance := call.Instance.Decoded
	call.Payload = nil                       // the permit has its own
	if c.readOnly && p.level < access.Full { // not even the outcome of the command may depend on private fields
		instance = s.rule.Mask(instance)
	}
	if p.update.value != nil {
		c = s.assigning(*c, p.update)
	}
	if after, result, err = s.call(call, c, instance, p.payload); err != nil {
		return nil, nil, err
	}
	if c.Name == txn.CommandCreate || c.Name == txn.CommandUpdate {
		if err := s.rule.CheckChange(p.caller, instance, after); err != nil {
			return nil, nil, err
		}
		p.level = s.rule.Level(p.caller, after) // the result is the new instance, and is masked as such
	}
	return after, s.maskResult(c, result, p), nil
}

// maskResult returns the result of a command as the step's caller may see it.
func (s *Concern) maskResult(c *Command, result proto.Message, p *permit) proto.Message {
	if !p.restricted || p.level == access.Full || p.keepResult || c.opaqueResult || result == nil {
		return result
	}
	return s.rule.Mask(result)
}

// checkPrecondition checks the precondition of a step against a committed instance. An error aborts the transaction.
func (s *Concern) checkPrecondition(v *rkcyv1.Visit, step *rkcyv1.Step, committed *rkcyv1.Instance, p *permit) *txn.Error {
	err := txnstate.CheckPrecondition(step, committed.GetVersion())
	if step.GetPrecondition() == nil || !txnstate.HasUserRights(v.GetTxn()) {
		return err
	}
	if committed.GetVersion() > 0 && s.levelOf(v, step, committed) == access.None {
		err = s.checkHidden(v, step, err)
	}
	if err != nil && p.denial != nil && p.denial.Code != errcode.NotFound { // a missing instance fails its precondition first
		return p.denial
	}
	return err
}

// checkHidden is checkPrecondition for an instance that the caller does not see. actual is the result of checking its
// real version.
//
// The client chooses the precondition of a request, and could probe the instance with it before the function has checked
// the caller. The instance therefore counts as missing. Trusted code must not act on that pretense, so its transaction
// aborts even if the precondition holds for a missing instance.
func (s *Concern) checkHidden(v *rkcyv1.Visit, step *rkcyv1.Step, actual *txn.Error) *txn.Error {
	asMissing := txnstate.CheckPrecondition(step, 0)
	switch fromRequest := proto.Equal(step.GetPrecondition(), v.GetTxn().GetCall().GetPrecondition()); {
	case step.GetAsCaller(), fromRequest && asMissing != nil:
		return asMissing
	case fromRequest && step.GetCommand() != txn.CommandCreate:
		return txn.AsError(s.missing(step.GetKey()))
	case fromRequest, actual != nil:
		return errConcealed(errcode.FailedPrecondition, step, "its precondition is on a hidden instance").
			With(errdetail.Precondition, "not shown")
	}
	return nil
}

// levelOf returns the level of the transaction's caller for a stored instance.
func (s *Concern) levelOf(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) access.Level {
	instance, _ := s.decode(stored, "")        // nobody owns an instance that cannot be decoded
	caller, _ := s.callerAt(v, step, instance) // an external call has read no role, and so sees nothing
	return s.rule.Level(caller, instance)
}

// conceal returns the error of a command that has failed on the given instance, as the transaction's function and
// caller may see it. A handler's message can quote any field, so an end user who does not see all fields gets only the
// code. The error of a compensation is for operators, and never reaches an end user.
func (s *Concern) conceal(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance, err error) *txn.Error {
	e := txn.AsError(err)
	switch {
	case !txnstate.HasUserRights(v.GetTxn()), txnstate.Undoing(v), e.Details[errdetail.Public] != "":
	case stored.GetVersion() == 0, step.GetCommand() == txn.CommandCreate: // the handler has seen no stored value
	case !s.rule.SeesAll(s.levelOf(v, step, stored)):
		concealed := errConcealed(e.Code, step, e.Message)
		for _, limit := range []string{errdetail.LimitBytes, errdetail.LimitCount} {
			if value := e.Details[limit]; value != "" { // without it, accepted work would leave no dead letter
				concealed = concealed.With(limit, value)
			}
		}
		if e.Details[errdetail.NoRetry] != "" { // the code alone would invite a retry
			return txnstate.ApplicationError(concealed)
		}
		return concealed
	}
	return e
}

func errConcealed(code errcode.Code, step *rkcyv1.Step, cause string) *txn.Error {
	return txnstate.ErrConcealed(code, txnstate.Describe(step)+" failed; the reason involves data that the caller may not see", cause)
}

// ReadBy returns a stored instance as the built-in read of a step returns it.
func (s *Concern) ReadBy(v *rkcyv1.Visit, step *rkcyv1.Step, stored *rkcyv1.Instance) (value []byte, version uint64) {
	if !needsPermit(v, step) {
		return stored.GetValue(), stored.GetVersion()
	}
	instance, _ := s.decode(stored, "")
	switch s.rule.Level(txnstate.CallerOf(v.GetTxn()), instance) {
	case access.None:
		return nil, 0
	case access.Shared:
		value, _ = codec.Marshal(s.rule.Mask(instance)) // cannot fail: it has just been decoded
		return value, stored.GetVersion()
	default:
		return stored.GetValue(), stored.GetVersion()
	}
}
