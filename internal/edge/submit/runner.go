package submit

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ErrStarting returns the error for a request that arrives before the edge has started.
func ErrStarting() error {
	return txn.Errorf(errcode.Unavailable, "the edge is starting; nothing was submitted, try again")
}

// Runner is a txn.Runner that can be given to services before its client exists. Until Start is
// called, it fails with ErrStarting. The zero value is ready for concurrent use.
type Runner struct {
	client atomic.Pointer[txnsubmit.Client]
}

// Start makes the runner submit transactions through c.
func (r *Runner) Start(c *txnsubmit.Client) { r.client.Store(c) }

// Client returns the client, or ErrStarting.
func (r *Runner) Client() (*txnsubmit.Client, error) {
	if c := r.client.Load(); c != nil {
		return c, nil
	}
	return nil, ErrStarting()
}

// CutNumber returns the highest cut number seen in a response, or 0 if there has been none.
func (r *Runner) CutNumber() uint64 {
	if c := r.client.Load(); c != nil {
		return c.CutNumber()
	}
	return 0
}

// InFlight returns the number of transactions that are waiting for a response.
func (r *Runner) InFlight() int {
	if c := r.client.Load(); c != nil {
		return c.InFlight()
	}
	return 0
}

// Run implements txn.Runner.
func (r *Runner) Run(ctx context.Context, step txn.Step) (*txn.Result, error) {
	c, err := r.Client()
	if err != nil {
		return nil, err
	}
	return c.Run(ctx, step)
}

// RunFor submits a transaction and waits for its outcome for at most the given duration. The result is nil if
// the transaction is still running by then. See txnsubmit.Client.RunFor.
func (r *Runner) RunFor(ctx context.Context, step txn.Step, wait time.Duration) (*txn.Result, txn.ID, error) {
	c, err := r.Client()
	if err != nil {
		return nil, txn.ID{}, err
	}
	return c.RunFor(ctx, step, wait)
}
