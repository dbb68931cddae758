package recovery

import (
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/storageapi"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/storage/erasure"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// keepInterval is the time between checks of a database's copy of the platform topic.
const keepInterval = time.Second

// Keep maintains a storage target's copy of the platform topic, except while the target is paused, until ctx is done.
// It also records an obligation for each erasure that a restore of the database has undone. state may return nil.
// Keep returns at once if the target is not a PostgreSQL database.
func Keep(ctx context.Context, log kafka.Config, state func() *registry.State, name string, target storageapi.Target) {
	t, ok := target.(*pg.Target)
	if !ok {
		return
	}
	tick := time.NewTicker(keepInterval)
	defer tick.Stop()
	for failed := false; ; {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}
		s := state()
		if s == nil || s.TargetPaused(name) != nil {
			continue
		}
		err := keep(ctx, log, s, t)
		if err != nil && !failed && ctx.Err() == nil {
			log.WithDefaults().Logger.Warn("cannot copy the platform topic to the database; retrying", "target", name, "error", err)
		}
		failed = err != nil
	}
}

func keep(ctx context.Context, log kafka.Config, state *registry.State, t *pg.Target) error {
	ctx, cancel := context.WithTimeout(ctx, brokerTimeout)
	defer cancel()
	config, saved, eraser := state.Current.GetConfig(), pg.PlatformCopy{Target: t}, pg.Eraser{Target: t}
	// A database that predates an erasure also predates its entry in the audit log, so its copy is outdated.
	if outdated, err := saved.Outdated(ctx, config.GetLogId(), state.Next); !outdated {
		return err
	}
	undone, err := erasure.Undone(ctx, state.Operations, eraser)
	if err != nil {
		return err
	}
	for _, op := range undone {
		record := &rkcyv1.PlatformRecord{Kind: &rkcyv1.PlatformRecord_Obligation{Obligation: erasure.Obligation(op)}}
		if err := registry.Append(ctx, log, topology.NewNames(config), "obligation", record); err != nil {
			return err
		}
		if err := eraser.Record(ctx, op.GetId()); err != nil { // from now on, the obligation stands for it
			return err
		}
	}
	return saved.Update(ctx, config.GetLogId(), state.Durable())
}
