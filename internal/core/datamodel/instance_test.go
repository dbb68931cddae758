package datamodel

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/typepb"

	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

func TestOnlyCompensationsAndRepairsWriteAnyOfNewerRelease(t *testing.T) {
	s := &Concern{Definition: rkcyimpl.Concern{Name: "option", KeyOf: func(proto.Message) string { return "k" }}}
	instance := &typepb.Option{Value: &anypb.Any{TypeUrl: "x/newer.Type"}}
	command := &rkcyv1.Step{Key: "k", Command: "Credit"}
	repair := &rkcyv1.Step{Key: "k", Command: txnstate.CommandRepair, Precondition: &rkcyv1.Precondition{}}
	for name, c := range map[string]struct {
		step    *rkcyv1.Step
		saga    *rkcyv1.Saga
		refused bool
	}{
		"command":      {step: command, refused: true},
		"compensation": {step: command, saga: &rkcyv1.Saga{Undo: &rkcyv1.Error{}}},
		"repair":       {step: repair},
	} {
		_, _, err := s.encode(&modelapi.Call{
			Visit: &rkcyv1.Visit{Txn: &rkcyv1.Transaction{Call: c.step}, Saga: c.saga}, Step: c.step,
			Instance: &modelapi.Copy{}, Limits: modelapi.Limits{Instance: 1000}, Scratch: &txnstate.Scratch{},
		}, instance)
		if (err != nil) != c.refused {
			t.Errorf("%s: got %v; want a refusal: %t", name, err, c.refused)
		}
	}
}
