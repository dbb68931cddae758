package limit

import (
	"context"
	"slices"
	"sync"
	"time"
)

// Queue makes callers take turns at a few shared places. Work is a Ticket, which passes two steps:
//
//	Join ─► its caller's line ─► has a turn ─► waits among the other callers ─► has a place ─► Leave
//
// Only the first tickets of each line have a turn, and places are given in the order of asking. A caller with a thousand
// tickets thus delays the others no more than one with a few.
//
// Only callers with tickets use memory. A Queue is safe for concurrent use. Its exported fields must not change after the
// first Join.
type Queue[K comparable] struct {
	// Turns is the number of a caller's tickets that have their turn at a time. The default is 1.
	Turns int
	// Places is the number of places. If it is 0, there is no second step, and the queue only limits each caller.
	Places int

	mu sync.Mutex
	// lines has each caller's tickets, oldest first. total is the sum of their lengths.
	lines map[K][]*Ticket[K]
	total int
	// asking has the tickets that wait for a place, in the order of asking. It is empty unless all places are taken.
	asking []*Ticket[K]
	taken  int
}

// Ticket is one piece of work in a Queue. Its holder must call Leave. It is safe for concurrent use.
type Ticket[K comparable] struct {
	queue  *Queue[K]
	caller K
	joined time.Time
	// turn is closed once the ticket has its turn.
	turn chan struct{}

	// Queue.mu guards the other fields.
	inLine bool
	// place is nil until the ticket asks for a place, and is closed once it has one.
	place chan struct{}
	state placeState
}

type placeState int

const (
	notAsked placeState = iota
	asking
	placed
	gone
)

// ready is the channel of a ticket that need not wait. It saves an allocation in the usual case.
var ready = func() chan struct{} {
	c := make(chan struct{})
	close(c)
	return c
}()

// Acquire waits for a turn, and then for a place. If ctx ends first, it returns context.Cause(ctx), and holds nothing.
func (q *Queue[K]) Acquire(ctx context.Context, caller K) (*Ticket[K], error) {
	t := q.Join(caller)
	err := t.AwaitTurn(ctx)
	if err == nil {
		err = t.AwaitPlace(ctx)
	}
	if err != nil {
		t.Leave()
		return nil, err
	}
	return t, nil
}

// Join adds a ticket to the end of the caller's line. It does not block.
func (q *Queue[K]) Join(caller K) *Ticket[K] {
	t := &Ticket[K]{queue: q, caller: caller, turn: ready, inLine: true}
	q.mu.Lock()
	defer q.mu.Unlock()
	t.joined = time.Now()
	if q.lines == nil {
		q.lines = map[K][]*Ticket[K]{}
	}
	line := q.lines[caller]
	if len(line) >= q.turns() {
		t.turn = make(chan struct{})
	}
	q.lines[caller] = append(line, t)
	q.total++
	return t
}

func (q *Queue[K]) turns() int { return max(q.Turns, 1) }

// Len returns the number of tickets in a caller's line, including those that have their turn.
func (q *Queue[K]) Len(caller K) int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.lines[caller])
}

// Total returns the sum of Len for all callers.
func (q *Queue[K]) Total() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.total
}

// Since returns the time at which the first ticket in a caller's line has joined it, or zero if the line is empty.
func (q *Queue[K]) Since(caller K) time.Time {
	q.mu.Lock()
	defer q.mu.Unlock()
	if line := q.lines[caller]; len(line) > 0 {
		return line[0].joined
	}
	return time.Time{}
}

// Turn returns a channel that is closed once t has its turn.
func (t *Ticket[K]) Turn() <-chan struct{} { return t.turn }

// AwaitTurn waits for Turn. If ctx ends first, it returns context.Cause(ctx).
func (t *Ticket[K]) AwaitTurn(ctx context.Context) error { return await(ctx, t.turn) }

// Place asks for a place, unless t has done so, and returns a channel that is closed once t has one. A ticket that asks
// before its turn is exempt from the limit on its caller.
func (t *Ticket[K]) Place() <-chan struct{} {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case t.state != notAsked:
	case q.Places == 0 || q.taken < q.Places:
		t.place, t.state = ready, placed
		q.taken++
	default:
		t.place, t.state = make(chan struct{}), asking
		q.asking = append(q.asking, t)
	}
	return t.place
}

// AwaitPlace waits for Place. If ctx ends first, it returns context.Cause(ctx).
func (t *Ticket[K]) AwaitPlace(ctx context.Context) error { return await(ctx, t.Place()) }

func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// Leave gives up whatever t has or waits for. Like LeaveLine and LeavePlace, it is idempotent.
func (t *Ticket[K]) Leave() {
	t.LeavePlace()
	t.LeaveLine()
}

// LeaveLine passes the turn to the caller's next ticket. It keeps the place.
func (t *Ticket[K]) LeaveLine() {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	if !t.inLine {
		return
	}
	t.inLine = false
	q.total--
	line := q.lines[t.caller]
	i := slices.Index(line, t)
	if hadTurn := i < q.turns(); hadTurn && len(line) > q.turns() {
		close(line[q.turns()].turn)
	}
	if len(line) == 1 {
		delete(q.lines, t.caller)
		return
	}
	q.lines[t.caller] = Without(line, i)
}

// LeavePlace passes the place on, or stops waiting for one. It keeps the turn. The ticket cannot get another place.
func (t *Ticket[K]) LeavePlace() {
	q := t.queue
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case t.state == asking:
		q.asking = Without(q.asking, slices.Index(q.asking, t))
	case t.state == placed && len(q.asking) > 0:
		next := q.asking[0]
		q.asking = Without(q.asking, 0)
		next.state = placed
		close(next.place)
	case t.state == placed:
		q.taken--
	}
	t.state = gone
}

// Without removes the element at index i of a queue. It moves those before it, because elements usually leave near the front.
func Without[T any](list []*T, i int) []*T {
	copy(list[1:], list[:i])
	list[0] = nil
	return list[1:]
}
