package txnsubmit

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// RunLive is like Run for one run of a live query, which must be read-only. It also returns what the run has read, even
// if that has failed. The read set is nil if no processor has responded.
func (c *Client) RunLive(ctx context.Context, s txn.Step, why rkcyv1.LiveRun) (*txn.Result, *rkcyv1.ReadSet, error) {
	b := newBlockedCall()
	result, err := c.await(ctx, b, s, waitMode{live: why, sharers: txnctx.SharersOf(ctx)})
	// The response may have arrived just after ctx ended. Its read set does not belong to that error.
	if ctx.Err() != nil && err != nil {
		return nil, nil, unknownOutcome(ctx.Err(), b.id)
	}
	return result, b.received().GetReads(), err
}
