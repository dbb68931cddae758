package push

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// track converts the records of one transaction into events. Records may arrive in any order,
// because partitions are read independently. Each visit carries the results of all earlier visits,
// so a late record adds nothing new.
type track struct {
	id      txn.ID
	results bool // include step results in events
	// resultType returns the name of a command's result message, or "" if it is unknown.
	resultType func(concern, command string) protoreflect.FullName

	steps     []*rkcyv1.Step // without payloads; nil until the first record is read
	shown     int            // number of leading steps that the client submitted
	visits    []*rkcyv1.VisitPlan
	early     []*entry // records read before the first record
	attempt   uint32
	reported  int // number of visits reported as done in this attempt
	undone    int // visits from this index on are reported as undone; -1 if not compensating
	count     uint64
	ended     bool
	noReplyTo bool // the transaction has no reply address, so no response is written
}

// An event's position has the attempt in its high bits and a counter in its low attemptBits bits.
// The final event uses the counter positionEnd, so it sorts after all others.
const (
	attemptBits = 16
	positionEnd = 1<<attemptBits - 1
)

func (t *track) take(e *entry) (out []*edgev1.TransactionEvent) {
	if t.ended {
		return nil
	}
	if e.first() {
		if t.steps != nil {
			return nil // duplicate
		}
		t.learn(e.visit)
		t.attempt, t.undone = 1, -1
		all := make([]*edgev1.EventStep, t.shown)
		for i := range all {
			all[i] = t.step(i, nil)
		}
		out = append(out, t.event(e, edgev1.TransactionEvent_ACCEPTED, all...))
		for _, early := range t.early {
			out = append(out, t.take(early)...)
		}
		t.early = nil
		return out
	}
	if t.steps == nil {
		t.early = append(t.early, e)
		return nil
	}
	if e.visit != nil {
		return t.visitEvents(e)
	}
	return t.responseEvents(e)
}

// outcome returns the final event of a transaction whose first record is unavailable.
func (t *track) outcome(e *entry) []*edgev1.TransactionEvent { return t.responseEvents(e) }

func (t *track) learn(v *rkcyv1.Visit) {
	t.steps, t.visits = v.GetTxn().GetSteps(), v.GetTxn().GetVisits()
	t.shown = len(t.steps)
	if n := int(v.GetTxn().GetSubmittedSteps()); n > 0 {
		t.shown = min(n, t.shown)
	}
	t.noReplyTo = v.GetTxn().GetReplyTo() == nil
}

// visitEvents returns events for the steps that ran, or were undone, before the visit e was written.
func (t *track) visitEvents(e *entry) (out []*edgev1.TransactionEvent) {
	v := e.visit
	if v.GetCheckIdempotency() || v.GetAttempt() < t.attempt {
		return nil
	}
	if v.GetAttempt() > t.attempt {
		t.attempt, t.reported, t.count, t.undone = v.GetAttempt(), 0, 0, -1
	}
	if len(v.GetTxn().GetSteps()) > len(t.steps) { // steps were added to enforce unique values
		t.learn(v)
	}
	if !protocol.Undoing(v) {
		for ; t.reported < min(int(v.GetVisit()), len(t.visits)); t.reported++ {
			out = append(out, t.done(e, t.reported, v.GetResults())...)
		}
		return out
	}
	at := protocol.PlanIndex(v)
	if t.undone < 0 {
		for ; t.reported < len(t.visits) && t.ran(t.reported, v.GetResults()); t.reported++ {
			out = append(out, t.done(e, t.reported, v.GetResults())...)
		}
		t.undone = at + 1
	}
	return append(out, t.undo(e, at+1)...)
}

func (t *track) ran(visit int, results []*rkcyv1.StepResult) bool {
	for _, i := range t.visits[visit].GetSteps() {
		if int(i) < len(results) && proto.Size(results[i]) > 0 {
			return true
		}
	}
	return false
}

func (t *track) done(e *entry, visit int, results []*rkcyv1.StepResult) (out []*edgev1.TransactionEvent) {
	for _, i := range t.visits[visit].GetSteps() {
		if int(i) < min(t.shown, len(results)) {
			out = append(out, t.event(e, edgev1.TransactionEvent_STEP_DONE, t.step(int(i), results[i])))
		}
	}
	return out
}

// undo returns events for the compensations of the visits from t.undone-1 down to the index down.
func (t *track) undo(e *entry, down int) (out []*edgev1.TransactionEvent) {
	for ; t.undone > down; t.undone-- {
		for _, i := range t.visits[t.undone-1].GetSteps() {
			if int(i) < t.shown && t.steps[i].GetCompensation() != "" {
				out = append(out, t.event(e, edgev1.TransactionEvent_STEP_UNDONE, t.step(int(i), nil)))
			}
		}
	}
	return out
}

func (t *track) step(i int, r *rkcyv1.StepResult) *edgev1.EventStep {
	s := t.steps[i]
	out := &edgev1.EventStep{
		Index: uint32(i), Concern: s.GetConcern(), Key: s.GetKey(), Command: s.GetCommand(), //nolint:gosec // < txnplan.MaxSteps
		Version: r.GetVersion(), Skipped: r.GetSkipped(),
	}
	if name := t.resultType(s.GetConcern(), s.GetCommand()); r != nil && t.results && name != "" && !r.GetSkipped() {
		out.Result = &anypb.Any{TypeUrl: "type.googleapis.com/" + string(name), Value: r.GetValue()}
	}
	return out
}

// responseEvents returns the events for a response. These include the steps not reported yet, since
// visits that run on the same worker leave no record in a process topic.
func (t *track) responseEvents(e *entry) (out []*edgev1.TransactionEvent) {
	r := e.response
	repeat := len(r.GetOriginalTxnId()) > 0
	kind := edgev1.TransactionEvent_COMMITTED
	var steps []*edgev1.EventStep
	switch {
	case r.GetError() == nil:
		if n := r.GetAttempts(); n > t.attempt && !repeat {
			t.attempt, t.reported, t.count = n, 0, 0
		}
		for ; !repeat && t.reported < len(t.visits); t.reported++ {
			out = append(out, t.done(e, t.reported, r.GetResults())...)
		}
		for i := range min(t.shown, len(r.GetResults())) {
			steps = append(steps, t.step(i, r.GetResults()[i]))
		}
	case stuck(r):
		kind = edgev1.TransactionEvent_STUCK
	default:
		kind = edgev1.TransactionEvent_ABORTED
		if r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaCompensated {
			out = t.undo(e, 0)
		}
	}
	t.ended = kind != edgev1.TransactionEvent_STUCK
	last := t.event(e, kind, steps...)
	last.Error = r.GetError()
	if id, err := protocol.IDFromBytes(r.GetOriginalTxnId()); err == nil {
		last.OriginalTxnId = id.String()
	}
	return append(out, last)
}

func (t *track) event(e *entry, kind edgev1.TransactionEvent_Kind, steps ...*edgev1.EventStep) *edgev1.TransactionEvent {
	t.count++
	at := min(t.count, positionEnd-1)
	if t.ended {
		at = positionEnd
	}
	return &edgev1.TransactionEvent{
		Kind: kind, TxnId: t.id.String(), Position: uint64(t.attempt)<<attemptBits | at, Time: timestamppb.New(e.time), Attempt: t.attempt, Steps: steps,
	}
}
