package supervise

import (
	"context"
	"time"
)

// Backoff yields the pauses between the attempts of an operation. They double from Min up to Max. It is not safe for
// concurrent use.
type Backoff struct {
	Min, Max time.Duration
	// Last is the latest pause, or 0 before the first one.
	Last time.Duration
}

// Next returns the next pause.
func (b *Backoff) Next() time.Duration {
	b.Last = min(max(2*b.Last, b.Min), b.Max)
	return b.Last
}

// Wait sleeps for the next pause or until ctx is done, and returns ctx.Err().
func (b *Backoff) Wait(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Reset makes the next pause the shortest again.
func (b *Backoff) Reset() { b.Last = 0 }
