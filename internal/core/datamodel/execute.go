package datamodel

import (
	"cmp"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/staffnote"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/handlerctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// ReturnsStored implements modelapi.Command.
func (c *Command) ReturnsStored(s *rkcyv1.Step) bool {
	unchecked := !s.GetAsCaller() && s.GetPrecondition() == nil
	return c.Name == txn.CommandRead && unchecked && !c.concern.Definition.Mapping.InsertOnly
}

// Execute implements modelapi.Command. It checks the caller's rights and the precondition, and then runs the command.
func (c *Command) Execute(call *modelapi.Call, out *modelapi.Effect) (abort *txn.Error) {
	s, v, step, w := c.concern, call.Visit, call.Step, call.Instance
	call.Timer = nil
	if w.Current.GetVersion() == 0 { // the key of an existing instance has been checked already
		if err := s.rule.CheckKey(step.GetKey()); err != nil {
			*out = modelapi.Effect{Err: err}
			return nil //nolint:nilerr // only the call fails, and its function may handle that; the result would abort the transaction
		}
	}
	if c.upserts {
		return upsert(s, *call, out)
	}
	// When an added step runs depends on where the instances are, so it ignores the transaction's own changes.
	if c.Name == txnstate.CommandAuthorize {
		return s.authorize(call, step, w.Committed).apply(call, out)
	}
	if call.Indexes != nil {
		if abort = checkPhases(c, call); abort != nil {
			return abort
		}
	}
	// A scheduled call keeps the role that the caller has now.
	usesRule := step.GetAsCaller() || step.GetPrecondition() != nil || c.Name == txn.CommandSchedule
	if usesRule && s.awaitsRole(call, out) {
		return nil
	}
	var p permit
	if needsPermit(v, step) {
		if abort = s.open(w, step.GetKey()); abort != nil {
			return abort
		}
		p = s.permit(v, c, step, w.Decoded)
	}
	if abort = s.checkPrecondition(v, step, w.Committed, &p); abort != nil {
		return abort
	}
	var added *rkcyv1.Step
	if p.denial == nil { // AsCaller has its own errors, which a function may handle
		d := s.checkBefore(c, call)
		if !d.stops() && c.Name == txn.CommandSchedule {
			added, d = s.checkScheduled(call)
		}
		if d.refusal != nil && s.isNoLongerNeeded(c, call) {
			out.Result = []byte{}
			return nil
		}
		if d.stops() {
			return d.apply(call, out)
		}
	}
	if v.GetSaga() != nil {
		if c, abort = s.builtInUndo(v, c, step, w.Committed); abort != nil {
			return abort
		}
	}
	readsStored := c.Name == txn.CommandRead && w.Current.GetVersion() > 0 && !s.Definition.Mapping.InsertOnly
	var err error
	switch {
	case p.denial != nil:
		err = p.denial
	case readsStored && (!p.restricted || p.level == access.Full):
		out.Result = w.Current.GetValue() // the stored bytes need no decoding
	case c.Name == txnctx.CommandEdit:
		out.Result, err = s.readForEdit(c, call, &p)
	case c.raw != nil:
		// Damage aborts the transaction. As an error of the call, the function could handle it and commit.
		if err = c.raw(call, out); err != nil && txn.CodeOf(err) == errcode.DataLoss {
			return txn.AsError(err)
		}
	case isRepair(v, step):
		err = s.repair(call, out)
	default:
		if abort = s.open(w, step.GetKey()); abort != nil {
			return abort
		}
		if s.Definition.Taken != nil && isRedundant(c, step, w.Decoded) {
			out.Result = []byte{}
			break
		}
		var d verdict
		if d, err = s.execute(c, call, &p, out); d.stops() {
			return d.apply(call, out)
		}
	}
	if err == nil {
		if added != nil {
			out.Steps = append(out.Steps, added)
		}
		out.Version = cmp.Or(out.Change.GetAfter(), w.Current).GetVersion()
		return followLifetime(call, out)
	}
	w.Decoded = nil // the handler may have modified it
	mayQuoteInstance := c.raw == nil && w.Current.GetVersion() > 0
	if mayQuoteInstance && s.awaitsRole(call, out) { // the role decides how much of the error the caller sees
		return nil
	}
	*out = modelapi.Effect{Err: p.denial}
	if p.denial == nil {
		out.Err = s.conceal(v, step, w.Current, err)
	}
	// The version would reveal that a hidden instance exists.
	if !p.restricted || p.level != access.None {
		out.Version = w.Current.GetVersion()
	}
	return nil
}

// readForEdit returns the result of txnctx.CommandEdit.
func (s *Concern) readForEdit(c *Command, call *modelapi.Call, p *permit) ([]byte, error) {
	w := call.Instance
	switch {
	case s.Definition.Mapping.InsertOnly:
		return nil, s.errInsertOnly()
	case w.Current.GetVersion() == 0:
		return nil, s.missing(call.Step.GetKey())
	case p.restricted && p.level < access.Full:
		return c.encodeResult(call, s.maskResult(c, w.Decoded, p))
	}
	return w.Current.GetValue(), nil
}

// execute calls the handler of a command on a decoded working copy, and applies the write rule to the outcome.
func (s *Concern) execute(c *Command, call *modelapi.Call, p *permit, out *modelapi.Effect) (d verdict, err error) {
	w, key := call.Instance, call.Step.GetKey()
	var room [4]position
	var listed []position
	if !c.readOnly { // the handler modifies the instance in place, so this is the last chance to see its old state
		s.noteCommitted(w)
		listed = s.positions(room[:0], w.Decoded)
	}
	published := call.Arena.Messages()
	var ctx concern.Context
	s.setContext(&ctx, call.Visit, key, call.Config, published)
	var h handled
	if p.restricted {
		h.after, h.result, err = s.runRestricted(&ctx, call.Visit, c, w, p)
	} else {
		h.after, h.result, err = s.call(&ctx, call.Visit, c, w, w.Decoded, call.Step.GetPayload())
	}
	if err != nil {
		return d, txn.AsError(err)
	}
	if !c.readOnly {
		if d = s.checkAfter(call, h.after); d.stops() {
			return d, nil
		}
	}
	h.published = *published
	return d, s.describe(c, call, &h, listed, out)
}

// handled is what a handler has produced. after is nil if it has deleted the instance.
type handled struct {
	after, result proto.Message
	published     []proto.Message
}

// describe validates what a handler has produced, and fills in out. listed has the instance's former positions in its indexes.
func (s *Concern) describe(c *Command, call *modelapi.Call, h *handled, listed []position, out *modelapi.Effect) error {
	w, key, after, result := call.Instance, call.Step.GetKey(), h.after, h.result
	events, err := s.events(c, h.published)
	if err != nil {
		return err
	}
	returnsInstance := !c.readOnly && after != nil && result == after
	if !returnsInstance {
		out.Result, err = c.encodeResult(call, result)
		if err != nil {
			return err
		}
	}
	if c.readOnly {
		return nil
	}
	if n := txnstate.EventsSize(events); n > call.Limits.Events {
		return txnstate.ErrTooLarge("list of published events", n, call.Limits.Events)
	}
	// The next call decodes the stored value, as it would on another worker. The handler's message can share parts with a
	// global variable or another instance, and even a clone would differ, for example by an empty map that is not nil.
	w.Decoded = nil
	value, err := s.store(call, after)
	if err != nil {
		return err
	}
	if returnsInstance {
		out.Result = value
	}
	out.Deferred, err = s.constrain(call, w.Notes, after)
	if err != nil {
		return err
	}
	out.Steps, err = s.updateIndexes(call.Indexes, key, listed, after)
	if err != nil {
		return err
	}
	return s.write(call, value, events, nil, out)
}

// encodeResult validates the result of a command, and returns its encoding.
func (c *Command) encodeResult(call *modelapi.Call, result proto.Message) ([]byte, error) {
	value, report, err := call.Arena.Encode(result)
	if err != nil {
		return nil, txn.Errorf(errcode.Internal, "the result of %s cannot be serialized: %w", c.Name, err)
	}
	// After the commit, a caller that uses JSON could get only an error. A delete is exempt: it returns the stored
	// instance, and is the remedy for one without a JSON form.
	isResponse := call.Visit.GetTxn().GetCall().GetFunction() == ""
	if isResponse && !c.readOnly && c.Name != txn.CommandDelete {
		if err := report.CheckJSON(result, value); err != nil {
			return nil, txn.Errorf(errcode.InvalidArgument, "the result of %s: %w", c.Name, err)
		}
	}
	return value, nil
}

// store validates the instance that a handler has produced, and returns its encoding, or nil if it is deleted.
func (s *Concern) store(call *modelapi.Call, instance proto.Message) (value []byte, err error) {
	w, key := call.Instance, call.Step.GetKey()
	if err := s.checkRole(call, instance); err != nil {
		return nil, err
	}
	value, unknown, err := s.encode(call, instance)
	if err == nil && !txnstate.Undoing(call.Visit) {
		if err := s.rule.CheckUnmasked(instance, value, w.Committed.GetValue()); err != nil {
			return nil, err
		}
		masks := call.Visit.GetTxn().GetHeaders()[txnctx.HeaderMasks]
		if err := s.rule.CheckNotErased(instance, w.Committed.GetValue(), masks); err != nil {
			return nil, err
		}
	}
	// Compensations may introduce unknown fields, because they restore what their saga has removed.
	if unknown && !txnstate.Undoing(call.Visit) {
		before, _ := s.decode(w.Committed, key)
		if gainsUnknown(before, instance) {
			return nil, txn.Errorf(errcode.InvalidArgument, "%s %q cannot be stored because it would gain an unknown field%s",
				s.Definition.Name, key,
				staffnote.New("this program's .proto files do not define it; if a newer release defines it, run that release"))
		}
		if err := errNewer(s, eachPair(before.ProtoReflect(), instance.ProtoReflect(), true, filledOneof)); err != nil {
			return nil, err
		}
	}
	return value, err
}

// write sets out.Change to the change that stores value, or deletes the instance if that is nil. repair is the payload
// of the call if that is a repair, and otherwise nil.
func (s *Concern) write(
	call *modelapi.Call, value []byte, events []*rkcyv1.Event, repair *rkcyv1.RepairPayload, out *modelapi.Effect,
) error {
	w, change := call.Instance, call.Arena.Change()
	after := change.GetAfter()
	// Versions continue after a deletion. Otherwise a precondition that was meant for the deleted instance could match
	// a new one with its key.
	last := max(w.Committed.GetVersion(), w.Committed.GetDeletedVersion(), repair.GetAfter().GetVersion())
	change.Origin = w.Change.GetOrigin()
	if value != nil {
		after.Value, after.Version = value, last+1 // the version increases only once per transaction
		// The storage worker needs the origin, because an existing row may belong to a deleted instance or to another program.
		if w.Current.GetVersion() == 0 && repair == nil {
			change.Origin = rkcyv1.Origin_ORIGIN_CREATED
			if w.Committed.GetVersion() > 0 { // the transaction has deleted another instance with this key
				change.Origin = rkcyv1.Origin_ORIGIN_REPLACED
			}
		}
	} else if s.Definition.Mapping.Index == nil {
		after.DeletedVersion = last
	}
	change.Events = events
	switch before := cmp.Or(repair.GetBefore(), w.Committed); {
	case w.Change != nil:
		// The transaction has written the instance before. It commits one change, with the first previous value and the
		// events of all calls.
		change.Before, change.Events = w.Change.Before, append(slices.Clip(w.Change.GetEvents()), events...)
	case s.Definition.Before && before.GetVersion() > 0:
		change.Before = append([]byte{}, before.GetValue()...)
	}
	if n := txnstate.ExtrasSize(change); n > call.Limits.Extras {
		return txnstate.ErrTooLarge("previous value of the instance with its events", n, call.Limits.Extras)
	}
	out.Change, out.Defers = change, s.isConstrained()
	return nil
}

// Context returns the context for the handlers that a visit runs on the instance with the given key. config is nil or
// a *handlerctx.ConfigSet. events, if not nil, receives what they publish.
func (s *Concern) Context(v *rkcyv1.Visit, key string, config any, events *[]proto.Message) (ctx concern.Context) {
	s.setContext(&ctx, v, key, config, events)
	return ctx
}

// setContext is like Context. A context is large, so each call would otherwise copy it several times.
func (s *Concern) setContext(ctx *concern.Context, v *rkcyv1.Visit, key string, config any, events *[]proto.Message) {
	in := (*handlerctx.Context)(ctx).Inputs()
	in.TxnID, in.Concern, in.Key = txn.ID(v.GetTxn().GetId()), s.Definition.Name, key
	in.Effective = time.UnixMilli(txnstate.EffectiveTimeMs(v)).UTC()
	in.Caller = txnstate.CallerOf(v.GetTxn())
	in.Config, _ = config.(*handlerctx.ConfigSet)
	in.Events, in.Tracker = events, txnstate.TrackerOf(v)
}
