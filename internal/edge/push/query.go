package push

import (
	"context"
	"errors"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// SubscribeQuery implements edgev1.PushServiceServer.
func (s *Service) SubscribeQuery(in *edgev1.SubscribeQueryRequest, out grpc.ServerStreamingServer[edgev1.QueryEvent]) error {
	h, err := s.started()
	if err != nil {
		return err
	}
	query, err := s.cfg.OpenQuery(out.Context(), in)
	if err != nil {
		return err
	}
	defer query.Close()
	beat, stop := h.heartbeats.start(out.Context(), in.GetHeartbeatMs(), func(stale bool) error {
		return out.Send(&edgev1.QueryEvent{Heartbeat: true, Stale: stale})
	})
	defer stop()
	err = s.follow(out, h, beat, func(ctx context.Context, resolve access.Resolver, run dispatch.QueryRunner) (proto.Message, error) {
		return query.Call(ctx, resolve, run)
	})
	// A query can involve several tenants, so only its next run can tell what is left.
	if errors.Is(err, memberships.ErrRemoved) {
		return errResubscribe()
	}
	return err
}

func errResubscribe() error {
	return txn.Errorf(errcode.Unavailable, "the caller's memberships have changed; subscribe again")
}
