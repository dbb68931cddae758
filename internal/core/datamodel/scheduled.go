package datamodel

import (
	"cmp"
	"slices"
	"strconv"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// These commands change the scheduled calls of an instance under its exclusive lock, and leave the instance as it is.

// schedule implements txn.CommandSchedule.
func (s *Concern) schedule(call *modelapi.Call, out *modelapi.Effect) error {
	in, err := decodeSchedule(call)
	if err != nil {
		return err
	}
	if err := txnstate.CheckListed(in.GetCall()); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "the scheduled call is invalid: %w", err)
	}
	t := newScheduled(call, in)
	isAddressed := true
	if in.GetCall().GetFunction() == txnstate.DeliveryFunction {
		var failure *txn.Error
		if isAddressed, failure = s.address(call, in, t); failure != nil {
			return failure
		}
	} else if check := s.checkFromAfar(call, commandOf(in.GetCall())); check != nil {
		out.Steps = append(out.Steps, check)
	}
	raw, _, err := call.Scratch.Encode(t)
	if err != nil {
		return err
	}
	if len(raw) > call.Limits.Instance {
		return txnstate.ErrTooLarge("scheduled call", len(raw), call.Limits.Instance)
	}
	// What the system schedules counts toward its user's quota, but must not fail because she has filled that.
	if !call.Visit.GetTxn().GetSystem() {
		if err := call.Schedule.CheckRoom(t); err != nil {
			return err
		}
	}
	if !isAddressed {
		out.Steps = append(out.Steps, s.seekRecipient(call, t, raw))
	}
	setCall(call, t.GetScheduled().GetName(), raw, out)
	return nil
}

// newScheduled returns the transaction of a scheduled call.
func newScheduled(call *modelapi.Call, in *rkcyv1.SchedulePayload) *rkcyv1.Transaction {
	v, s, parent := call.Visit, call.Step, call.Visit.GetTxn()
	id, secret := txnstate.Derive(v, txn.JoinKey(s.GetConcern(), s.GetKey(), in.GetName(), strconv.Itoa(len(call.Instance.Calls))))
	nowMs := txnstate.EffectiveTimeMs(v)
	dueMs := max(in.GetNotBeforeMs(), earliestDueMs(parent, in, nowMs))
	t := &rkcyv1.Transaction{
		Id: id[:], Secret: secret, Call: in.GetCall(),
		SubmitTimeMs: min(nowMs, dueMs), EffectiveTimeMs: dueMs, NotBeforeMs: dueMs,
		DeadlineMs: dueMs + quantity.CeilMs(txnstate.DefaultTimeout),
		Scheduled: &rkcyv1.Scheduled{
			Concern: s.GetConcern(), Key: s.GetKey(), Name: cmp.Or(in.GetName(), id.String()), Saga: in.GetSaga(),
		},
	}
	// The retry of a best-effort call has a name, but not one that the application has given.
	isNamed := in.GetName() != "" && !isDelivery(v)
	t.Scheduled.EndsWithInstance = isNamed && !in.GetOutlives()
	if parent.GetEndUser() { // an anonymous user's address is not a part of its txn.Caller
		t.Caller = parent.GetCaller()
	}
	txnstate.SetCaller(t, txnstate.CallerOf(parent))
	t.KeptRoles = txnstate.KeptRoles(v)
	if isDelivery(v) { // its retry is the same call
		t.KeptRoles, t.Recipient = parent.GetKeptRoles(), parent.GetRecipient()
	}
	guardScheduled(call, t)
	if masks := parent.GetHeaders()[txnctx.HeaderMasks]; masks != "" { // the call may have been copied from the request
		t.Headers = map[string]string{txnctx.HeaderMasks: masks}
	}
	return t
}

// earliestDueMs returns the earliest time for which a transaction can schedule a call.
func earliestDueMs(parent *rkcyv1.Transaction, in *rkcyv1.SchedulePayload, nowMs int64) int64 {
	// A call that is late may schedule its successor in the past, which then keeps its own due time and its place among the
	// other late calls. The due time must advance, or a call that schedules itself would occupy its worker.
	ownMs := txnstate.ScheduledForMs(parent)
	// A saga or a redriven call may run long after its due time by design, so there a call without a time is due now.
	if ownMs != 0 && (parent.GetScheduled() != nil || in.GetNotBeforeMs() != 0) {
		return ownMs + 1
	}
	if txnstate.IsSaga(parent) && in.GetSaga() {
		return nowMs + 1
	}
	return max(nowMs, 1)
}

// cancel implements txn.CommandCancel. It writes even if it knows of no such call, because the database may have one.
func cancel(call *modelapi.Call, out *modelapi.Effect) error {
	in, err := decodeSchedule(call)
	if err != nil {
		return err
	}
	setCall(call, in.GetName(), nil, out)
	return nil
}

// claim implements txnstate.CommandClaim.
func claim(call *modelapi.Call, out *modelapi.Effect) error {
	t := call.Visit.GetTxn()
	name := t.GetScheduled().GetName()
	if id, found := call.Schedule.ScheduledID(call.Step.GetKey(), name); !found || id != txn.ID(t.GetId()) {
		return txn.Errorf(errcode.Cancelled, "the scheduled call was cancelled or replaced")
	}
	if indexOfCall(call, name) < 0 { // otherwise the call has replaced or cancelled itself
		setCall(call, name, nil, out)
	}
	return nil
}

var scheduleType = codec.TypeOf(func() proto.Message { return &rkcyv1.SchedulePayload{} })

// decodeSchedule returns the payload of a call that sets or cancels a timer. The write rule and the command share it.
func decodeSchedule(call *modelapi.Call) (*rkcyv1.SchedulePayload, error) {
	if call.Timer != nil {
		return call.Timer, nil
	}
	command := call.Step.GetCommand()
	in, err := decodeAs[*rkcyv1.SchedulePayload](&scheduleType, call.Scratch.Heap(), call.Step.GetPayload(), "payload", command)
	if err != nil {
		return nil, err
	}
	if err := txnlimit.CheckKey(in.GetName()); err != nil && (in.GetName() != "" || command == txn.CommandCancel) {
		return nil, txn.Errorf(errcode.InvalidArgument, "the name of a scheduled call must be a valid key: %w", err)
	}
	call.Timer = in
	return in, nil
}

func indexOfCall(call *modelapi.Call, name string) int {
	return slices.IndexFunc(call.Instance.Calls, func(c *rkcyv1.CallChange) bool { return c.GetName() == name })
}

// setCall gives a name to the serialized transaction t, or to no call if t is nil.
func setCall(call *modelapi.Call, name string, t []byte, out *modelapi.Effect) {
	// Appending leaves the earlier list as it is. A copy for each new name would take quadratic time.
	out.Calls = call.Instance.Calls
	if i := indexOfCall(call, name); i >= 0 {
		out.Calls = slices.Concat(out.Calls[:i], out.Calls[i+1:])
	}
	// The change goes last, because calls with the same time run in the order of this list.
	out.Calls = append(out.Calls, &rkcyv1.CallChange{Name: name, Txn: t})
}
