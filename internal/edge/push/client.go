package push

import (
	"context"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/edge/stream"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// client is the stream of one subscription. Its events pass the check of its memberships, and its heartbeats do not.
//
//	events ─► memberships.Stream ─► stream.Stream ─► gRPC
//	                  heartbeats ─┘
type client struct {
	hubs    *hubs
	ctx     context.Context //nolint:containedctx // livelist.Client has no other
	members *memberships.Stream
	stream  *stream.Stream
}

// serve calls the handler of a subscription, which must return when its context is done.
func (s *Service) serve(
	out grpc.ServerStream, heartbeatMs uint32, heartbeat func(stale bool) any, handler func(context.Context, client) error,
) error {
	h := s.hubs.Load()
	if h == nil {
		return txn.Errorf(errcode.Unavailable, "the edge is starting; try again")
	}
	cfg := stream.Config{Send: out.SendMsg, Heartbeat: heartbeat, Interval: defaults.Heartbeat(heartbeatMs), Probe: h.probe}
	return stream.Serve(out.Context(), cfg, func(ctx context.Context, st *stream.Stream) error {
		return s.cfg.Members.Serve(ctx, st.Send, func(ctx context.Context, members *memberships.Stream) error {
			return handler(ctx, client{hubs: h, ctx: ctx, members: members, stream: st})
		})
	})
}

// Send implements livelist.Client.
func (c client) Send(event any) error { return c.members.Send(c.ctx, event) }

// Start implements livelist.Client.
func (c client) Start(stale func() bool) {
	c.stream.Start(func() bool { return stale() || c.members.Unconfirmed() })
}
