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

// track makes events of the records of one transaction, in whatever order it gets
// them: partitions are not read in step. A visit carries the results of all visits
// before it, so what is read late has been told already.
type track struct {
	id      txn.ID
	results bool // are wanted
	// resultType names the message that a command returns; "" if it is not known.
	resultType func(concern, command string) protoreflect.FullName

	steps   []*rkcyv1.Step // without payloads; nil: its first record was not read
	shown   int            // of them: those that were submitted
	visits  []*rkcyv1.VisitPlan
	early   []*entry // read before the first record
	attempt uint32
	told    int // visits that have run, in this attempt
	undone  int // the compensations of visits from here on have run; -1: it is not undone
	count   uint64
	ended   bool
	unheard bool // nobody is told of its end
}

// Positions. Those of an attempt follow each other; the end is behind them all.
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
			return nil // it is read again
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
		return t.visited(e)
	}
	return t.answered(e)
}

// outcome tells how a transaction ended whose first record cannot be had.
func (t *track) outcome(e *entry) []*edgev1.TransactionEvent { return t.answered(e) }

func (t *track) learn(v *rkcyv1.Visit) {
	t.steps, t.visits = v.GetTxn().GetSteps(), v.GetTxn().GetVisits()
	t.shown = len(t.steps)
	if n := int(v.GetTxn().GetSubmittedSteps()); n > 0 {
		t.shown = min(n, t.shown)
	}
	t.unheard = v.GetTxn().GetReplyTo() == nil
}

// visited tells of the steps that had run when the transaction moved on.
func (t *track) visited(e *entry) (out []*edgev1.TransactionEvent) {
	v := e.visit
	if v.GetClaim() || v.GetAttempt() < t.attempt {
		return nil
	}
	if v.GetAttempt() > t.attempt {
		t.attempt, t.told, t.count, t.undone = v.GetAttempt(), 0, 0, -1
	}
	if len(v.GetTxn().GetSteps()) > len(t.steps) { // with what keeps values unique
		t.learn(v)
	}
	if !protocol.Undoing(v) {
		for ; t.told < min(int(v.GetVisit()), len(t.visits)); t.told++ {
			out = append(out, t.done(e, t.told, v.GetResults())...)
		}
		return out
	}
	at := protocol.PlanIndex(v)
	if t.undone < 0 {
		for ; t.told < len(t.visits) && t.ran(t.told, v.GetResults()); t.told++ {
			out = append(out, t.done(e, t.told, v.GetResults())...)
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

// undo tells of the compensations of the visits down to one.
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

// answered tells of the response. Steps that ran where the transaction was have no
// record of their own, so that they are told of now.
func (t *track) answered(e *entry) (out []*edgev1.TransactionEvent) {
	r := e.response
	repeat := len(r.GetOriginalTxnId()) > 0
	kind := edgev1.TransactionEvent_COMMITTED
	var steps []*edgev1.EventStep
	switch {
	case r.GetError() == nil:
		if n := r.GetAttempts(); n > t.attempt && !repeat {
			t.attempt, t.told, t.count = n, 0, 0
		}
		for ; !repeat && t.told < len(t.visits); t.told++ {
			out = append(out, t.done(e, t.told, r.GetResults())...)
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
