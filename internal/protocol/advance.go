// Package protocol defines how a transaction moves from visit to visit.
//
// Advance, Reject and Die compute the transitions of the state machine below, shown for an isolated
// transaction. They are pure: they use no clock, I/O or goroutines.
//
//	submit ─► visit 0 ─ prepared ─► visit 1 ─ … ─► last visit ─► committed
//	             │  ▲                  │
//	   conflict: │  │ conflict: die    │ handler error, deadline, cancel
//	   wait ◄────┘  └── attempt + 1 ◄──┤
//	                                   └─► aborted
package protocol

import (
	"slices"

	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/rocketcycle/rocketcycle/internal/protocol/txnplan"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Transition holds the effects of the end of a visit. They are committed atomically, in one batch.
type Transition struct {
	// Next is the next visit to send, or nil if the attempt has ended.
	Next *rkcyv1.Visit
	// Restart is the first visit of the next attempt. It is sent once the lock on which this
	// attempt died has been released.
	Restart *rkcyv1.Visit
	// Resolve lists the participants that must receive a marker.
	Resolve []*rkcyv1.Participant
	// Commit selects commit markers; otherwise the markers are abort markers.
	Commit bool
	// Stuck is true for a saga whose compensation keeps failing. Its submitter gets a response, but the
	// saga has not ended.
	Stuck bool
	// Response is the response to the submitter, or nil if the transaction continues.
	Response *rkcyv1.Response
}

// Advance returns the transition after all steps of v have succeeded. The results argument holds
// the transaction's results so far, by step index. The visit ran in the given partition, and held
// is true if the transaction keeps a lock there when it continues. Advance does not modify v.
//
// The last visit is the commit point. The markers for all participants are committed together with
// the response, and are sent before it. Any request that a client sends after receiving the
// response therefore follows the markers in the log.
func Advance(v *rkcyv1.Visit, results []*rkcyv1.StepResult, at *rkcyv1.Participant, held bool) Transition {
	if IsLast(v) {
		return Transition{
			Resolve:  v.GetParticipants(),
			Commit:   true,
			Response: response(v, &rkcyv1.Response{Results: results[:submitted(v.GetTxn(), len(results))]}),
		}
	}
	next := &rkcyv1.Visit{
		Txn:          v.GetTxn(),
		Attempt:      v.GetAttempt(),
		Visit:        v.GetVisit() + 1,
		Results:      results,
		Participants: v.GetParticipants(),
	}
	if held && !IsParticipant(v, at.GetTopic(), at.GetPartition()) {
		next.Participants = append(slices.Clone(v.GetParticipants()), at)
	}
	return Transition{Next: next}
}

// Reject returns the transition for a visit that failed, because a handler returned an error, the
// deadline passed or a limit was reached.
//
// An isolated transaction aborts, and its participants discard their write intents. A saga starts
// to run its compensations. They include the failed visit if it has a result, which happens for an
// external call that may have taken effect.
func Reject(v *rkcyv1.Visit, err *txn.Error) Transition {
	if txnplan.IsSaga(v.GetTxn()) {
		err = atStep(v, err)
	}
	if txnplan.IsSaga(v.GetTxn()) && !v.GetCheckIdempotency() && len(v.GetResults()) > 0 {
		last := PlanIndex(v) - 1
		if !Undoing(v) && v.GetResults()[StepsOf(v)[0]].GetVersion() > 0 {
			last++
		}
		if next := nextUndo(v, last, err.ToProto()); next != nil {
			return Transition{Next: next}
		}
	}
	return Transition{
		Resolve:  v.GetParticipants(),
		Response: response(v, &rkcyv1.Response{Error: withDetails(err.ToProto(), keptDetails(v))}),
	}
}

// Die returns the transition for a transaction that loses a conflict under wait-die. Its
// participants discard their write intents, and it restarts with its original age.
func Die(v *rkcyv1.Visit) Transition {
	return Transition{
		Resolve: v.GetParticipants(),
		Restart: &rkcyv1.Visit{Txn: Submitted(v.GetTxn()), Attempt: v.GetAttempt() + 1},
	}
}

// Submitted returns t as the client submitted it, without the steps that processors added to
// enforce constraints. Those steps depend on the state that one attempt saw, so a restart must drop
// them.
func Submitted(t *rkcyv1.Transaction) *rkcyv1.Transaction {
	n := submitted(t, len(t.GetSteps()))
	if n == len(t.GetSteps()) {
		return t
	}
	return WithPlan(t, slices.Clip(t.GetSteps()[:n]), slices.DeleteFunc(slices.Clone(t.GetVisits()), func(p *rkcyv1.VisitPlan) bool {
		return int(p.GetSteps()[0]) >= n
	}), 0)
}

// WithPlan returns a shallow copy of t with the given steps and visits. The submitted argument is
// the number of leading steps that came from the client, or 0 if all did. All other fields are
// preserved, including unknown ones.
func WithPlan(t *rkcyv1.Transaction, steps []*rkcyv1.Step, visits []*rkcyv1.VisitPlan, submitted uint32) *rkcyv1.Transaction {
	out := &rkcyv1.Transaction{}
	to := out.ProtoReflect()
	t.ProtoReflect().Range(func(fd protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		to.Set(fd, v) // safe to share, since transactions are immutable
		return true
	})
	to.SetUnknown(t.ProtoReflect().GetUnknown())
	out.Steps, out.Visits, out.SubmittedSteps = steps, visits, submitted
	return out
}

func submitted(t *rkcyv1.Transaction, all int) int {
	if n := int(t.GetSubmittedSteps()); n > 0 && n < all {
		return n
	}
	return all
}

// IsParticipant reports whether the transaction of v holds a lock in the given partition.
func IsParticipant(v *rkcyv1.Visit, topic string, partition int32) bool {
	return slices.ContainsFunc(v.GetParticipants(), func(p *rkcyv1.Participant) bool {
		return p.GetPartition() == partition && p.GetTopic() == topic
	})
}

func response(v *rkcyv1.Visit, r *rkcyv1.Response) *rkcyv1.Response {
	r.TxnId = v.GetTxn().GetId()
	r.Edge = v.GetTxn().GetReplyTo().GetEdge()
	r.Attempts = v.GetAttempt()
	return r
}
