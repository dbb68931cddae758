package txnsubmit

import (
	"container/heap"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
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
	// timerSlack is how late a turn may be given without postponing the next. The spacing can be far shorter than the
	// precision of a timer.
	timerSlack = 20 * time.Millisecond
	// turnMemory is how long the gate remembers the last turn of a caller who is not waiting.
	turnMemory = 10 * time.Second
	// maxYield is the longest that background work yields before each transaction. It then advances slowly instead of not
	// at all, because requests may be waiting for an index to be rebuilt.
	maxYield = 5 * time.Second
	// yieldInterval is how often background work checks whether it must still yield.
	yieldInterval = 100 * time.Millisecond
)

// noTurnMessage is the message of a refusal by flow control. The error wraps no cause, because the edge would hide that
// from the client, and log a failure for each refused write.
const noTurnMessage = "writes arrive faster than they can be stored, and this one got no turn; nothing was submitted, try again later"

// flowGate spaces out new writes while the primary database is overloaded; see docs/design/storage.md#flow-control. The
// next turn goes to the waiting caller whose last turn is the oldest, so the writes that time out are those of the callers
// who write the most. The zero value delays nothing. It is safe for concurrent use.
type flowGate struct {
	// notice is the latest notice, or nil.
	notice atomic.Pointer[flowNotice]

	mu sync.Mutex
	// callers has those who are waiting, or have had a turn lately. waiting has only the former.
	callers map[flowCallerID]*flowCaller
	waiting flowCallers
	// held is the number of writes that are waiting.
	held int
	// lastTurn is when the last turn was due, and swept when callers were last forgotten.
	lastTurn, swept time.Time
	// timer gives the next turn. It is nil until a write has had to wait.
	timer *time.Timer
}

type flowNotice struct {
	spacing time.Duration
	expires time.Time
}

type flowCallerID struct{ name, tenant string }

type flowCaller struct {
	// writes has a channel for each waiting write, oldest first. Closing it gives the write its turn.
	writes []chan struct{}
	// lastTurn is the time of the caller's last turn. For a newcomer it is turnMemory before its arrival.
	lastTurn time.Time
	index    int // in flowGate.waiting, unless writes is empty
}

// set applies a notice.
func (g *flowGate) set(spacing time.Duration) {
	now := time.Now()
	g.notice.Store(&flowNotice{spacing: spacing, expires: now.Add(noticeLife)})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.giveTurns(now) // the next one may be due sooner
	if now.Sub(g.swept) > turnMemory {
		g.swept = now
		maps.DeleteFunc(g.callers, func(_ flowCallerID, c *flowCaller) bool {
			return len(c.writes) == 0 && now.Sub(c.lastTurn) > turnMemory
		})
	}
}

// current returns the notice that applies now, or nil.
func (g *flowGate) current() *flowNotice {
	if n := g.notice.Load(); n != nil && time.Now().Before(n.expires) {
		return n
	}
	return nil
}

// spacing returns the time that must now pass between two writes.
func (g *flowGate) spacing() time.Duration {
	if n := g.current(); n != nil {
		return n.spacing
	}
	return 0
}

// await blocks until a write of the caller has its turn, and reports whether it has. It gives up after patience, when ctx
// ends, and at once if the wait is hopeless. At most limit writes wait at a time.
func (g *flowGate) await(ctx context.Context, id flowCallerID, patience time.Duration, limit int) bool {
	c, turn := g.join(id, patience, limit)
	if turn == nil {
		return false
	}
	timeout := time.NewTimer(patience)
	defer timeout.Stop()
	select {
	case <-turn:
		return true
	case <-timeout.C:
	case <-ctx.Done():
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(c.writes, turn)
	if i < 0 { // the turn has come meanwhile
		return true
	}
	g.remove(c, i)
	return false
}

// join queues a write, and returns the channel that announces its turn. The channel is nil if the write is refused.
func (g *flowGate) join(id flowCallerID, patience time.Duration, limit int) (*flowCaller, chan struct{}) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now := time.Now()
	c := g.callers[id]
	if c == nil {
		c = &flowCaller{lastTurn: now.Add(-turnMemory)}
	}
	ahead := len(c.writes)
	hopeless := time.Duration(ahead)*g.spacing() >= patience
	crowding := ahead >= 8*(limit-g.held) // no caller may take the last places from those who have none
	if hopeless || crowding {
		return nil, nil
	}
	if g.callers == nil {
		g.callers = map[flowCallerID]*flowCaller{}
	}
	g.callers[id] = c
	turn := make(chan struct{})
	c.writes = append(c.writes, turn)
	g.held++
	if ahead == 0 {
		heap.Push(&g.waiting, c)
	}
	g.giveTurns(now)
	return c, turn
}

// remove takes the caller's write at index i out of the queue. g.mu must be held.
func (g *flowGate) remove(c *flowCaller, i int) {
	c.writes = slices.Delete(c.writes, i, i+1)
	g.held--
	if len(c.writes) == 0 {
		heap.Remove(&g.waiting, c.index)
	}
}

// giveTurns releases the writes that are due, and sets the timer for the next. g.mu must be held.
func (g *flowGate) giveTurns(now time.Time) {
	spacing := g.spacing()
	for len(g.waiting) > 0 {
		due := g.lastTurn.Add(spacing)
		if due.After(now) {
			g.wakeAfter(min(due.Sub(now), g.notice.Load().expires.Sub(now)))
			return
		}
		g.lastTurn = due
		if now.Sub(due) > timerSlack { // unused turns are not saved up
			g.lastTurn = now.Add(-timerSlack)
		}
		c := g.waiting[0]
		c.lastTurn = now
		heap.Fix(&g.waiting, 0)
		close(c.writes[0])
		g.remove(c, 0)
	}
}

// wakeAfter sets the timer. g.mu must be held.
func (g *flowGate) wakeAfter(d time.Duration) {
	if g.timer != nil {
		g.timer.Reset(d)
		return
	}
	g.timer = time.AfterFunc(d, func() {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.giveTurns(time.Now())
	})
}

// flowCallers is a heap whose first caller has the oldest last turn.
type flowCallers []*flowCaller

func (h flowCallers) Len() int           { return len(h) }
func (h flowCallers) Less(i, j int) bool { return h[i].lastTurn.Before(h[j].lastTurn) }

func (h flowCallers) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index = i
	h[j].index = j
}

func (h *flowCallers) Push(x any) {
	c := x.(*flowCaller)
	c.index = len(*h)
	*h = append(*h, c)
}

func (h *flowCallers) Pop() any {
	last := len(*h) - 1
	c := (*h)[last]
	*h = slices.Delete(*h, last, last+1)
	return c
}

// DelaysWrites reports whether Run and its variants currently delay the transactions that write. Start never waits, so
// its callers must use Run for those.
func (c *Client) DelaysWrites() bool { return c.flow.spacing() > 0 }

// delayWrite blocks for as long as flow control demands. It returns an error if the write must not be submitted.
func (c *Client) delayWrite(ctx context.Context) error {
	if !c.DelaysWrites() {
		return nil
	}
	patience := maxQueueTime
	if deadline, ok := ctx.Deadline(); ok {
		// A short deadline must not skip the queue, and must still leave time to run the transaction.
		left := time.Until(deadline)
		patience = min(patience, left-2*txnstate.Reserve(left))
	}
	// The origin also names the client if it is anonymous, or if a method runs the transaction without its caller.
	_, from := txnctx.OriginOf(ctx)
	id := flowCallerID{name: from, tenant: txnctx.CallerOf(ctx).Tenant}
	limit := max(c.cfg.Capacity/2, 1) // the other half of the edge is left to reads
	switch {
	case c.flow.await(ctx, id, patience, limit):
		return nil
	case ctx.Err() != nil:
		return notSubmitted(ctx.Err())
	}
	return txn.Errorf(errcode.ResourceExhausted, noTurnMessage)
}

// Background returns a runner for jobs, index builds and loads. Its writes yield to all others while the database has a
// backlog. Flow control refuses them only if their context has a deadline; otherwise they wait until they get a turn.
func (c *Client) Background() txn.Runner { return background{c} }

type background struct{ *Client }

// Run implements txn.Runner.
func (b background) Run(ctx context.Context, s txn.Step) (*txn.Result, error) {
	for end := time.Now().Add(maxYield); !s.ReadOnly() && b.flow.current() != nil && time.Now().Before(end); {
		if err := supervise.Sleep(ctx, yieldInterval); err != nil {
			return nil, notSubmitted(err)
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
			return nil, notSubmitted(err)
		}
	}
}
