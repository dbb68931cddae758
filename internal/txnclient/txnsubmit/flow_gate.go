package txnsubmit

import (
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/limit"
)

const (
	// The gate's timer waits for half the time that the waiting writes need, within these limits. Turns that fall due
	// meanwhile are given together, so their writes share a commit, which costs as much as dozens of them.
	minRest, maxRest = time.Millisecond, 20 * time.Millisecond
	// timerSlack is how late a turn may be given, apart from that wait, without postponing the next. The spacing can be far
	// shorter than the precision of a timer.
	timerSlack = 20 * time.Millisecond
	// turnMemory is the time without a turn after which a caller is a newcomer again.
	turnMemory = 10 * time.Second
	// allowance is the number of a newcomer's turns that cost nothing, if each write follows the turn of the one before.
	allowance = 3
	// regularPrice is the number of turns that pass, for each regular, between two turns of a regular who competes with
	// newcomers. Together, the regulars thus get at least a quarter of the turns, and a crowd gets the rest.
	regularPrice = 3
)

// flowGate spaces out new writes while the primary database is overloaded; see docs/design/storage.md#flow-control.
//
// Each caller's writes wait in a line, and only the first of a line asks for a turn. rankOf says who is next. A waiting write
// has no goroutine: one timer gives the turns, and refuses the writes that have waited too long. It is safe for concurrent use.
type flowGate struct {
	// notice is the latest notice, or nil.
	notice atomic.Pointer[flowNotice]
	// flush sends the writes that have just had their turns.
	flush func()

	mu sync.Mutex
	// lines has the waiting writes of each caller, oldest first. waiting is the sum of their lengths.
	lines   map[flowCallerID][]*Turn
	waiting int
	// asking has the first write of each line, by rank.
	asking []*Turn
	// callers has those who have arrived or had a turn lately. regulars counts those of them who have used up their allowance.
	callers  map[flowCallerID]flowCaller
	regulars int
	// lastTurn is when the last turn was due, and swept when callers were last forgotten.
	lastTurn, swept time.Time
	// nextExpiry is not after the expiry of any waiting write.
	nextExpiry time.Time
	// timer calls serve at timerAt, unless that is zero. It is nil until it is first needed.
	timer    *time.Timer
	timerAt  time.Time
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

// A Turn is a write that waits for flow control.
type Turn struct {
	gate *flowGate
	// waiter is called by whoever removes the write from its line.
	waiter                 TurnWaiter
	caller                 flowCallerID
	arrived, expires, rank time.Time
}

// A TurnWaiter learns that a write may be submitted, or the error that forbids it. It is called once, on any goroutine, and must
// not block. It need not flush the transaction that it starts.
type TurnWaiter interface{ Turned(err error) }

// Cancel ends the wait, unless that has ended. cause is context.Canceled or context.DeadlineExceeded.
func (t *Turn) Cancel(cause error) {
	g := t.gate
	g.mu.Lock()
	waited := g.remove(t)
	g.mu.Unlock()
	if waited {
		t.waiter.Turned(NotSubmitted(cause))
	}
}

// set applies a notice.
func (g *flowGate) set(spacing time.Duration) {
	now := time.Now()
	g.notice.Store(&flowNotice{spacing: spacing, expires: now.Add(noticeLife)})
	g.mu.Lock()
	defer g.mu.Unlock()
	g.setTimer(now) // the next turn may be due sooner
	if now.Sub(g.swept) > turnMemory {
		g.swept = now
		for id, c := range g.callers {
			g.forgetIfIdle(id, c, now)
		}
	}
}

// current returns the notice that applies now, or nil.
func (g *flowGate) current() *flowNotice {
	n := g.notice.Load()
	if n != nil && !time.Now().Before(n.expires) {
		g.notice.CompareAndSwap(n, nil) // so that later writes need not read the clock
		return nil
	}
	return n
}

// nextTurn returns the time that must now pass between two writes, and when the next turn is due. g.mu must be held.
func (g *flowGate) nextTurn(now time.Time) (spacing time.Duration, due time.Time) {
	n := g.notice.Load()
	if n == nil || !now.Before(n.expires) {
		return 0, now
	}
	return n.spacing, earlier(g.lastTurn.Add(n.spacing), n.expires)
}

// join gives a write its turn, or queues it. It refuses the write if the wait is hopeless. At most capacity writes wait at a time.
func (g *flowGate) join(t *Turn, capacity int) (queued, refused bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	now, line := t.arrived, g.lines[t.caller]
	spacing, due := g.nextTurn(now)
	ahead := time.Duration(len(line)) * spacing
	if len(line) > 0 { // turns that have fallen due while the timer rests take no more time
		ahead -= min(max(now.Sub(due), 0), maxRest)
	}
	switch {
	case ahead >= t.expires.Sub(now):
		g.refusals.Backlog++
		return false, true
	case len(line) >= 8*(capacity-g.waiting): // no caller may take the last places from those who have none
		g.refusals.Full++
		return false, true
	case g.waiting == 0 && !due.After(now):
		g.rankOf(t) // for its effect: a new caller's rank starts now
		g.charge(t, now, spacing)
		return false, false
	}
	if g.waiting == 0 || t.expires.Before(g.nextExpiry) {
		g.nextExpiry = t.expires
	}
	g.lines[t.caller] = append(line, t)
	g.waiting++
	if len(line) == 0 {
		g.ask(t)
	}
	g.setTimer(now)
	return true, false
}

// ask lets the first write of a line ask for a turn. g.mu must be held.
func (g *flowGate) ask(t *Turn) {
	t.rank = g.rankOf(t)
	behind := sort.Search(len(g.asking), func(i int) bool { return g.asking[i].rank.After(t.rank) })
	g.asking = slices.Insert(g.asking, behind, t)
}

// remove takes a write out of its line, and reports whether it was there. g.mu must be held.
func (g *flowGate) remove(t *Turn) bool {
	line := g.lines[t.caller]
	i := slices.Index(line, t)
	if i < 0 {
		return false
	}
	g.waiting--
	line = limit.Without(line, i)
	g.lines[t.caller] = line
	if i == 0 {
		g.asking = limit.Without(g.asking, slices.Index(g.asking, t))
	}
	if len(line) == 0 {
		delete(g.lines, t.caller)
	} else if i == 0 {
		g.ask(line[0])
	}
	return true
}

// rankOf returns the time as of which a caller's first waiting write asks for a turn. g.mu must be held.
func (g *flowGate) rankOf(t *Turn) time.Time {
	c, known := g.callers[t.caller]
	if !known || g.forgetIfIdle(t.caller, c, t.arrived) {
		c = flowCaller{lastTurn: t.arrived, rank: t.arrived}
		g.callers[t.caller] = c
	}
	if c.turns > 0 && c.turns < allowance { // it goes before all others, so that a payment can follow its reservation
		return t.arrived.Add(-time.Hour)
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

// charge charges a turn to the caller of t, which is the first in g.asking unless no write waits. g.mu must be held.
func (g *flowGate) charge(t *Turn, now time.Time, spacing time.Duration) {
	c := g.callers[t.caller] // zero if it has just been forgotten
	if c.turns < allowance {
		c.turns++
		// Whoever sends a write without waiting for the last one is not finishing something, and gets no head start.
		if sendsAhead := len(g.lines[t.caller]) > 1 || t.arrived.Before(c.lastTurn); sendsAhead {
			c.turns = allowance
		}
		if c.turns == allowance {
			g.regulars++
		}
	}
	front := now
	if len(g.asking) > 1 {
		front = earlier(g.asking[1].rank, now)
	}
	c.lastTurn, c.rank = now, later(later(c.rank, front), now.Add(-turnMemory))
	if c.turns == allowance {
		// With the limit, a caller who has slowed down soon ranks by its last turn again.
		c.rank = now.Add(min(c.rank.Sub(now)+regularPrice*time.Duration(g.regulars)*spacing, 2*turnMemory))
	}
	g.callers[t.caller] = c
	late := timerSlack
	if g.waiting > 0 { // the turn comes from the timer, which has rested
		late += maxRest
	}
	g.lastTurn = earlier(later(g.lastTurn.Add(spacing), now.Add(-late)), now) // unused turns are not saved up
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

func earlier(a, b time.Time) time.Time {
	if a.Before(b) {
		return a
	}
	return b
}

// setTimer makes serve run when a turn is due, or a write expires. g.mu must be held.
func (g *flowGate) setTimer(now time.Time) {
	if g.waiting == 0 {
		return
	}
	spacing, due := g.nextTurn(now)
	rest := min(max(time.Duration(g.waiting)*spacing/2, minRest), maxRest)
	at := earlier(later(due, now.Add(rest)), g.nextExpiry)
	if !g.timerAt.IsZero() && !at.Before(g.timerAt) {
		return
	}
	g.timerAt = at
	if g.timer == nil {
		g.timer = time.AfterFunc(at.Sub(now), g.serve)
		return
	}
	g.timer.Reset(at.Sub(now))
}

// serve gives the turns that are due, and refuses the writes that have expired.
func (g *flowGate) serve() {
	var served []*Turn
	g.mu.Lock()
	now := time.Now()
	for spacing, due := g.nextTurn(now); g.waiting > 0 && !due.After(now); spacing, due = g.nextTurn(now) {
		t := g.asking[0]
		g.charge(t, now, spacing)
		g.remove(t)
		served = append(served, t)
	}
	expired := g.expire(now)
	g.timerAt = time.Time{}
	g.setTimer(now)
	g.mu.Unlock()

	for _, t := range served {
		t.waiter.Turned(nil)
	}
	g.flush()
	for _, t := range expired {
		t.waiter.Turned(errNoTurn())
	}
}

// expire removes and returns the writes that have waited in vain. g.mu must be held.
func (g *flowGate) expire(now time.Time) (expired []*Turn) {
	if now.Before(g.nextExpiry) {
		return nil
	}
	// In an overload, writes expire all the time. Refusing them a little early keeps the searches apart.
	soon := now.Add(minRest)
	g.nextExpiry = now.Add(maxQueueTime)
	for _, line := range g.lines {
		for _, t := range line {
			if t.expires.After(soon) {
				g.nextExpiry = earlier(g.nextExpiry, t.expires)
			} else {
				expired = append(expired, t)
			}
		}
	}
	for _, t := range expired {
		g.remove(t)
	}
	g.refusals.Timeout += uint64(len(expired))
	return expired
}
