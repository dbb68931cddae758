package txnsubmit

import (
	"context"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// noticeLife is how long a notice of flow control applies. The storage worker repeats it several times a second, so
	// writes continue at full speed if that worker dies, or its database stops.
	noticeLife = 1500 * time.Millisecond
	// maxYield is the longest that background work yields before each transaction. It then advances slowly instead of not
	// at all, because requests may be waiting for an index to be rebuilt.
	maxYield = 5 * time.Second
)

// flowGate delays new writes while the primary database is overloaded; see docs/design/storage.md#flow-control. The zero
// value delays nothing. It is safe for concurrent use.
type flowGate struct {
	// notice is the latest notice, or nil.
	notice atomic.Pointer[flowNotice]
	// held is the number of writes that are being delayed.
	held atomic.Int64
}

type flowNotice struct {
	delay   time.Duration
	expires time.Time
	// replaced is closed when the next notice has arrived.
	replaced chan struct{}
}

func (g *flowGate) set(delay time.Duration) {
	next := &flowNotice{delay: delay, expires: time.Now().Add(noticeLife), replaced: make(chan struct{})}
	if last := g.notice.Swap(next); last != nil { // only one caller gets each old notice
		close(last.replaced)
	}
}

// current returns the notice that applies now, or nil.
func (g *flowGate) current() *flowNotice {
	if n := g.notice.Load(); n != nil && time.Now().Before(n.expires) {
		return n
	}
	return nil
}

// wait blocks for the given multiple of the delay that delayOf derives from the notices, or until no notice applies.
// When the delay changes, so does the speed at which the rest of the wait passes. Comparing the time waited with the latest
// delay would release many writes at once whenever it falls.
func (g *flowGate) wait(ctx context.Context, multiple float64, delayOf func(*flowNotice) time.Duration) error {
	for n := g.current(); n != nil && delayOf(n) > 0; n = g.current() {
		began, delay := time.Now(), float64(delayOf(n))
		select {
		case <-time.After(time.Duration(multiple * delay)):
			return nil
		case <-time.After(time.Until(n.expires)):
		case <-n.replaced:
		case <-ctx.Done():
			return ctx.Err()
		}
		multiple -= float64(time.Since(began)) / delay
	}
	return nil
}

// DelaysWrites reports whether Run and its variants currently delay the transactions that write. Start never waits, so
// its callers must use Run for those.
func (c *Client) DelaysWrites() bool {
	n := c.flow.current()
	return n != nil && n.delay > 0
}

// delayWrite blocks for as long as flow control demands. It returns an error if the write must not be submitted.
func (c *Client) delayWrite(ctx context.Context) error {
	if !c.DelaysWrites() {
		return nil
	}
	defer c.flow.held.Add(-1)
	if c.flow.held.Add(1) > int64(max(c.cfg.Capacity/2, 1)) { // the other half of the edge is left to reads
		return errOverloaded("too many are already waiting")
	}
	limited := ctx
	if deadline, ok := ctx.Deadline(); ok {
		// A short deadline must not skip the delay, and must still leave time to run the transaction.
		var cancel context.CancelFunc
		limited, cancel = context.WithDeadline(ctx, deadline.Add(-2*txnstate.Reserve(time.Until(deadline))))
		defer cancel()
	}
	// Without jitter, writes that arrive in a burst would leave in one, and return in one.
	jitter := 0.5 + rand.Float64() //nolint:gosec // jitter needs no secure randomness
	err := c.flow.wait(limited, jitter, func(n *flowNotice) time.Duration { return n.delay })
	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return notSubmitted(ctx.Err())
	}
	return errOverloaded("the delay exceeds the request's deadline")
}

func errOverloaded(reason string) error {
	return txn.Errorf(errcode.ResourceExhausted,
		"writes are delayed because the database cannot keep up, and %s; nothing was submitted, try again later", reason)
}

// Background returns a runner for jobs and index builds. Its writes yield to all others while the database has a backlog.
func (c *Client) Background() txn.Runner { return background{c} }

type background struct{ *Client }

// Run implements txn.Runner.
func (b background) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	if !s.ReadOnly() {
		if err := b.flow.wait(ctx, 1, func(*flowNotice) time.Duration { return maxYield }); err != nil {
			return nil, notSubmitted(err)
		}
	}
	return b.Client.Run(ctx, s)
}
