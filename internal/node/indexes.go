package node

import (
	"context"
	"slices"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/base/telemetry"
	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/core/engine/modelapi"
	"github.com/rocketcycle/rocketcycle/internal/storage/indexing"
	"github.com/rocketcycle/rocketcycle/internal/storage/pg"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// indexNames returns the names of the application's index Concerns.
func (a Application) indexNames() (names []string) {
	for _, m := range a.Mappings() {
		if m.Index != nil {
			names = append(names, m.Concern)
		}
	}
	return names
}

// setIndexes passes the phases of the indexes in s to the processor, unless it has them already. It returns an error if
// the process must not run, because it has a deleted index, or is a processor that lacks an active unique field.
func (r *processorRole) setIndexes(s *registry.State) error {
	if err := topology.CheckNotDeleted(s.Current.GetConfig(), r.ownIndexes...); err != nil {
		return txn.Errorf(errcode.FailedPrecondition, "%w", err)
	}
	if have := r.indexes.Load(); have != nil && have.Revision >= s.IndexRevision() {
		return nil
	}
	phases := &modelapi.Indexes{
		Revision: s.IndexRevision(), Unmaintained: map[string]bool{}, Unreadable: map[string]bool{},
		Rebuilding: map[string]bool{}, Lacking: map[string]string{},
	}
	for _, x := range s.Indexes() {
		if x.GetPhase() != rkcyv1.IndexState_PHASE_ACTIVE {
			phases.Unreadable[x.GetName()] = true
		}
		if x.GetPhase() == rkcyv1.IndexState_PHASE_REBUILDING {
			phases.Rebuilding[x.GetName()] = true
		}
		if x.GetPhase() == rkcyv1.IndexState_PHASE_DECLARED {
			phases.Unmaintained[x.GetName()] = true
		} else if !slices.Contains(r.ownIndexes, x.GetName()) {
			phases.Lacking[x.GetOf()] = x.GetName()
		}
	}
	r.indexes.Store(phases)
	if !r.cfg.Roles.Processor {
		return nil
	}
	return s.CheckUnique(r.cfg.concernNames(), r.ownIndexes)
}

// hasPartitions reports whether the processor has been assigned any partitions, even if it does not serve them yet.
func (r *processorRole) hasPartitions() bool {
	p := r.current.Load()
	return p != nil && p.Status().Partitions > 0
}

// buildTarget returns the database from which the node builds indexes, or nil if it builds none.
func (p *process) buildTarget() *pg.Target {
	primary := p.cfg.Platform.Primary()
	if db, ok := p.targets[primary.GetName()].(*pg.Target); ok && p.cfg.writes(primary) {
		return db
	}
	return nil
}

// runIndexing moves the indexes through their phases until ctx is done.
func (s *storageRole) runIndexing(ctx context.Context, router *topology.Router, c *components, owns func() bool) error {
	if !await(ctx, s.member.Announced()) {
		return nil
	}
	connect := func(ctx context.Context) (txn.Runner, error) {
		client, err := s.storageClient(ctx, router, c)
		if err != nil {
			return nil, err
		}
		return client.Background(), nil
	}
	return indexing.Run(ctx, indexing.Config{
		Log: s.cfg.log(), Names: router.Names(), Member: s.id, State: s.member.State, Position: s.guard.Position, Target: s.buildTarget(),
		Connect: connect, Logger: s.cfg.Logger, Owns: owns, Primary: s.guard.Target,
	})
}

// observeIndexes registers the metrics of backfills and builds.
func (s *storageRole) observeIndexes(i *telemetry.Instruments) {
	each := func(name string, value func(indexing.Progress) int64) {
		i.Observe(name, func(sample telemetry.Sample) {
			state, at := s.member.State(), s.guard.Position()
			if state == nil || at == nil {
				return
			}
			for _, x := range state.Indexes() {
				sample(float64(value(indexing.ProgressOf(x, at.Indexes[x.GetName()]))),
					attribute.String(telemetry.LabelConcern, x.GetName()))
			}
		})
	}
	each("rkcy.index.building", func(p indexing.Progress) int64 {
		if p.Building {
			return 1
		}
		return 0
	})
	each("rkcy.index.build.done", func(p indexing.Progress) int64 { return p.Done })
	each("rkcy.index.build.remaining", func(p indexing.Progress) int64 { return p.Remaining })
}
