package txnstate

import (
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestFailureIsSharedUnlessMembershipIsUnreadable(t *testing.T) {
	user := func(name string) txn.Caller { return txn.Caller{ID: "user:" + name, Name: name, EndUser: true} }
	outstanding := func(name string) *rkcyv1.Step {
		s := &rkcyv1.Step{Concern: "member", Key: txn.JoinKey("acme", name), Command: txnctx.CommandRole}
		if name != "ann" { // she is the leader
			s.Payload, s.Owner = []byte(name), OwnerOf("member", txn.JoinKey("acme", "ann"))
		}
		return s
	}
	read := func(name string) *rkcyv1.Step {
		s := outstanding(name)
		s.Result = &rkcyv1.StepResult{Value: txnctx.RoleResult("VIEWER", "")}
		return s
	}
	board := &rkcyv1.Step{Concern: "board", Key: "acme", Command: txn.CommandRead}
	closed := txn.Errorf(errcode.FailedPrecondition, "the draft has not begun")
	unreadable := txn.Errorf(errcode.Internal, "the row cannot be read").With(errdetail.ErrorID, "1")

	// No run reads the role of Mallory, whose name does not fit the key of a membership.
	for _, c := range []struct {
		name   string
		steps  []*rkcyv1.Step
		target *rkcyv1.Step
		err    *txn.Error
		shared bool
	}{
		{"decision of the function", []*rkcyv1.Step{read("ann"), read("bob")}, read("bob"), closed, true},
		{"row that all need", []*rkcyv1.Step{read("ann"), read("bob"), board}, board, unreadable, true},
		{"membership of the leader", []*rkcyv1.Step{outstanding("ann")}, outstanding("ann"), unreadable, false},
		{"membership at which an attempt starts", nil, outstanding("ann"), unreadable, false},
		{"membership of a sharer", []*rkcyv1.Step{read("ann"), outstanding("bob")}, outstanding("bob"), unreadable, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			audience := Audience{Leader: user("ann"), Sharers: []string{"bob", "mallory"}}
			run := &rkcyv1.Transaction{Call: &rkcyv1.Step{Function: "board"}, Live: rkcyv1.LiveRun_LIVE_RUN_ONCE, Sharers: audience.Sharers}
			SetCaller(run, audience.Leader)
			r := Failure(&rkcyv1.Visit{Txn: run, Attempt: 1, Steps: c.steps, Target: Hint(c.target)}, c.err)

			isOutcome := !audience.MayHaveCaused(ErrorFromProto(r.GetError()), r.GetReads())
			for _, name := range []string{"ann", "bob"} {
				if gets := isOutcome && audience.Includes(user(name), r.GetReads()); gets != c.shared {
					t.Errorf("%s gets the error: %v, want %v", name, gets, c.shared)
				}
			}
		})
	}
}
