// Package txntest provides steps and a router for testing the protocol and the client.
package txntest

import (
	"github.com/rocketcycle/rocketcycle/pkg/rkcyimpl"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// OneTopic is a router that sends every key of the Concern "thing" to one partition.
type OneTopic struct{}

func (OneTopic) Route(concern, _ string) (string, int32, error) {
	if concern != "thing" {
		return "", 0, txn.Errorf(errcode.Unimplemented, "no Concern %q", concern)
	}
	return "things", 1, nil
}

func (OneTopic) IdempotencyCoordinator() string { return "thing" }

// Thing returns a write step with the given command and key on the Concern "thing". Its payload and result are
// Visit messages, only because that type is at hand.
func Thing(command, key string) txn.TypedStep[*rkcyv1.Visit] {
	return rkcyimpl.NewStep("thing", key, command, rkcyv1.Access_ACCESS_WRITE, &rkcyv1.Visit{Attempt: 1},
		func() *rkcyv1.Visit { return &rkcyv1.Visit{} })
}
