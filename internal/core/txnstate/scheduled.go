package txnstate

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A scheduled call has a holder: a timer that has the call's name until a transaction replaces, cancels or claims the
// call. See docs/design/sagas.md#scheduled-calls.

// CommandClaim is the built-in command with which a scheduled call releases its name. It fails if the call has lost it.
const CommandClaim = "rkcy.claim"

// WireRestoresCalls is the protocol version of a saga that has StepResult.cancelled. An older processor would undo the
// step without restoring the calls.
const WireRestoresCalls = 2

// HolderVisit is the value of Visit.visit in a holder. No other visit of the transaction has it.
const HolderVisit = math.MaxUint32

// IsHolder reports whether v is the visit in the holder of a scheduled call.
func IsHolder(v *rkcyv1.Visit) bool {
	return v.GetTxn().GetScheduled() != nil && v.GetVisit() == HolderVisit
}

// OnlyClaims reports whether the unit of v is the claim of a scheduled call, instead of the call itself.
func OnlyClaims(v *rkcyv1.Visit) bool {
	s := v.GetTxn().GetScheduled()
	return s != nil && (v.GetVisit() == HolderVisit || s.GetSaga() || s.GetFailure() != nil)
}

// Claim returns the step that claims a scheduled call.
func Claim(s *rkcyv1.Scheduled) *rkcyv1.Step {
	return &rkcyv1.Step{Concern: s.GetConcern(), Key: s.GetKey(), Command: CommandClaim}
}

// Unscheduled returns the first visit of an ordinary transaction that makes the scheduled call of v when it is due.
func Unscheduled(v *rkcyv1.Visit) *rkcyv1.Visit {
	t := codec.Clone(v.GetTxn())
	s := t.GetScheduled()
	t.Scheduled = nil
	if s.GetSaga() {
		t.Mode = rkcyv1.Mode_MODE_SAGA
	}
	return &rkcyv1.Visit{Txn: t, Attempt: 1, Target: Place(s.GetConcern(), s.GetKey())}
}

// Derive returns the id and the secret of a transaction that the attempt of v creates. Each of those needs another label.
func Derive(v *rkcyv1.Visit, label string) (id txn.ID, secret []byte) {
	input := append(append(make([]byte, 0, 256), v.GetTxn().GetId()...), v.GetTxn().GetSecret()...)
	sum := sha256.Sum256(append(binary.BigEndian.AppendUint32(append(input, "derive"...), v.GetAttempt()), label...))
	// A recovery can make a scheduled call run again, at another time. The sagas that it starts must get the same ids as
	// before, because the keys of their external calls derive from those.
	timeMs := cmp.Or(DueMs(v.GetTxn()), EffectiveTimeMs(v))
	binary.BigEndian.PutUint64(id[:], uint64(timeMs)<<16)
	copy(id[6:], sum[16:])
	id[6], id[8] = id[6]&0x0f|derivedVersion<<4, id[8]&0x3f|0x80
	return id, sum[:16]
}

// derivedVersion is the UUID version of the ids that Derive returns. They otherwise have the layout of a UUIDv7.
const derivedVersion = 8

// WasScheduled reports whether id belongs to a scheduled call, or to the saga that one has started. The id tells,
// because it is all that a lock knows about its transaction.
func WasScheduled(id txn.ID) bool { return id[6]>>4 == derivedVersion }

// DueMs returns the time for which t was scheduled, or 0. Unlike Transaction.not_before_ms, it is not moved by
// a late start, a retry or the waits of a saga.
func DueMs(t *rkcyv1.Transaction) int64 {
	id := t.GetId()
	if t.GetEffectiveTimeMs() > t.GetSubmitTimeMs() || len(id) == len(txn.ID{}) && WasScheduled(txn.ID(id)) {
		return t.GetEffectiveTimeMs()
	}
	return 0
}

// ScheduledForMs returns the time for which the application has scheduled t, or 0 if it has not. Unlike DueMs, it survives
// a redrive, which gives t another id and another effective time.
func ScheduledForMs(t *rkcyv1.Transaction) int64 {
	if id, _ := IDFromBytes(t.GetId()); WasScheduled(id) {
		return t.GetEffectiveTimeMs()
	}
	return t.GetOriginalDueMs()
}

// schedulePayload returns the payload of txn.CommandSchedule.
func schedulePayload(name string, s txn.Step, outlives bool) (*rkcyv1.SchedulePayload, error) {
	if s.ReadOnly() {
		return nil, errors.New("the scheduled call is read-only, so it would have no effect")
	}
	// A client may have chosen the time. If its milliseconds overflowed, the call could start at once.
	if year := s.NotBefore.UTC().Year(); year < 1 || year > 9999 {
		return nil, fmt.Errorf("the call starts in the year %d; use one from 1 to 9999", year)
	}
	startMs := quantity.CeilUnixMs(s.NotBefore) // negative for the zero time, which means at once
	if s.IsExternal && s.Access != rkcyv1.Access_ACCESS_READ {
		return nil, errors.New("an external command can be scheduled only if it has the option best_effort; " +
			"schedule a saga that calls it")
	}
	p := &rkcyv1.SchedulePayload{Name: name, Call: &rkcyv1.Step{}, Saga: s.Saga, NotBeforeMs: max(startMs, 0), Outlives: outlives}
	s.Saga, s.NotBefore = false, time.Time{}
	payload, err := (*Scratch)(nil).EncodeStep(p.GetCall(), &s, s.IsExternal)
	if err != nil {
		return nil, errors.New(err.Message)
	}
	p.Call.Trusted = false // see Step.trusts_scheduled
	if payload != nil {    // a replay must produce the same bytes
		p.Call.Payload = codec.Canonical(payload.ProtoReflect().Type(), p.GetCall().GetPayload())
	}
	if s.IsExternal {
		delivery := codec.AppendTrusted(nil, &rkcyv1.Delivery{Call: p.GetCall()})
		p.Call, p.Saga = &rkcyv1.Step{Function: DeliveryFunction, Payload: delivery}, true
	}
	return p, nil
}

// scheduledCall is the payload of a step from txn.ScheduleCall.
type scheduledCall interface {
	ScheduledCall() (name string, call txn.Step, outlives bool)
}

// scheduledBy returns the step that s schedules, or the zero Step.
func scheduledBy(s *txn.Step) (call txn.Step) {
	if scheduled, ok := s.Payload.(scheduledCall); ok {
		_, call, _ = scheduled.ScheduledCall()
	}
	return call
}

// Trust marks out, which encodes s, as a call of a function of the system. A function that it calls or schedules keeps the
// rights that it has declared.
func Trust(out *rkcyv1.Step, s *txn.Step) {
	out.Trusted = s.Function == ""
	if s.Command == txn.CommandSchedule && scheduledBy(s).Function == "" {
		out.TrustsScheduled = true
	}
}

// DeliveryFunction is the name of the built-in saga that makes a scheduled call of a best-effort command. Its request is
// a Delivery. See docs/design/sagas.md#best-effort-calls.
const DeliveryFunction = "rkcy.Deliver"

// DeliveryOf returns the request of t if its function is DeliveryFunction, and nil otherwise.
func DeliveryOf(t *rkcyv1.Transaction) *rkcyv1.Delivery {
	if t.GetCall().GetFunction() != DeliveryFunction {
		return nil
	}
	d := &rkcyv1.Delivery{}
	if codec.Unmarshal(t.GetCall().GetPayload(), d) != nil {
		return nil
	}
	return d
}
