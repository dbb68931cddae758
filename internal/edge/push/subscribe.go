package push

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Subscribe implements edgev1.PushServiceServer. It follows the built-in read of the instance as a live query.
func (s *Service) Subscribe(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
	h, err := s.started()
	if err != nil {
		return err
	}
	if err := s.checkSubscription(access.CallerFrom(out.Context()), in); err != nil {
		return err
	}
	beat := h.heartbeats.start(in.GetHeartbeatMs(), func() error {
		return out.Send(&edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_HEARTBEAT})
	})
	kind := edgev1.InstanceEvent_CURRENT
	return s.follow(out, h, beat, func(ctx context.Context, sub *subscriber) error {
		result, err := s.read(ctx, sub, in)
		if err != nil {
			return err
		}
		event, err := s.view(ctx, sub, in, result)
		if err != nil {
			return err
		}
		if isNews, err := sub.note(event); !isNews {
			return err
		}
		event.Kind = kind
		kind = edgev1.InstanceEvent_CHANGED
		return sub.stream.Send(result.Prepare(event))
	})
}

func (s *Service) checkSubscription(caller txn.Caller, in *edgev1.SubscribeRequest) error {
	if edgev1.SubscribeRequest_Content_name[int32(in.GetContent())] == "" {
		return txn.Errorf(errcode.InvalidArgument, "unknown content value %d; use STATE or VERSION", in.GetContent())
	}
	if err := s.cfg.Rules.CheckOpen(caller, in.GetConcern()); err != nil {
		return err
	}
	if in.GetConcern() == "" || s.cfg.InstanceType(in.GetConcern()) == "" {
		return txn.Errorf(errcode.Unimplemented, "unknown Concern %q", in.GetConcern())
	}
	if err := txnlimit.CheckKey(in.GetKey()); err != nil {
		return txn.Errorf(errcode.InvalidArgument, "%w", err)
	}
	if err := s.cfg.Rules.Concern(in.GetConcern()).CheckKey(in.GetKey()); err != nil {
		return err
	}
	return nil
}

// read returns the latest state of the instance. The read has no caller, so that all subscribers share it.
func (s *Service) read(ctx context.Context, sub *subscriber, in *edgev1.SubscribeRequest) (*livequery.Result, error) {
	trusted, cancel := context.WithTimeout(txn.WithCaller(ctx, txn.Caller{}), lookupTimeout)
	defer cancel()
	result, err := sub.watcher.Latest(trusted,
		txn.Step{Concern: in.GetConcern(), Key: in.GetKey(), Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ})
	if err == nil && result.Failure != nil && txn.CodeOf(result.Failure) != errcode.NotFound {
		err = result.Failure
	}
	if _, ours := errors.AsType[*txn.Error](err); !ours || !access.CallerFrom(ctx).EndUser {
		return result, err
	}
	public, withheld := access.ReadError(in.GetConcern(), err)
	if withheld && ctx.Err() == nil {
		s.cfg.Logger.WarnContext(ctx, "an end user's read has failed", "concern", in.GetConcern(), "error", err)
	}
	return nil, public
}

// view returns what the caller may see of a state. A hidden instance gives the same event as a missing one.
func (s *Service) view(
	ctx context.Context, sub *subscriber, in *edgev1.SubscribeRequest, state *livequery.Result,
) (*edgev1.InstanceEvent, error) {
	if state.Failure != nil {
		return &edgev1.InstanceEvent{}, nil //nolint:nilerr // the read has found no instance, which is a state like any other
	}
	value := state.Value
	if access.CallerFrom(ctx).EndUser {
		rule := s.cfg.Rules.Concern(in.GetConcern())
		instance := rule.Decode(value)
		caller, err := sub.stream.Resolve(ctx, rule, instance)
		if err != nil {
			return nil, err
		}
		var level access.Level
		value, level = s.cfg.Rules.View(caller, in.GetConcern(), instance)
		if level == access.None {
			return &edgev1.InstanceEvent{}, nil
		}
	} else {
		value = s.cfg.Rules.Concern(in.GetConcern()).MaskStored(value)
	}
	event := &edgev1.InstanceEvent{Version: state.Version}
	if in.GetContent() == edgev1.SubscribeRequest_STATE {
		event.Instance = logreader.Typed(s.cfg.InstanceType(in.GetConcern()), value)
	}
	return event, nil
}
