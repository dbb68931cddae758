// Package txnstate defines the state of a transaction as it moves from visit to visit.
//
// A Visit carries all of that state. Its unit is the step that runs atomically: the call of an isolated
// transaction, or the current step of a saga. A unit passes through the states below. The functions of this
// package use no clock, I/O or goroutines.
//
//	start ─► visit ─ calls outstanding ─► visit ─ … ─► the function returns ─► committed
//	           │  ▲                         │
//	 conflict: │  │ conflict: die           │ error, deadline, cancel
//	 wait ◄────┘  └── attempt + 1 ◄─────────┤
//	                                        └─► aborted
package txnstate

import (
	"slices"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Restart returns the first visit of the next attempt of v's unit. The caller must release the locks of v. A
// saga keeps its completed steps, which the result shares with v.
func Restart(v *rkcyv1.Visit) *rkcyv1.Visit {
	if IsSaga(v.GetTxn()) && !HasEffects(v) && Unit(v).GetFunction() == "" {
		return &rkcyv1.Visit{Txn: v.GetTxn(), Attempt: v.GetAttempt() + 1, Target: Placement(v)}
	}
	next := Resumable(v)
	next.Attempt++
	// The ID of a change includes its visit number, so a saga, whose earlier steps have committed, must not reuse one.
	if next.GetSaga() != nil {
		next.Visit++
	} else {
		next.Visit = 0
	}
	return next
}

// Resumable returns v as it was before its unit took any lock. A recovery resumes from that state, because it
// has neither the locks nor their write intents.
func Resumable(v *rkcyv1.Visit) *rkcyv1.Visit {
	out := &rkcyv1.Visit{
		Txn: v.GetTxn(), Attempt: v.GetAttempt(), Visit: v.GetVisit(), Saga: v.GetSaga(),
		Hints: v.GetHints(), HotHints: v.GetHotHints(), Upgrades: v.GetUpgrades(), Reloads: v.GetReloads(), Mismatches: v.GetMismatches(),
	}
	if v.GetSaga() != nil {
		out.Target, out.Tries = Placement(v), v.GetTries()
	} else if len(v.GetHints()) == 0 && v.GetTxn().GetCall().GetFunction() != "" {
		out.Target = Placement(v)
	}
	return out
}

// Placement returns a target that keeps a transaction in the partition of v, without using an instance.
func Placement(v *rkcyv1.Visit) *rkcyv1.Step { return Place(Instance(v)) }

// IsParticipant reports whether the transaction of v holds a lock in the given partition.
func IsParticipant(v *rkcyv1.Visit, topic string, partition int32) bool {
	return containsPartition(v.GetParticipants(), topic, partition)
}

// AddTurn notes that the transaction of v has got a turn in a partition.
func AddTurn(v *rkcyv1.Visit, at *rkcyv1.Participant) {
	if !containsPartition(v.GetTurns(), at.GetTopic(), at.GetPartition()) {
		v.Turns = append(v.Turns, at)
	}
}

func containsPartition(list []*rkcyv1.Participant, topic string, partition int32) bool {
	return slices.ContainsFunc(list, func(p *rkcyv1.Participant) bool {
		return p.GetPartition() == partition && p.GetTopic() == topic
	})
}

// Success makes r the response of a transaction that has committed with the given result, and returns it.
func Success(r *rkcyv1.Response, v *rkcyv1.Visit, result *rkcyv1.StepResult) *rkcyv1.Response {
	*r = rkcyv1.Response{}
	r.Value, r.Version = result.GetValue(), result.GetVersion()
	return response(v, r)
}

// Failure returns the response of a transaction that has failed, and has nothing to compensate.
func Failure(v *rkcyv1.Visit, err *txn.Error) *rkcyv1.Response {
	return response(v, &rkcyv1.Response{Error: AddDetails(ErrorToProto(err), failureDetails(v))})
}

func response(v *rkcyv1.Visit, r *rkcyv1.Response) *rkcyv1.Response {
	t := v.Txn
	call := t.Call
	if call == nil { // the visit is invalid
		call = &rkcyv1.Step{}
	}
	r.TxnId, r.Edge = t.Id, t.ReplyTo.GetEdge()
	if HasUserRights(t) {
		r.Submitter = Submitter(CallerOf(t))
		concealError(v, r)
	} else if call.Function != "" && t.CallerName != "" && !t.System {
		r.Submitter = StaffSubmitter(CallerOf(t))
	}
	if IsLive(t) {
		r.Reads = readSetOf(v)
		if lacksMembership(v, r.Error) { // another caller's run might not have needed that row
			r.Reads.Caller = true
		}
	}
	r.Function, r.Concern, r.Command = call.Function, call.Concern, call.Command
	r.AsCaller = call.AsCaller && t.EndUser
	r.Attempts = v.Attempt
	if IsSaga(t) && v.Attempt > 1 { // its attempt number counts steps too
		r.Attempts, r.SagaAttempt = 1, v.Attempt
	}
	for _, c := range v.Saga.GetCommits() {
		if !slices.ContainsFunc(r.Commits, func(m *rkcyv1.Marker) bool { return m.GetAttempt() == c.GetMarker().GetAttempt() }) {
			r.Commits = append(r.Commits, c.GetMarker())
		}
	}
	return r
}
