package push

import (
	"context"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/logrecord"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/edge/members"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Subscribe implements edgev1.PushServiceServer.
func (s *Service) Subscribe(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
	h, err := s.started()
	if err != nil {
		return err
	}
	if edgev1.SubscribeRequest_Content_name[int32(in.GetContent())] == "" {
		return txn.Errorf(errcode.InvalidArgument, "unknown content value %d; use STATE or VERSION", in.GetContent())
	}
	caller := access.CallerFrom(out.Context())
	if err := s.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return err
	}
	at := address{key: in.GetKey()}
	at.TopicPartition, err = s.partition(h, in)
	if err != nil {
		return err
	}
	beat := h.heartbeats.start(in.GetHeartbeatMs(), func() error {
		return out.Send(&edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_HEARTBEAT})
	})
	if caller.EndUser {
		return s.cfg.Members.Serve(out.Context(), out.SendMsg, func(ctx context.Context, stream *members.Stream) error {
			v := &viewer{hub: h.instances, caller: caller, in: in, stream: stream}
			return v.subscribe(ctx, at, beat)
		})
	}
	return h.instances.subscribe(out.Context(), in, at, beat, out.SendMsg)
}

func (s *Service) partition(h *hubs, in *edgev1.SubscribeRequest) (logrecord.TopicPartition, error) {
	if in.GetConcern() == "" || s.cfg.InstanceType(in.GetConcern()) == "" {
		return logrecord.TopicPartition{}, txn.Errorf(errcode.Unimplemented, "unknown Concern %q", in.GetConcern())
	}
	if err := txnlimit.CheckKey(in.GetKey()); err != nil {
		return logrecord.TopicPartition{}, txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if err := s.cfg.Rules.Concern(in.GetConcern()).CheckKey(in.GetKey()); err != nil {
		return logrecord.TopicPartition{}, err
	}
	return h.instances.log.Changes(in.GetConcern(), in.GetKey())
}

// subscribe streams an instance's changes, without restrictions, until ctx is done or an error occurs.
func (h *instances) subscribe(
	ctx context.Context, in *edgev1.SubscribeRequest, at address, beat live.Heartbeat, send func(any) error,
) error {
	of := in.GetConcern()
	var after int64
	if in.GetAfter() != "" {
		offset, ok, err := parsePosition(at.TopicPartition, in.GetAfter())
		if err != nil {
			return err
		}
		if !ok {
			return positionExpired()
		}
		after = offset + 1
	}
	s, from, err := h.join(ctx, of, at)
	if err != nil {
		return err
	}
	defer h.leave(s)

	publish := func(c *change, missed uint64) error {
		if missed > 0 {
			gap := &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_GAP, Position: in.GetAfter(), Missed: missed}
			if err := send(gateway.Prepare(gap)); err != nil {
				return err
			}
		}
		in.After = c.position
		if in.GetContent() == edgev1.SubscribeRequest_VERSION {
			return send(c.brief)
		}
		return send(c.full)
	}
	seen := uint64(0) // the version sent in the CURRENT event, if any
	if in.GetAfter() == "" {
		if seen, err = h.current(ctx, in, position(at.TopicPartition, from-1), send); err != nil {
			return err
		}
	} else {
		last, n, err := h.since(ctx, of, at, after, from)
		if err != nil {
			return err
		}
		if last != nil {
			err = publish(last, n-1)
		} else {
			err = beat.Send() // tells the client that it is up to date
		}
		if err != nil {
			return err
		}
	}
	// Skip changes from before the subscriber joined. Such a change may still be waiting for
	// publication, but the events sent above already cover it.
	after = max(after, from)
	for {
		c, missed, err := h.wait(ctx, s, seen, beat)
		if err != nil {
			return err
		}
		if c.offset < after {
			continue // the client already has this change
		}
		seen = 0
		if err := publish(c, missed); err != nil {
			return err
		}
	}
}

// current sends the instance's current state and returns its version.
func (h *instances) current(ctx context.Context, in *edgev1.SubscribeRequest, position string, send func(any) error) (uint64, error) {
	look, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	version, value, err := h.cfg.Current(look, in.GetConcern(), in.GetKey())
	if err != nil {
		return 0, err
	}
	e := &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_CURRENT, Position: position, Version: version}
	if version > 0 && in.GetContent() == edgev1.SubscribeRequest_STATE {
		e.Instance = message(h.cfg.InstanceType(in.GetConcern()), value)
	}
	in.After = position
	return version, send(e)
}
