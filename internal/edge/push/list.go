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
	h, err := s.started()
	if err != nil {
		return err
	}
	beat, stop := h.heartbeats.start(out.Context(), in.GetHeartbeatMs(), func(stale bool) error {
		return out.Send(&edgev1.ListEvent{Heartbeat: true, Stale: stale})
	})
	defer stop()
	if err := s.cfg.Rules.CheckOpen(access.CallerFrom(out.Context()), in.GetConcern()); err != nil {
		return err
	}
	rule := s.cfg.Rules.Concern(in.GetConcern())
	err = s.cfg.Members.Serve(out.Context(), out.SendMsg, func(ctx context.Context, stream *memberships.Stream) error {
		caller, err := stream.ResolveList(ctx, rule, in.GetFilter())
		if err != nil {
			return err
		}
		return h.lists.Subscribe(txn.WithCaller(ctx, caller), in, beat, func(event any) error { return stream.Send(ctx, event) })
	})
	if rule.Tenant == nil && errors.Is(err, memberships.ErrRemoved) { // a former reader still has its own instances
		return errResubscribe()
	}
	return err
}
