package accounts

import (
	"context"
	"sync"
	"time"
)

const (
	// A waiting request counts toward the edge's requests in flight, so few may wait. Beyond crowded, an address gets only
	// one place. Beyond full, only known devices get one, up to twice as many.
	crowded = 128
	full    = 256
	// maxWait leaves a request the time for its transaction. One that timed out there would have wasted its hash, and its
	// client could not tell whether it has signed up.
	maxWait = 15 * time.Second
	// maxRest limits the pause after a hash, whose duration says little about its CPU time on a busy machine.
	maxRest = 100 * time.Millisecond
)

// lane identifies the requests that hash one at a time.
type lane struct {
	address string
	// known is true for the devices that have logged in to their account before.
	known bool
}

// hashQueue shares the time for hashing passwords. Lanes take turns, so a flood from one address delays the others by only
// one hash each. It is safe for concurrent use.
type hashQueue struct {
	// workers has an element for each hash that is running or resting.
	workers chan struct{}
	// strangers admits the unknown devices to workers. However many there are, a known device waits for only a few.
	strangers chan struct{}

	mu      sync.Mutex
	lanes   map[lane]*laneState
	waiting int
}

type laneState struct {
	turn    chan struct{}
	waiting int
}

// newHashQueue returns a queue that uses at most a quarter of the given cores, or half of a single one.
func newHashQueue(cores int) *hashQueue {
	n := max(1, cores/2)
	return &hashQueue{workers: make(chan struct{}, n), strangers: make(chan struct{}, n), lanes: map[lane]*laneState{}}
}

// run waits for the lane's turn, and calls admit, which may refuse the request. It then waits for a worker, and calls hash.
func (q *hashQueue) run(ctx context.Context, l lane, admit func() error, hash func()) error {
	state, err := q.join(l)
	if err != nil {
		return err
	}
	defer q.leave(l, state)
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if err := acquire(ctx, state.turn); err != nil {
		return err
	}
	defer func() { <-state.turn }()
	if err := admit(); err != nil {
		return err
	}
	if !l.known {
		if err := acquire(ctx, q.strangers); err != nil {
			return err
		}
		defer func() { <-q.strangers }()
	}
	if err := acquire(ctx, q.workers); err != nil {
		return err
	}
	began := time.Now()
	// The worker rests for as long as it has worked. Otherwise a flood would take one of two cores, and more for its garbage.
	defer func() { time.AfterFunc(min(time.Since(began), maxRest), func() { <-q.workers }) }()
	hash()
	return nil
}

func (q *hashQueue) join(l lane) (*laneState, error) {
	q.mu.Lock()
	defer q.mu.Unlock()
	state := q.lanes[l]
	limit := full
	switch {
	case state != nil:
		limit = crowded
	case l.known:
		limit = 2 * full
	}
	if q.waiting >= limit {
		return nil, errBusy()
	}
	if state == nil {
		state = &laneState{turn: make(chan struct{}, 1)}
		q.lanes[l] = state
	}
	state.waiting++
	q.waiting++
	return state, nil
}

func (q *hashQueue) leave(l lane, state *laneState) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting--
	state.waiting--
	if state.waiting == 0 {
		delete(q.lanes, l)
	}
}

// acquire takes a place in a semaphore. Goroutines get their places in the order in which they began to wait.
func acquire(ctx context.Context, semaphore chan<- struct{}) error {
	select {
	case semaphore <- struct{}{}:
		return nil
	case <-ctx.Done():
		return errBusy() // nothing has been done, which the context's error would not say
	}
}
