package push

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// SubscribeQuery implements edgev1.PushServiceServer.
func (s *Service) SubscribeQuery(in *edgev1.SubscribeQueryRequest, out grpc.ServerStreamingServer[edgev1.QueryEvent]) error {
	query, err := s.cfg.OpenQuery(out.Context(), in)
	if err != nil {
		return err
	}
	defer query.Close()
	heartbeat := func(stale bool) any { return &edgev1.QueryEvent{Heartbeat: true, Stale: stale} }
	err = s.serve(out, in.GetHeartbeatMs(), heartbeat, func(ctx context.Context, c client) error {
		sub := &subscriber{client: c, view: query.Call, differences: query.Differences, logger: s.cfg.Logger}
		return sub.follow(ctx)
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
