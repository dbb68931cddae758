package admin

import (
	"context"
	"slices"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/control/registry"
	"github.com/rocketcycle/rocketcycle/internal/control/topology"
	"github.com/rocketcycle/rocketcycle/internal/flows/changehandler"
	"github.com/rocketcycle/rocketcycle/internal/kafka"
	"github.com/rocketcycle/rocketcycle/internal/txnlog/kafkalog"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	adminv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/admin/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Pause implements adminv1.PlatformServiceServer. Pausing a paused scope is not an error.
func (s *Service) Pause(ctx context.Context, in *adminv1.PauseRequest) (*adminv1.PauseResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	scope := scopeOf(in.GetScope())
	if err := s.catalog.checkScope(scope); err != nil {
		return nil, err
	}
	return s.pause(ctx, in.GetReason(), registry.ActionPause, scope)
}

// Resume implements adminv1.PlatformServiceServer. It also accepts a paused scope that has since
// been removed from the platform.
func (s *Service) Resume(ctx context.Context, in *adminv1.PauseRequest) (*adminv1.PauseResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	text := registry.ScopeText(scopeOf(in.GetScope()))
	var paused []string
	for _, op := range state.Pauses {
		own := registry.ScopeText(op.GetScope())
		if own == text {
			return s.pause(ctx, in.GetReason(), registry.ActionResume, op.GetScope())
		}
		paused = append(paused, own)
	}
	if len(paused) == 0 {
		paused = []string{"nothing"}
	}
	return nil, txn.Errorf(errcode.FailedPrecondition, "%s is not paused; currently paused: %s", text, strings.Join(paused, ", "))
}

func (s *Service) pause(ctx context.Context, reason, action string, scope *rkcyv1.PauseScope) (*adminv1.PauseResponse, error) {
	if _, err := s.Begin(ctx, reason, action, registry.ScopeText(scope), scope); err != nil {
		return nil, err
	}
	state, err := s.state(ctx)
	if err != nil {
		return nil, err
	}
	return &adminv1.PauseResponse{Pauses: pauses(state.Pauses)}, nil
}

func scopeOf(in *adminv1.Scope) *rkcyv1.PauseScope {
	out := &rkcyv1.PauseScope{Concern: in.GetConcern(), Partition: -1, Target: in.GetTarget(), Schedule: in.GetSchedule(), Source: in.GetSource()}
	if in.Partition != nil {
		out.Partition = in.GetPartition()
	}
	return out
}

func pauses(list []*rkcyv1.Operation) (out []*adminv1.PauseState) {
	for _, op := range list {
		scope := &adminv1.Scope{Concern: op.GetScope().GetConcern(), Target: op.GetScope().GetTarget(), Schedule: op.GetScope().GetSchedule(), Source: op.GetScope().GetSource()}
		if n := op.GetScope().GetPartition(); n >= 0 && scope.GetConcern() != "" {
			scope.Partition = &n
		}
		out = append(out, &adminv1.PauseState{Scope: scope, Author: op.GetAuthor(), SinceMs: op.GetTimeMs(), Reason: op.GetReason()})
	}
	return out
}

// Skip implements adminv1.PlatformServiceServer.
func (s *Service) Skip(ctx context.Context, in *adminv1.SkipRequest) (*adminv1.SkipResponse, error) {
	if err := Check(in); err != nil {
		return nil, err
	}
	failing, err := s.failingChanges(ctx, in.GetChangeHandler())
	if err != nil {
		return nil, err
	}
	at := slices.IndexFunc(failing, func(c *adminv1.SkippableChange) bool { return c.GetId() == in.GetId() })
	if at < 0 {
		return nil, txn.Errorf(errcode.FailedPrecondition, "change handler %q is not failing on change %q; the status lists the changes that can be skipped", in.GetChangeHandler(), in.GetId())
	}
	if _, err := s.Begin(ctx, in.GetReason(), registry.ActionSkip, registry.SkipText(in.GetChangeHandler(), in.GetId()), nil); err != nil {
		return nil, err
	}
	return &adminv1.SkipResponse{Failing: slices.Delete(failing, at, at+1)}, nil
}

// failingChanges returns, for each partition in which a change handler is failing, the first change
// that fails.
func (s *Service) failingChanges(ctx context.Context, name string) (out []*adminv1.SkippableChange, err error) {
	brokers, err := kafka.NewAdmin(s.Log)
	if err != nil {
		return nil, err
	}
	defer brokers.Close()
	names := s.Router.Names()
	for _, c := range s.Router.Config().GetConcerns() {
		if topology.ChangeHandlerOf(c, name) == nil {
			continue
		}
		at, err := brokers.GroupPositions(ctx, names.HandlerGroup(c.GetName(), name), partitionsOf(names.StorageTopic(c.GetName()), c.GetPartitions()))
		if err != nil {
			return nil, kafkalog.Unavailable(err)
		}
		for _, p := range at {
			if note, _ := changehandler.ParseMetadata(p.Metadata); note.Failing > 0 {
				out = append(out, &adminv1.SkippableChange{Concern: c.GetName(), Key: note.Key, Id: note.ID, Error: note.Error})
			}
		}
	}
	return out, nil
}
