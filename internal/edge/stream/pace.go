package stream

import (
	"math/rand/v2"
	"runtime"
	"time"

	"golang.org/x/time/rate"
)

// StaleAfter is the time for which the edge must have been unable to refresh data before it tells the subscribers.
const StaleAfter = 4 * time.Second

// updatesPerCore limits the updates per second that one list or query sends, after a burst of burstUpdates. Writing one
// to a socket takes about 35 µs. Waking thousands of subscribers at once would delay every request at the edge.
const updatesPerCore, burstUpdates = 8000, 100

// Overdue reports whether a wait that began at the given time makes data stale. The zero time means that there is no wait.
func Overdue(since time.Time) bool { return !since.IsZero() && time.Since(since) >= StaleAfter }

// MaxAge returns the time after which a list or a query is computed again, although the edge has seen no reason to. It is
// random, so that those that have started together drift apart.
func MaxAge() time.Duration {
	return 3*time.Minute + rand.N(2*time.Minute) //nolint:gosec // jitter needs no secure randomness
}

// NewPace returns the limiter with which the subscribers of one list or query take turns.
func NewPace() *rate.Limiter {
	return rate.NewLimiter(rate.Limit(updatesPerCore*runtime.GOMAXPROCS(0)), burstUpdates)
}
