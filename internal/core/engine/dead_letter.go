package engine

import (
	"cmp"
	"fmt"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/driver"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// dispositionOf returns the disposition for the dead letter of a rejected message, given its visit. It tells
// operators what happened to the transaction.
func dispositionOf(v *rkcyv1.Visit) rkcyv1.Disposition {
	switch {
	case v == nil: // the record is not a visit, or not one that this program may interpret
		return rkcyv1.Disposition_DISPOSITION_UNREADABLE
	case txnstate.HasEffects(v) && txnstate.CheckVisit(v) != nil: // it is too damaged to run its compensations
		return rkcyv1.Disposition_DISPOSITION_PARTIALLY_UNDONE
	case txnstate.HasEffects(v): // it is intact, and only in the wrong partition; see rejectInvalid
		return rkcyv1.Disposition_DISPOSITION_UNFINISHED
	default:
		return dispositionWithoutEffect(v)
	}
}

// dispositionWithoutEffect returns the disposition of a transaction that ends without effect. It cannot be redriven if a
// client gets the error, because a redrive would double a retry with another key or with none.
func dispositionWithoutEffect(v *rkcyv1.Visit) rkcyv1.Disposition {
	// A schedule waits for the outcome like a client, but never repeats a run that has failed. A manual run cannot
	// replace it, because its request has another time.
	if txnstate.IsAccepted(v) || txnstate.IsFromSchedule(v.GetTxn()) {
		return rkcyv1.Disposition_DISPOSITION_ABORTED
	}
	return rkcyv1.Disposition_DISPOSITION_RETURNED
}

// deadLetterRecord copies an input record to the dead-letter topic.
func (o *output) deadLetterRecord(p *partition, r *logrecord.Record, disposition rkcyv1.Disposition, reason string) {
	o.env.stats.DeadLetters++
	o.env.cfg.Logger.Warn("record dead-lettered", "topic", r.Topic, "partition", r.Partition, "offset", r.Offset, "reason", reason)
	o.addDeadLetter(p, &rkcyv1.DeadLetter{
		Topic: r.Topic, Partition: r.Partition, Offset: r.Offset, Reason: reason,
		Key: r.Key, Value: r.Value, TimeMs: o.env.nowMs, Disposition: disposition, RecordTimeMs: max(quantity.FloorUnixMs(r.Time), 0),
	})
}

// deadLetterVisitRecord dead-letters the input record of a visit. If the visit has waited since, it builds the record again.
func (o *output) deadLetterVisitRecord(p *partition, v *rkcyv1.Visit, key, reason string) {
	if m := o.env.current; m != nil && m.visit == v {
		o.deadLetterRecord(p, m.encoded(), dispositionOf(v), reason)
		return
	}
	o.deadLetterRecord(p, &logrecord.Record{
		Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: o.origin.Offset, Time: o.origin.Time, Key: []byte(key),
		Value: marshal(&rkcyv1.ProcessRecord{Kind: &rkcyv1.ProcessRecord_Visit{Visit: v}}),
	}, dispositionOf(v), reason)
}

// attemptID identifies an attempt of a transaction. Unlike an rkcyv1.Attempt, it can be a map key.
type attemptID struct {
	id     txn.ID
	number uint32
}

func attemptOf(v *rkcyv1.Visit) attemptID {
	return attemptID{txn.ID(v.GetTxn().GetId()), v.GetAttempt()}
}

// deadLetterStep dead-letters a step whose handler or function has panicked, crashed or timed out, or accepted work that
// the platform gives up. The dead letter includes the transaction if it is safe to redrive. The caller must then reject
// the visit.
func (o *output) deadLetterStep(p *partition, v *rkcyv1.Visit, s *rkcyv1.Step, reason string) {
	if v.GetTxn().GetScheduled() != nil { // its driver writes the dead letter once the call is known not to be cancelled
		return
	}
	o.deadLettered = attemptOf(v)
	_, key := txnstate.Instance(v)
	key = cmp.Or(s.GetKey(), key) // a function has no key of its own
	letter := &rkcyv1.DeadLetter{
		Topic: p.tp.Topic, Partition: p.tp.Partition, Offset: p.offset, Reason: reason, TxnId: v.GetTxn().GetId(),
		Key: []byte(key), TimeMs: o.env.nowMs, Disposition: o.env.cfg.driverOf(v).Disposition(v),
	}
	if letter.GetDisposition() == rkcyv1.Disposition_DISPOSITION_ABORTED {
		letter.Disposition = dispositionWithoutEffect(v)
	}
	if letter.GetDisposition() == rkcyv1.Disposition_DISPOSITION_ABORTED { // no other can be redriven
		letter.Txn = v.GetTxn()
	}
	if proto.Size(letter.GetTxn())+proto.Size(s) > o.env.cfg.limits.record { // drop the step's payload
		s = &rkcyv1.Step{
			Function: s.GetFunction(), Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), Access: s.GetAccess(),
		}
	}
	letter.Value = marshal(s)
	o.env.stats.DeadLetters++
	o.addDeadLetter(p, letter)
}

// addDeadLetter emits a dead letter. It truncates or omits the parts that would make the record too large.
func (o *output) addDeadLetter(p *partition, letter *rkcyv1.DeadLetter) {
	letter.Key = letter.GetKey()[:min(len(letter.GetKey()), maxReasonBytes)]
	// The cut may have split a character, and a string that is not UTF-8 could not be serialized.
	letter.Reason = strings.ToValidUTF8(letter.GetReason()[:min(len(letter.GetReason()), maxReasonBytes)], "\uFFFD")
	if n := len(letter.GetValue()); n > o.env.cfg.limits.message() {
		letter.Value = nil
		letter.Reason += fmt.Sprintf(" (its %d bytes are omitted here; read them from the process topic)", n)
	}
	o.emit(&o.effects.Messages, p.concern.Topics.DeadLetter, 0, letter.GetKey(), marshal(letter))
}

// beginAttempt reports whether the code of a visit may run now. If so, crashTracker.endAttempt must follow.
func (x *executor) beginAttempt(p *partition, v *rkcyv1.Visit) bool {
	exhausted, held := x.crashes.beginAttempt(p, v)
	if exhausted != nil {
		x.deadLetterPoison(p, exhausted, v)
	}
	return exhausted == nil && !held
}

// deadLetterPoison dead-letters and rejects a visit that has repeatedly crashed its process, as if
// its unit had panicked.
func (x *executor) deadLetterPoison(p *partition, s *poisonCandidate, v *rkcyv1.Visit) {
	step := cmp.Or(txnstate.Unit(v), v.GetTxn().GetCall()) // a saga between its steps has no unit, and runs its own function
	code := "handler"
	if step.GetFunction() != "" {
		code = "function " + step.GetFunction() + ", or a handler that it calls,"
	}
	reason := fmt.Sprintf("%s crashed its process or timed out in %d attempts", code, s.attempts)
	x.env.cfg.Logger.Error("a handler or function crashed its process or timed out; the visit is dead-lettered", "txn_id", s.txn.String(),
		"function", step.GetFunction(), "concern", step.GetConcern(), "key", step.GetKey(),
		"command", step.GetCommand(), "attempts", s.attempts)
	x.deadLetterVisit(p, v, reason)
}

// deadLetterVisit dead-letters and rejects a visit whose code must not run again until it is fixed.
func (x *executor) deadLetterVisit(p *partition, v *rkcyv1.Visit, reason string) {
	step := cmp.Or(txnstate.Unit(v), v.GetTxn().GetCall())
	x.out.deadLetterStep(p, v, step, reason)
	x.fail(p, v, driver.Fatal, txnstate.StepError(txn.Errorf(errcode.Internal,
		"the %s; fix it, then repeat the request, redrive the dead letter or retry the saga", reason), step))
}
