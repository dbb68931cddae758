package livelist

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

// StaleAfter is the time for which the edge must have been unable to refresh data before it tells the subscribers. See
// docs/design/live-queries.md#stale-data.
const StaleAfter = 4 * time.Second

// Heartbeat keeps a quiet stream alive. While the stream's goroutine waits for changes, it calls Beat each time that
// Due fires. The zero value sends nothing.
type Heartbeat struct {
	Due  <-chan time.Time
	Send func(stale bool) error
	// Stale reports whether the stream's data is stale. It may be nil.
	Stale func() bool
}

// Beat sends a heartbeat.
func (b Heartbeat) Beat() error { return b.Send(b.Stale != nil && b.Stale()) }

// Overdue reports whether a wait that began at the given time makes data stale. The zero time means that there is no wait.
func Overdue(since time.Time) bool { return !since.IsZero() && time.Since(since) >= StaleAfter }

// MaxAge returns the time after which a list or a query is computed again, although the edge has seen no reason to. It is
// random, so that those that have started together drift apart.
func MaxAge() time.Duration {
	return 3*time.Minute + rand.N(2*time.Minute) //nolint:gosec // jitter needs no secure randomness
}

// AwaitTurn is like turn.BeginUpdate, and sends heartbeats meanwhile. The wait can be long, and a client that took it for a
// dead stream would subscribe again.
func (b Heartbeat) AwaitTurn(ctx context.Context, turn *budget.Turn) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// The stream keeps its place while it sends, or it would never get its turn if the line were longer than its interval.
	sending := make(chan struct{}, 1)
	granted := lineUp(ctx, turn, sending)
	for {
		select {
		case err, ok := <-granted:
			if ok {
				return err
			}
			granted = lineUp(ctx, turn, sending)
		case <-b.Due:
			sending <- struct{}{}
			if err := b.Beat(); err != nil {
				cancel()
				<-granted //nolint:errcheck // the failed send is the stream's error
				turn.End()
				return err
			}
			select {
			case <-sending:
			default:
			}
		}
	}
}

// lineUp returns a channel that gets the result of turn.BeginUpdate. If the turn comes while sending has a value, it takes
// that, passes the turn on, and closes the channel. A client that does not read must not hold up its caller's other streams.
func lineUp(ctx context.Context, turn *budget.Turn, sending <-chan struct{}) <-chan error {
	granted := make(chan error)
	go func() {
		defer close(granted)
		err := turn.BeginUpdate(ctx)
		select {
		case granted <- err:
		case <-sending:
			turn.End()
		}
	}()
	return granted
}
