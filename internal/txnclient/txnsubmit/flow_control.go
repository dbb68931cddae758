package txnsubmit

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// noticeLife is how long a notice of flow control applies. The storage worker repeats it several times a second, so
	// writes continue at full speed if that worker dies.
	noticeLife = 1500 * time.Millisecond
	// maxQueueTime is the longest that a write waits for its turn. Callers who don't wait for each other keep arriving
	// however long the queue is, so only a refusal reduces their rate.
	maxQueueTime = 2 * time.Second
	// maxYield is the longest that background work yields before each transaction. It then advances slowly instead of not
	// at all, because requests may be waiting for an index to be rebuilt.
	maxYield = 5 * time.Second
	// yieldInterval is how often background work checks whether it must still yield.
	yieldInterval = 100 * time.Millisecond
)

// noTurnMessage is the message of a refusal by flow control. The error wraps no cause, because the edge would hide that
// from the client, and log a failure for each refused write.
const noTurnMessage = "writes arrive faster than they can be stored, and this one got no turn; nothing was submitted, try again later"

// FlowRefusals counts the writes that flow control has refused, by cause.
type FlowRefusals struct {
	// Timeout is for those that have waited in vain. The others were refused at once: Backlog because their caller's earlier
	// writes would have taken all their time, and Full because too many writes were waiting.
	Timeout, Backlog, Full uint64
}

// FlowRefusals returns the number of writes that flow control has refused so far.
func (c *Client) FlowRefusals() FlowRefusals {
	c.flow.mu.Lock()
	defer c.flow.mu.Unlock()
	return c.flow.refusals
}

func errNoTurn() error { return txn.Errorf(errcode.ResourceExhausted, noTurnMessage) }

// RequestTurn applies flow control to the write r. If both results are nil, r may be submitted at once. If it returns a Turn, r has to
// wait for w. Run and its variants call it. Start never waits, so its callers must call it first.
func (c *Client) RequestTurn(r *Request, w TurnWaiter) (*Turn, error) {
	if !c.delaysWrites() {
		return nil, nil //nolint:nilnil // nothing has to wait
	}
	now, patience := time.Now(), maxQueueTime
	if !r.Deadline.IsZero() {
		// A short deadline must not skip the queue, and must still leave time to run the transaction.
		left := r.Deadline.Sub(now)
		patience = min(patience, left-2*txnstate.Reserve(left))
	}
	// From also names the client if it is anonymous, or if a method runs the transaction without its caller.
	t := &Turn{gate: &c.flow, waiter: w, caller: flowCallerID{r.From, r.Caller.Tenant}, arrived: now, expires: now.Add(patience)}
	capacity := max(c.cfg.Capacity/2, 1) // the other half of the edge is left to reads
	switch queued, refused := c.flow.join(t, capacity); {
	case refused:
		return nil, errNoTurn()
	case queued:
		return t, nil
	}
	return nil, nil //nolint:nilnil // its turn has come
}

func (c *Client) delaysWrites() bool {
	n := c.flow.current()
	return n != nil && n.spacing > 0
}

// blockedTurn is a TurnWaiter whose caller blocks. It needs room for one element.
type blockedTurn chan error

func (b blockedTurn) Turned(err error) { b <- err }

// awaitTurn blocks for as long as flow control demands. It returns an error if the write r must not be submitted.
func (c *Client) awaitTurn(ctx context.Context, r Request) error {
	if !c.delaysWrites() {
		return nil
	}
	r.Deadline, _ = ctx.Deadline()
	turned := make(blockedTurn, 1)
	t, err := c.RequestTurn(&r, turned)
	if t != nil {
		defer context.AfterFunc(ctx, func() { t.Cancel(ctx.Err()) })()
		err = <-turned
	}
	if err != nil && ctx.Err() != nil {
		return NotSubmitted(ctx.Err())
	}
	return err
}

// Background returns a runner for jobs, index builds and loads. Its writes yield to all others while the database has a
// backlog. Flow control refuses them only if their context has a deadline; otherwise they wait until they get a turn.
func (c *Client) Background() txn.Runner { return background{c} }

type background struct{ *Client }

// Run implements txn.Runner.
func (b background) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	for end := time.Now().Add(maxYield); !s.ReadOnly() && b.flow.current() != nil && time.Now().Before(end); {
		if err := supervise.Sleep(ctx, yieldInterval); err != nil {
			return nil, NotSubmitted(err)
		}
	}
	_, hasDeadline := ctx.Deadline()
	for {
		// The caller would respond to a refusal with smaller batches, each of which needs a turn of its own.
		result, err := b.Client.Run(ctx, s)
		gotNoTurn := err != nil && txn.AsError(err).Message == noTurnMessage
		if hasDeadline || !gotNoTurn {
			return result, err
		}
		if err := supervise.Sleep(ctx, yieldInterval); err != nil {
			return nil, NotSubmitted(err)
		}
	}
}
