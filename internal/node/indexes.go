package node

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.opentelemetry.io/otel/attribute"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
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

// AwaitIndexes waits until requests can use the application's indexes, except for those whose build has failed or is
// paused. If ctx ends first, the error says what is missing. Call it after Ready. It returns at once unless the node
// both runs transactions and builds indexes, because it would depend on processes that may not have started.
//
// Ready cannot include this wait: a build begins only when the last older processor has stopped, and a rolling upgrade
// stops that one only when the new one is ready.
func (n *Node) AwaitIndexes(ctx context.Context) error {
	if !n.cfg.Roles.Processor || n.buildTarget() == nil || len(n.processors.ownIndexes) == 0 {
		return nil
	}
	for {
		err := n.checkIndexes(ctx)
		if err == nil || supervise.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

// checkIndexes returns an error if an index of the application is pending, or may be.
func (n *Node) checkIndexes(ctx context.Context) error {
	s := n.member.State()
	if n.processors.indexes.Load().Revision < s.IndexRevision() {
		return errors.New("the processor has not learned the phases of the indexes")
	}
	at, err := n.guard.Target.Position(ctx) // the guard's own position can be a second old
	if err != nil {
		return fmt.Errorf("read the state of the indexes: %w", err)
	}
	for _, x := range s.Indexes() {
		if slices.Contains(n.processors.ownIndexes, x.GetName()) && indexing.IsPending(&at, x) {
			return fmt.Errorf("the index %s has not been built yet", x.GetName())
		}
	}
	return nil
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
