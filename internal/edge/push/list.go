package push

import (
	"google.golang.org/grpc"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// SubscribeList implements edgev1.PushServiceServer.
func (s *Service) SubscribeList(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
	h, err := s.started()
	if err != nil {
		return err
	}
	beat := h.heartbeats.start(in.GetHeartbeatMs(), func() error {
		return out.Send(&edgev1.ListEvent{Heartbeat: true})
	})
	return h.lists.Subscribe(out.Context(), in, beat, out.SendMsg)
}
