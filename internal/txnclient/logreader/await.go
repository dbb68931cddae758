package logreader

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// Await polls until the outcome changes or ctx is done. It returns nil in both cases. Between polls it holds no
// consumer, so a caller that waits for long costs one Refresh per second.
func (l *Lookup) Await(ctx context.Context) error {
	before := l.Outcome().Response
	backoff := supervise.Backoff{Min: 20 * time.Millisecond, Max: time.Second}
	for l.Outcome().Response == before {
		if backoff.Wait(ctx) != nil {
			return nil //nolint:nilerr // the end of ctx is not a failure
		}
		if err := l.Refresh(ctx); err != nil && ctx.Err() == nil {
			return err
		}
	}
	return nil
}
