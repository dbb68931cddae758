package txntest

import (
	"context"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// A processor delays a transaction before a retry, and when a scheduled call starts a saga. Clients cannot. This file
// makes such a transaction directly, so that a test of timers, cancellation or recovery needs no outage to get one.

// NewTransaction is like txnstate.NewTransaction, but delays the transaction if s has a start time.
func NewTransaction(id txn.ID, s txn.Step, now, deadline time.Time) (*rkcyv1.Transaction, error) {
	start := s.NotBefore
	s.NotBefore = time.Time{}
	t, err := txnstate.NewTransaction(id, s, now, deadline)
	if err == nil {
		delay(t, start)
	}
	return t, err
}

// delay makes t start at the given time, unless that is zero. Its timeout counts from then.
func delay(t *rkcyv1.Transaction, start time.Time) {
	if start.IsZero() {
		return
	}
	t.NotBeforeMs = quantity.CeilUnixMs(start)
	t.EffectiveTimeMs = max(t.GetSubmitTimeMs(), t.GetNotBeforeMs())
	t.DeadlineMs += t.GetEffectiveTimeMs() - t.GetSubmitTimeMs()
}

type startKey struct{}

// StartingAt returns a context in which a Delayer delays transactions until the given time.
func StartingAt(ctx context.Context, start time.Time) context.Context {
	return context.WithValue(ctx, startKey{}, start)
}

// Delayer is a txnsubmit.Sender that honors StartingAt.
type Delayer struct {
	Next interface {
		Send(ctx context.Context, topic string, partition int32, key, value []byte) error
	}
}

// Send implements txnsubmit.Sender.
func (d Delayer) Send(ctx context.Context, topic string, partition int32, key, value []byte) (err error) {
	if start, ok := ctx.Value(startKey{}).(time.Time); ok {
		r := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(value, r); err != nil {
			return err
		}
		delay(r.GetVisit().GetTxn(), start)
		if value, err = proto.Marshal(r); err != nil {
			return err
		}
	}
	return d.Next.Send(ctx, topic, partition, key, value)
}
