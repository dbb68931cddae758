package txnstate

import (
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestRestartDropsCallsAndKeepsAge(t *testing.T) {
	v := goodVisit()
	v.Hints, v.Mismatches = []*rkcyv1.Step{{Concern: "b", Key: "1"}}, 1
	before, got := proto.Clone(v), Restart(v)
	if want := (&rkcyv1.Visit{Txn: v.GetTxn(), Attempt: 2, Hints: v.GetHints(), Mismatches: 1}); !proto.Equal(got, want) ||
		!proto.Equal(v, before) {
		t.Errorf("%v restarts as %v", v, got)
	}
	younger := proto.CloneOf(v)
	younger.Txn.SubmitTimeMs++
	if !AgeOf(got).Older(AgeOf(younger)) || !AgeOf(v).Older(AgeOf(got)) {
		t.Error("an attempt must be older than a later transaction, and younger than its previous attempt")
	}
}

func TestResponses(t *testing.T) {
	v := goodVisit()
	v.Attempt, v.Txn.ReplyTo.Edge = 3, 9
	want := &rkcyv1.Response{TxnId: v.GetTxn().GetId(), Edge: 9, Attempts: 3, Function: "f", Value: []byte("v"), Version: 4}
	if got := Success(&rkcyv1.Response{}, v, &rkcyv1.StepResult{Value: []byte("v"), Version: 4}); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	want.Value, want.Version, want.Error = nil, 0, ErrorToProto(txn.Errorf(errcode.NotFound, "no").With(errdetail.Function, "f"))
	if got := Failure(v, txn.Errorf(errcode.NotFound, "no")); !proto.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestIsParticipant(t *testing.T) {
	v := &rkcyv1.Visit{Participants: []*rkcyv1.Participant{{Topic: "a", Partition: 1}}}
	if !IsParticipant(v, "a", 1) || IsParticipant(v, "a", 0) || IsParticipant(v, "b", 1) {
		t.Error("IsParticipant must match both topic and partition")
	}
}
