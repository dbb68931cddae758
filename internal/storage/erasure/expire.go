package erasure

import (
	"context"
	"log/slog"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// expireInterval is the time between deletions of expired rows, and the time limit of each.
const expireInterval = 10 * time.Minute

// Expire periodically deletes the expired outcome records of a storage target, except
// while it is paused, until ctx is done. It returns at once if the target is not a PostgreSQL database. history is the
// retention of the history.
func Expire(
	ctx context.Context, target storageapi.Target, history time.Duration, published func() *rkcyv1.PlatformConfig,
	paused func() bool, logger *slog.Logger,
) {
	t, ok := target.(*pg.Target)
	if !ok {
		return
	}
	tick := time.NewTicker(expireInterval)
	defer tick.Stop()
	for {
		if !paused() {
			// Log only at debug level: the storage worker already reports a database that is
			// unavailable or bound to another log, and Check reports overdue rows.
			if err := expire(ctx, t, history, published()); err != nil && ctx.Err() == nil {
				logger.Debug("cannot delete expired rows; retrying later", "error", err)
			}
		}
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
	}
}

func expire(ctx context.Context, t *pg.Target, history time.Duration, config *rkcyv1.PlatformConfig) error {
	ctx, cancel := context.WithTimeout(ctx, expireInterval)
	defer cancel()
	at, err := t.Position(ctx)
	if err != nil {
		return err
	}
	// The database may belong to another platform, with a longer idempotency window.
	if err := at.Check(topology.LogOf(config)); err != nil {
		return err
	}
	return pg.Eraser{Target: t}.DeleteExpired(ctx, topology.IdempotencyWindow(config), time.Now().Add(-history))
}
