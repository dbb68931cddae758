package budget

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/limit"
)

// maxOverdraft is how far a caller may be over budget for an admitted request to continue. The request has usually paid
// for reading its data by then. Without a margin, that alone would refuse every retry that comes as soon as it may.
const maxOverdraft = window / 20

// At most maxLargeTurns callers at a time decode a value of largeValue bytes or more. That can take ten times its size in
// memory, and 50 callers who spend their savings at once would also leave no core for anybody else.
const maxLargeTurns, largeValue = 4, 64 << 10

// Turn is how a subscription pays for making its events: for decoding, masking and encoding them, whether or not it then
// sends one. One change can concern hundreds of a caller's subscriptions, and nobody knows in advance what an event
// costs. Only one subscription of a caller therefore has its turn at a time, and pays before the next one begins.
// A plain read takes a turn for each instance.
//
// A subscription must end its turn before it waits for its client. It is safe for concurrent use.
type Turn struct {
	account Account

	mu sync.Mutex
	// ticket is nil between turns.
	ticket *limit.Ticket[uint64]
	// began is the start of the turn, plus the time that is not charged.
	began time.Time
	// room is nil unless the turn has a place in Ledger.large.
	room   *limit.Ticket[uint64]
	closed bool
}

// NewTurn returns the Turn of one of the caller's subscriptions. Without a limit, it never waits.
func (a Account) NewTurn() *Turn { return &Turn{account: a} }

// Begin waits for the turn of an event or a result that the caller has requested, and fails if the caller is then far over
// budget. It does nothing during a turn.
func (t *Turn) Begin(ctx context.Context) error {
	acquired, err := t.acquire(ctx)
	if !acquired {
		return err
	}
	if wait := t.account.ThrottleTime(); wait > maxOverdraft {
		t.end(false)
		return Exhausted(wait + window/4) // so that the retry has enough left to finish
	}
	return nil
}

// BeginUpdate waits for the turn of an event that a change has caused, and until half of the budget is left. Updates
// thus slow down instead of failing, and leave the other half for requests.
func (t *Turn) BeginUpdate(ctx context.Context) error {
	l := t.account.ledger
	if l == nil {
		return nil
	}
	// Only the first of the waiting updates watches the budget. It does so without the turn, which Begin may need.
	first, err := l.updates.Acquire(ctx, t.account.key)
	if err != nil {
		return err
	}
	defer first.Leave()
	for {
		if acquired, err := t.acquire(ctx); !acquired {
			return err
		}
		pause := t.account.PauseTime()
		if pause == 0 {
			return nil
		}
		t.end(false)
		if supervise.Sleep(ctx, pause) != nil {
			return context.Cause(ctx)
		}
	}
}

// acquire waits for the turn, unless t has it already or needs none.
func (t *Turn) acquire(ctx context.Context) (acquired bool, err error) {
	l := t.account.ledger
	if l == nil {
		return false, nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ticket != nil {
		return false, nil
	}
	if ctx.Err() != nil { // the subscription may have called End for the last time
		return false, context.Cause(ctx)
	}
	if t.closed { // an interceptor's goroutine can outlive the subscription, with a context of its own
		return false, context.Canceled
	}
	t.ticket, err = l.turns.Acquire(ctx, t.account.key)
	t.began = time.Now()
	return err == nil, err
}

// AwaitRoom waits, free of charge, until the turn may decode a value of the given size. It does nothing between turns.
func (t *Turn) AwaitRoom(ctx context.Context, size int) (err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if size < largeValue || t.ticket == nil || t.room != nil {
		return nil
	}
	began := time.Now()
	defer func() { t.began = t.began.Add(time.Since(began)) }()
	t.room, err = t.account.ledger.large.Acquire(ctx, t.account.key)
	return err
}

// Exempt calls wait, and does not charge for its time. The turn continues, because the event is in memory meanwhile.
func (t *Turn) Exempt(wait func()) {
	began := time.Now()
	t.mu.Lock()
	wasLarge := t.leaveRoom() // otherwise a few callers could block all large values, by waiting for free
	t.mu.Unlock()
	wait()
	t.mu.Lock()
	defer t.mu.Unlock()
	if wasLarge && t.ticket != nil && t.room == nil {
		// Those who have the places are working, so this is brief.
		t.room, _ = t.account.ledger.large.Acquire(context.Background(), t.account.key)
	}
	t.began = t.began.Add(time.Since(began))
}

// leaveRoom gives up the turn's place among the large ones, and reports whether it had one. t.mu must be held.
func (t *Turn) leaveRoom() bool {
	if t.room == nil {
		return false
	}
	t.room.Leave()
	t.room = nil
	return true
}

// Close ends the turn, and prevents any further one.
func (t *Turn) Close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.End()
}

// End charges for the turn, and passes it on. It does nothing between turns.
func (t *Turn) End() { t.end(true) }

func (t *Turn) end(charged bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.ticket == nil {
		return
	}
	if charged {
		t.account.charge(time.Since(t.began), window/2) // so that an update cannot overdraw the budget
	}
	t.leaveRoom()
	t.ticket.Leave()
	t.ticket = nil
}
