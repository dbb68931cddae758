package txnlog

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

// Progress converts the visits and responses of one transaction into events for a client. Entries
// may arrive in any order, because partitions are read independently. Each visit carries the
// results of all earlier visits, so a late entry adds nothing new.
//
// Events cannot be retracted. Progress therefore treats the first final response as the outcome, as
// the submitter does, even if a response of a higher rank follows.
type Progress struct {
	ID txn.ID
	// ResultType returns the name of a command's result message, or "" if it is unknown. If
	// ResultType is nil, events contain no step results.
	ResultType func(concern, command string) protoreflect.FullName

	outcome   Outcome
	started   bool       // the first record has been applied
	steps     []stepInfo // all steps, including those that a processor added
	shown     int        // number of leading steps that the client submitted
	visits    []*rkcyv1.VisitPlan
	early     []*Entry // entries that arrived before the first record
	attempt   uint32
	reported  int    // number of visits reported as done in this attempt
	undone    int    // visits from this index on have been reported as undone; -1 unless the saga is compensating
	count     uint64 // number of events in this attempt
	noReplyTo bool
}

// stepInfo is the part of a step that events need.
type stepInfo struct {
	concern, key, command string
	compensable           bool
}

// An event's position has the attempt in its high bits and a counter in its low attemptBits bits.
// The final event uses the counter positionEnd, so it sorts after all others.
const (
	attemptBits = 16
	positionEnd = 1<<attemptBits - 1
)

// Ended reports whether the final event has been returned.
func (p *Progress) Ended() bool { return p.outcome.Rank().Final() }

// NoResponse reports whether the transaction has no reply address, so that no response will be
// written.
func (p *Progress) NoResponse() bool { return p.noReplyTo }

// Apply returns the events that follow from an entry. It returns none until it has been given the
// transaction's first record.
func (p *Progress) Apply(e *Entry) (out []*edgev1.TransactionEvent) {
	switch {
	case p.Ended():
	case e.First():
		if !p.started {
			return p.start(e)
		}
	case !p.started:
		p.early = append(p.early, e)
	case e.Visit != nil:
		return p.visitEvents(e)
	case e.Response != nil && p.outcome.Add(e.Response, e.Time):
		return p.responseEvents(e)
	}
	return nil
}

// start handles e, the transaction's first record. It returns the ACCEPTED event, followed by the
// events for any entries that arrived out of order and were buffered.
func (p *Progress) start(e *Entry) []*edgev1.TransactionEvent {
	p.learn(e.Visit)
	p.started, p.attempt, p.undone = true, 1, -1
	all := make([]*edgev1.EventStep, p.shown)
	for i := range all {
		all[i] = p.step(i, nil)
	}
	out := []*edgev1.TransactionEvent{p.event(e, edgev1.TransactionEvent_ACCEPTED, all...)}
	for _, early := range p.early {
		out = append(out, p.Apply(early)...)
	}
	p.early = nil
	return out
}

// FinalEvent returns the last event of a transaction whose first record is unavailable, so that its
// steps are unknown. o must have a final response.
func FinalEvent(id txn.ID, o Outcome) *edgev1.TransactionEvent {
	p := &Progress{ID: id}
	return p.responseEvents(&Entry{Time: o.Time, Response: o.Response})[0]
}

func (p *Progress) learn(v *rkcyv1.Visit) {
	p.steps, p.visits = nil, v.GetTxn().GetVisits()
	for _, s := range v.GetTxn().GetSteps() {
		p.steps = append(p.steps, stepInfo{s.GetConcern(), s.GetKey(), s.GetCommand(), s.GetCompensation() != ""})
	}
	p.shown = len(p.steps)
	if n := int(v.GetTxn().GetSubmittedSteps()); n > 0 {
		p.shown = min(n, p.shown)
	}
	p.noReplyTo = v.GetTxn().GetReplyTo() == nil
}

// visitEvents handles e, an entry that holds a visit. It returns events for the steps that ran, or were
// compensated, before that visit was written to the log, and that have not been reported yet.
func (p *Progress) visitEvents(e *Entry) (out []*edgev1.TransactionEvent) {
	v := e.Visit
	if v.GetCheckIdempotency() || v.GetAttempt() < p.attempt {
		return nil
	}
	if v.GetAttempt() > p.attempt {
		p.attempt, p.reported, p.count, p.undone = v.GetAttempt(), 0, 0, -1
	}
	if len(v.GetTxn().GetSteps()) > len(p.steps) { // steps were added to enforce unique values
		p.learn(v)
	}
	if !protocol.Undoing(v) {
		for ; p.reported < min(int(v.GetVisit()), len(p.visits)); p.reported++ {
			out = append(out, p.done(e, p.reported, v.GetResults())...)
		}
		return out
	}
	at := protocol.PlanIndex(v)
	if p.undone < 0 {
		for ; p.reported < len(p.visits) && p.ran(p.reported, v.GetResults()); p.reported++ {
			out = append(out, p.done(e, p.reported, v.GetResults())...)
		}
		p.undone = at + 1
	}
	return append(out, p.undo(e, at+1)...)
}

func (p *Progress) ran(visit int, results []*rkcyv1.StepResult) bool {
	for _, i := range p.visits[visit].GetSteps() {
		if int(i) < len(results) && proto.Size(results[i]) > 0 {
			return true
		}
	}
	return false
}

func (p *Progress) done(e *Entry, visit int, results []*rkcyv1.StepResult) (out []*edgev1.TransactionEvent) {
	for _, i := range p.visits[visit].GetSteps() {
		if int(i) < min(p.shown, len(results)) {
			out = append(out, p.event(e, edgev1.TransactionEvent_STEP_DONE, p.step(int(i), results[i])))
		}
	}
	return out
}

// undo returns events for the compensation of visits, in reverse order. It starts at the visit with
// index p.undone-1 and stops after the visit with the given index.
func (p *Progress) undo(e *Entry, down int) (out []*edgev1.TransactionEvent) {
	for ; p.undone > down; p.undone-- {
		for _, i := range p.visits[p.undone-1].GetSteps() {
			if int(i) < p.shown && p.steps[i].compensable {
				out = append(out, p.event(e, edgev1.TransactionEvent_STEP_UNDONE, p.step(int(i), nil)))
			}
		}
	}
	return out
}

func (p *Progress) step(i int, r *rkcyv1.StepResult) *edgev1.EventStep {
	s := p.steps[i]
	out := &edgev1.EventStep{
		Index: uint32(i), Concern: s.concern, Key: s.key, Command: s.command, //nolint:gosec // the value is below txnplan.MaxSteps
		Version: r.GetVersion(), Skipped: r.GetSkipped(),
	}
	if r == nil || r.GetSkipped() || p.ResultType == nil {
		return out
	}
	if name := p.ResultType(s.concern, s.command); name != "" {
		out.Result = &anypb.Any{TypeUrl: "type.googleapis.com/" + string(name), Value: r.GetValue()}
	}
	return out
}

// responseEvents returns the events for a response. These include the steps not reported yet, since
// visits that run on the same worker leave no record in a process topic.
func (p *Progress) responseEvents(e *Entry) (out []*edgev1.TransactionEvent) {
	r := e.Response
	repeat := isRepeat(r)
	kind := edgev1.TransactionEvent_COMMITTED
	var steps []*edgev1.EventStep
	switch RankOf(r) {
	case RankCommitted:
		if n := r.GetAttempts(); n > p.attempt && !repeat {
			p.attempt, p.reported, p.count = n, 0, 0
		}
		for ; !repeat && p.reported < len(p.visits); p.reported++ {
			out = append(out, p.done(e, p.reported, r.GetResults())...)
		}
		for i := range min(p.shown, len(r.GetResults())) {
			steps = append(steps, p.step(i, r.GetResults()[i]))
		}
	case RankStuck:
		kind = edgev1.TransactionEvent_STUCK
	default:
		kind = edgev1.TransactionEvent_ABORTED
		if r.GetError().GetDetails()[errdetail.Saga] == errdetail.SagaCompensated {
			out = p.undo(e, 0)
		}
	}
	last := p.event(e, kind, steps...)
	last.Error = r.GetError()
	if id, err := protocol.IDFromBytes(r.GetOriginalTxnId()); err == nil {
		last.OriginalTxnId = id.String()
	}
	return append(out, last)
}

func (p *Progress) event(e *Entry, kind edgev1.TransactionEvent_Kind, steps ...*edgev1.EventStep) *edgev1.TransactionEvent {
	p.count++
	at := min(p.count, positionEnd-1)
	if kind == edgev1.TransactionEvent_COMMITTED || kind == edgev1.TransactionEvent_ABORTED {
		at = positionEnd
	}
	return &edgev1.TransactionEvent{
		Kind: kind, TxnId: p.ID.String(), Position: uint64(p.attempt)<<attemptBits | at, Time: timestamppb.New(e.Time), Attempt: p.attempt, Steps: steps,
	}
}
