package submit

import (
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// PauseGate is a router that keeps transactions on paused partitions from using up an edge's
// capacity. Once half of the capacity is in use, it rejects such transactions, which leaves the
// other half for partitions that are running.
type PauseGate struct {
	txnstate.Router
	// Pause returns the operation that paused a partition, or nil.
	Pause func(concern string, partition int32) *rkcyv1.Operation
	// InFlight returns the number of transactions that are waiting for a response.
	InFlight func() int
	// MaxInFlight is the capacity of the edge.
	MaxInFlight int
}

// Route implements txnstate.Router.
func (g *PauseGate) Route(concern, key string) (topic string, partition int32, err error) {
	topic, partition, err = g.Router.Route(concern, key)
	if err != nil {
		return topic, partition, err
	}
	if op := g.Pause(concern, partition); op != nil && g.InFlight() >= g.MaxInFlight/2 {
		since := time.UnixMilli(op.GetTimeMs()).UTC().Format(time.RFC3339)
		return "", 0, txn.Errorf(errcode.Unavailable,
			"Concern %s was paused by %s at %s (%s), and too many transactions are already waiting; nothing was submitted",
			concern, op.GetAuthor(), since, op.GetReason()).With(errdetail.Concern, concern)
	}
	return topic, partition, nil
}
