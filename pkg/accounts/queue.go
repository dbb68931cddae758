package accounts

import (
	"context"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/limit"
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
	// workers has a place for each hash that is running or resting.
	workers limit.Queue[lane]
	// strangers admits the unknown devices to workers. However many there are, a known device waits for only a few.
	strangers limit.Queue[lane]
	// joining keeps the number of waiting requests from growing between its check and the Join.
	joining sync.Mutex
}

// newHashQueue returns a queue that uses at most a quarter of the given cores, or half of a single one.
func newHashQueue(cores int) *hashQueue {
	n := max(1, cores/2)
	return &hashQueue{workers: limit.Queue[lane]{Places: n}, strangers: limit.Queue[lane]{Places: n}}
}

// run waits for the lane's turn, and calls admit, which may refuse the request. It then waits for a worker, and calls hash.
// If ctx ends first, it returns errBusy: nothing has been done, which the context's error would not say.
func (q *hashQueue) run(ctx context.Context, l lane, admit func() error, hash func()) error {
	ticket := q.join(l)
	if ticket == nil {
		return errBusy()
	}
	defer ticket.LeaveLine()
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()
	if ticket.AwaitTurn(ctx) != nil {
		return errBusy()
	}
	if err := admit(); err != nil {
		return err
	}
	if !l.known {
		stranger, err := q.strangers.Acquire(ctx, l)
		if err != nil {
			return errBusy()
		}
		defer stranger.Leave()
	}
	if ticket.AwaitPlace(ctx) != nil {
		ticket.LeavePlace()
		return errBusy()
	}
	began := time.Now()
	// The worker rests for as long as it has worked. Otherwise a flood would take one of two cores, and more for its garbage.
	defer func() { time.AfterFunc(min(time.Since(began), maxRest), ticket.LeavePlace) }()
	hash()
	return nil
}

// join returns a ticket in the lane, or nil if too many requests are waiting.
func (q *hashQueue) join(l lane) *limit.Ticket[lane] {
	q.joining.Lock()
	defer q.joining.Unlock()
	most := full
	switch {
	case q.workers.Len(l) > 0:
		most = crowded
	case l.known:
		most = 2 * full
	}
	if q.workers.Total() >= most {
		return nil
	}
	return q.workers.Join(l)
}
