package txnclient

import (
	"context"

	"github.com/rocketcycle/rocketcycle/internal/protocol"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Memory remembers what became of idempotency keys, so that a repeat need not go
// through the log. It is a short cut: the home of a key decides, and is asked
// whenever Memory says nothing. Its methods are called concurrently and must not
// block.
type Memory interface {
	// Claimed is told which transaction is about to claim a key.
	Claimed(id txn.ID, claim *rkcyv1.Idempotency)
	// Repeated returns how the transaction took effect that has claimed the key with
	// the same fingerprint, nil if that is not known for certain. Only what took
	// effect may be returned: the home keeps that for as long as keys count, while
	// it forgets what had none and can be tried again.
	Repeated(claim *rkcyv1.Idempotency) *rkcyv1.Response
}

// remembered returns the result of a request that is repeated, nil if the log has to
// say.
func (c *Client) remembered(ctx context.Context, b *txn.Builder, p prepared) *txn.Result {
	if c.cfg.Memory == nil || p.claim == nil {
		return nil
	}
	r := c.cfg.Memory.Repeated(p.claim)
	if r == nil || r.GetError() != nil || len(r.GetResults()) < b.Len() {
		return nil
	}
	id, err := protocol.IDFromBytes(r.GetTxnId())
	if err != nil {
		return nil
	}
	result := resultOf(id, r)
	result.Repeated = true
	noteID(ctx, result.ID)
	tellSubmitted(ctx, result.ID)
	return result
}
