package txnlog

import (
	"context"
	"time"
)

// The pause between two polls of Await starts at minPollPause, and doubles up to maxPollPause.
const (
	minPollPause = 20 * time.Millisecond
	maxPollPause = time.Second
)

// Await polls until the outcome changes or ctx is done. It returns nil in both cases. Between polls it holds no
// consumer, so a caller that waits for long costs one Refresh per second.
func (l *Lookup) Await(ctx context.Context) error {
	before := l.Outcome().Response
	for pause := minPollPause; l.Outcome().Response == before; pause = min(2*pause, maxPollPause) {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(pause):
		}
		if err := l.Refresh(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}
