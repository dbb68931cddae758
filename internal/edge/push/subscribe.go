package push

import (
	"context"
	"errors"

	"google.golang.org/grpc"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/logreader"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// Subscribe implements edgev1.PushServiceServer. It follows the built-in read of the instance as a live query.
func (s *Service) Subscribe(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
	if err := s.checkSubscription(access.CallerFrom(out.Context()), in); err != nil {
		return err
	}
	view := func(ctx context.Context, resolve access.Resolver, run dispatch.QueryRunner) (*dispatch.Event, error) {
		state, err := s.read(ctx, in, run)
		if err != nil {
			return nil, err
		}
		event, err := s.instanceEvent(ctx, in, resolve, state)
		if err != nil {
			return nil, err
		}
		event.Kind = edgev1.InstanceEvent_CHANGED
		return dispatch.NewEvent(event, event.GetVersion() == 0)
	}
	heartbeat := func(stale bool) any { return &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_HEARTBEAT, Stale: stale} }
	return s.serve(out, in.GetHeartbeatMs(), heartbeat, func(ctx context.Context, c client) error {
		return (&subscriber{client: c, view: view, logger: s.cfg.Logger}).follow(ctx)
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

// read returns the latest state of the instance, which has version 0 if there is none. The read has no caller, so that all
// subscribers share it.
func (s *Service) read(ctx context.Context, in *edgev1.SubscribeRequest, run dispatch.QueryRunner) (dispatch.QueryOutcome, error) {
	trusted, cancel := context.WithTimeout(txn.WithCaller(ctx, txn.Caller{}), lookupTimeout)
	defer cancel()
	state, err := run(trusted,
		txn.Step{Concern: in.GetConcern(), Key: in.GetKey(), Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ})
	if err == nil && state.Failure != nil && txn.CodeOf(state.Failure) != errcode.NotFound {
		err = state.Failure
	}
	if _, ours := errors.AsType[*txn.Error](err); ours {
		err = s.cfg.Rules.ViewOf(ctx, nil).Error(ctx, s.cfg.Logger, in.GetConcern(), err)
	}
	return state, err
}

// instanceEvent shows a state as a plain read does. A hidden instance gives the same event as a missing one.
func (s *Service) instanceEvent(
	ctx context.Context, in *edgev1.SubscribeRequest, resolve access.Resolver, state dispatch.QueryOutcome,
) (*edgev1.InstanceEvent, error) {
	if state.Version == 0 {
		return &edgev1.InstanceEvent{}, nil
	}
	value, level, err := s.cfg.Rules.ViewOf(ctx, resolve).Stored(in.GetConcern(), state.Value)
	if err != nil || level == access.None {
		return &edgev1.InstanceEvent{}, err
	}
	event := &edgev1.InstanceEvent{Version: state.Version}
	if in.GetContent() == edgev1.SubscribeRequest_STATE {
		event.Instance = logreader.Typed(s.cfg.InstanceType(in.GetConcern()), value)
	}
	return event, nil
}
