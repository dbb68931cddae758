package push

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// SubscribeList implements edgev1.PushServiceServer.
func (s *Service) SubscribeList(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
	if err := s.cfg.Rules.CheckOpen(access.CallerFrom(out.Context()), in.GetConcern()); err != nil {
		return err
	}
	rule := s.cfg.Rules.Concern(in.GetConcern())
	heartbeat := func(stale bool) any { return &edgev1.ListEvent{Heartbeat: true, Stale: stale} }
	err := s.serve(out, in.GetHeartbeatMs(), heartbeat, func(ctx context.Context, c client) error {
		caller, err := c.members.ResolveList(ctx, rule, in.GetFilter())
		if err != nil {
			return err
		}
		return c.hubs.lists.Subscribe(txn.WithCaller(ctx, caller), in, c)
	})
	if rule.Tenant == nil && errors.Is(err, memberships.ErrRemoved) { // a former reader still has its own instances
		return errResubscribe()
	}
	return err
}
