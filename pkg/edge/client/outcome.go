package client

import (
	"cmp"
	"context"
	"time"

	"google.golang.org/grpc/status"

	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
)

// Outcome waits until a transaction has committed, has aborted or is a stuck saga, and returns its status. The
// transaction may have been submitted through any edge. After a commit, Read reflects the transaction.
//
// An unknown transaction may still be in transit, so Outcome waits for it too, until ctx is done or the edge reports
// NotFound, an hour after the time in the ID. Like a subscription, it outlasts an outage of the edges.
func (c *Client) Outcome(ctx context.Context, txnID string) (*adminv1.TransactionStatus, error) {
	for round := 1; ; round++ {
		// Each call has the client's timeout, so that a frozen edge cannot take all the time that ctx has left.
		call, cancel := context.WithTimeout(ctx, c.cfg.Timeout)
		s, err := adminv1.NewTransactionServiceClient(c).WaitTransaction(call, &adminv1.WaitTransactionRequest{Id: txnID})
		cancel()
		if isTemporary(err) {
			if err := c.awaitResume(ctx, round, err); err != nil {
				return nil, err
			}
			continue
		}
		if err != nil {
			return nil, err
		}
		switch s.GetState() {
		case adminv1.TransactionStatus_STATE_COMMITTED:
			c.session.addHeader(cmp.Or(s.GetOriginalTxnId(), txnID))
			return s, nil
		case adminv1.TransactionStatus_STATE_ABORTED, adminv1.TransactionStatus_STATE_STUCK:
			return s, nil
		default:
		}
		select {
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		case <-time.After(c.cfg.pauseAfter(round)):
		}
	}
}
