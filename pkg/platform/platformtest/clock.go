package platformtest

import (
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
)

// Clock is a manually advanced clock. It controls effective times, deadlines, scheduled calls,
// schedules, the sleeps and waits of sagas, and the backoff of compensations. Leases, sessions and client
// timeouts use real time. It is safe for concurrent use.
type Clock struct {
	mu  sync.Mutex
	now time.Time
}

// NewClock returns a clock set to now, or to the current time if now is zero.
func NewClock(now time.Time) *Clock {
	if now.IsZero() {
		now = time.Now()
	}
	return &Clock{now: quantity.FloorTime(now)}
}

// Now returns the clock's time.
func (c *Clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

// Advance moves the clock forward by d, rounded up to milliseconds as due times are. Processors notice within 50 ms of
// real time.
func (c *Clock) Advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = quantity.CeilTime(c.now.Add(d))
}
