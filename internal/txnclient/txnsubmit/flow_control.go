package txnsubmit

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/core/txnstate"
	"github.com/rocketcycle/rocketcycle/internal/limit"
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
	// turnMemory is the time without a turn after which a caller is a newcomer again.
	turnMemory = 10 * time.Second
	// allowance is the number of a newcomer's turns that cost nothing, if each write follows the turn of the one before.
	allowance = 3
	// regularPrice is the number of turns that pass, for each regular, between two turns of a regular who competes with
	// newcomers. Together, the regulars thus get at least a quarter of the turns, and a crowd gets the rest.
	regularPrice = 3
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

// flowGate spaces out new writes while the primary database is overloaded; see docs/design/storage.md#flow-control.
//
// It is a fair queue with one place. The write that gets the place has its turn, and passes the place on when the next
// turn is due. rankOf says who is next. It is safe for concurrent use.
type flowGate struct {
	// notice is the latest notice, or nil.
	notice atomic.Pointer[flowNotice]
	queue  limit.Queue[flowCallerID]

	mu sync.Mutex
	// callers has those who have arrived or had a turn lately. regulars counts those of them who have used up their allowance.
	callers  map[flowCallerID]flowCaller
	regulars int
	// holder is the write that has had the last turn, until it has passed on the place.
	holder *limit.Ticket[flowCallerID]
	// lastTurn is when the last turn was due, and swept when callers were last forgotten.
	lastTurn, swept time.Time
	// timer calls passPlace. It is nil until it is first needed.
	timer    *time.Timer
	refusals FlowRefusals
}

type flowNotice struct {
	spacing time.Duration
	expires time.Time
}

type flowCallerID struct{ name, tenant string }

type flowCaller struct {
	// lastTurn is the arrival of a newcomer.
	lastTurn time.Time
	// rank starts as that arrival too, so a retry keeps its position. Each turn of a regular moves it back by its price.
	rank time.Time
	// turns counts up to allowance, which makes the caller a regular.
	turns int
}

// set applies a notice.
func (g *flowGate) set(spacing time.Duration) {
	now := time.Now()
	g.notice.Store(&flowNotice{spacing: spacing, expires: now.Add(noticeLife)})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.passPlace(now) // the next turn may be due sooner
	if now.Sub(g.swept) > turnMemory {
		g.swept = now
		for id, c := range g.callers {
			g.forgetIfIdle(id, c, now)
		}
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
// ends, and at once if the wait is hopeless. At most capacity writes wait at a time.
func (g *flowGate) await(ctx context.Context, id flowCallerID, patience time.Duration, capacity int) bool {
	arrived := time.Now()
	ticket := g.join(id, patience, capacity)
	if ticket == nil {
		return false
	}
	defer ticket.LeaveLine()
	within, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	if ticket.AwaitTurn(within) == nil {
		select {
		case <-ticket.PlaceAsOf(g.rankOf(id, arrived)):
			g.takeTurn(ticket, id, arrived)
			return true
		case <-within.Done():
		}
	}
	ticket.LeavePlace()
	if ctx.Err() == nil {
		g.mu.Lock()
		defer g.mu.Unlock()
		g.refusals.Timeout++
	}
	return false
}

// join queues a write, or returns nil to refuse it.
func (g *flowGate) join(id flowCallerID, patience time.Duration, capacity int) *limit.Ticket[flowCallerID] {
	g.mu.Lock()
	defer g.mu.Unlock()
	switch ahead := g.queue.Len(id); {
	case time.Duration(ahead)*g.spacing() >= patience:
		g.refusals.Backlog++
	case ahead >= 8*(capacity-g.queue.Total()): // no caller may take the last places from those who have none
		g.refusals.Full++
	default:
		return g.queue.Join(id)
	}
	return nil
}

// rankOf returns the time as of which a caller's first waiting write asks for the place.
func (g *flowGate) rankOf(id flowCallerID, arrived time.Time) time.Time {
	g.mu.Lock()
	defer g.mu.Unlock()
	c, known := g.callers[id]
	if !known || g.forgetIfIdle(id, c, arrived) {
		c = flowCaller{lastTurn: arrived, rank: arrived}
		g.callers[id] = c
	}
	if c.turns > 0 && c.turns < allowance { // it goes before all others, so that a payment can follow its reservation
		return arrived.Add(-time.Hour)
	}
	return c.rank
}

// forgetIfIdle forgets a caller after turnMemory, and reports whether it has. g.mu must be held.
func (g *flowGate) forgetIfIdle(id flowCallerID, c flowCaller, now time.Time) bool {
	if now.Sub(c.lastTurn) <= turnMemory {
		return false
	}
	delete(g.callers, id)
	if c.turns == allowance {
		g.regulars--
	}
	return true
}

// takeTurn charges the caller whose write has got the place, and keeps the place until the next turn is due.
func (g *flowGate) takeTurn(ticket *limit.Ticket[flowCallerID], id flowCallerID, arrived time.Time) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, spacing := time.Now(), g.spacing()
	c := g.callers[id] // zero if it has just been forgotten
	if c.turns < allowance {
		c.turns++
		// Whoever sends a write without waiting for the last one is not finishing something, and gets no head start.
		if sendsAhead := g.queue.Len(id) > 1 || arrived.Before(c.lastTurn); sendsAhead {
			c.turns = allowance
		}
		if c.turns == allowance {
			g.regulars++
		}
	}
	front := now
	if next := g.queue.Next(); !next.IsZero() && next.Before(now) {
		front = next
	}
	c.lastTurn, c.rank = now, later(later(c.rank, front), now.Add(-turnMemory))
	if c.turns == allowance {
		// With the limit, a caller who has slowed down soon ranks by its last turn again.
		c.rank = now.Add(min(c.rank.Sub(now)+regularPrice*time.Duration(g.regulars)*spacing, 2*turnMemory))
	}
	g.callers[id] = c

	g.lastTurn = later(g.lastTurn.Add(spacing), now.Add(-timerSlack)) // unused turns are not saved up
	if g.lastTurn.After(now) {                                        // the spacing has grown since the place was passed on
		g.lastTurn = now
	}
	g.holder = ticket
	g.passPlace(now)
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// passPlace passes the place on if the next turn is due, and otherwise sets the timer. g.mu must be held.
func (g *flowGate) passPlace(now time.Time) {
	if g.holder == nil {
		return
	}
	wait := min(g.lastTurn.Add(g.spacing()).Sub(now), g.notice.Load().expires.Sub(now))
	switch {
	case wait <= 0:
		g.holder.LeavePlace()
		g.holder = nil
	case g.timer != nil:
		g.timer.Reset(wait)
	default:
		g.timer = time.AfterFunc(wait, func() {
			g.mu.Lock()
			defer g.mu.Unlock()
			g.passPlace(time.Now())
		})
	}
}

// FlowRefusals returns the number of writes that flow control has refused so far.
func (c *Client) FlowRefusals() FlowRefusals {
	c.flow.mu.Lock()
	defer c.flow.mu.Unlock()
	return c.flow.refusals
}

// DelaysWrites reports whether flow control currently delays the transactions that write.
func (c *Client) DelaysWrites() bool { return c.flow.spacing() > 0 }

// AwaitTurn blocks for as long as flow control demands. It returns an error if the write must not be submitted. Run and
// its variants call it. Start never waits, so its callers must call it first.
func (c *Client) AwaitTurn(ctx context.Context) error {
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
	capacity := max(c.cfg.Capacity/2, 1) // the other half of the edge is left to reads
	switch {
	case c.flow.await(ctx, id, patience, capacity):
		return nil
	case ctx.Err() != nil:
		return NotSubmitted(ctx.Err())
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
