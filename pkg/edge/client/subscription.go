package client

import (
	"cmp"
	"context"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/edge/difference"
	"github.com/rocketcycle/rocketcycle/internal/edge/listcopy"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// SubscribeQuery follows a generated method that only reads, such as a function with the option read_only. It calls fn
// with the method's response, and again whenever a change makes that differ, until ctx ends or fn returns an error. method
// has the form /package.Service/Method.
//
// If the method fails, for example with NotFound, fn gets that status as its second argument, and the subscription
// continues. If the edge fails, SubscribeQuery resumes at any edge, however long that takes. No response is older than the
// one before. WithStaleHandler tells when the last response may be out of date.
func SubscribeQuery[Out proto.Message](
	ctx context.Context, c *Client, method string, in proto.Message, fn func(response Out, failure error) error,
) error {
	body, err := proto.Marshal(in)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "the request cannot be encoded: %v", err)
	}
	request := &edgev1.SubscribeQueryRequest{Request: body, HeartbeatMs: defaultHeartbeatMs, Differences: true}
	request.Service, request.Method, _ = strings.Cut(strings.TrimPrefix(method, "/"), "/")
	var last *edgev1.QueryEvent
	open := func(ctx context.Context, push edgev1.PushServiceClient, _ bool) (grpc.ServerStreamingClient[edgev1.QueryEvent], error) {
		return push.SubscribeQuery(ctx, request)
	}
	return follow(ctx, c, open, request.GetHeartbeatMs(), func(e *edgev1.QueryEvent) error {
		if e.GetDifference() != nil {
			value, err := difference.Apply(last.GetResponse().GetValue(), e.GetDifference())
			if err != nil {
				return status.Error(codes.Internal, err.Error())
			}
			e = &edgev1.QueryEvent{Response: &anypb.Any{TypeUrl: last.GetResponse().GetTypeUrl(), Value: value}}
		}
		if proto.Equal(e, last) { // a resumed stream can start with what the last one ended with
			return nil
		}
		last = e
		var none Out
		if e.GetError() != nil {
			return fn(none, status.ErrorProto(e.GetError()))
		}
		decoded, err := e.GetResponse().UnmarshalNew()
		if err != nil {
			return status.Errorf(codes.Internal, "the response of %s cannot be decoded: %v", method, err)
		}
		response, ok := decoded.(Out)
		if !ok {
			return status.Errorf(codes.InvalidArgument, "%s returns a %T, but the callback takes a %T", method, decoded, none)
		}
		return fn(response, nil)
	})
}

// Subscribe calls fn with the current state of an instance and then with each new one, until ctx ends or fn returns an
// error. It resumes like SubscribeQuery. It skips an event that repeats the last state, unless the request asks only for
// versions, which cannot show that.
func (c *Client) Subscribe(ctx context.Context, in *edgev1.SubscribeRequest, fn func(*edgev1.InstanceEvent) error) error {
	var last *edgev1.InstanceEvent // holds a copy of the last state, because fn may modify its event
	in = proto.CloneOf(in)
	in.HeartbeatMs = cmp.Or(in.GetHeartbeatMs(), defaultHeartbeatMs)
	open := func(ctx context.Context, push edgev1.PushServiceClient, _ bool) (grpc.ServerStreamingClient[edgev1.InstanceEvent], error) {
		return push.Subscribe(ctx, in)
	}
	return follow(ctx, c, open, in.GetHeartbeatMs(), func(e *edgev1.InstanceEvent) error {
		// The version is not enough, because it can repeat after a recovery has lost changes.
		state := &edgev1.InstanceEvent{Version: e.GetVersion(), Instance: proto.CloneOf(e.GetInstance())}
		if in.GetContent() == edgev1.SubscribeRequest_STATE && proto.Equal(state, last) {
			return nil
		}
		last = state
		return fn(e)
	})
}

// SubscribeList calls fn with the rows of a live list, in order, and again after each update, until ctx ends or fn
// returns an error. The rows reflect whole transactions. fn may keep them, but must not modify them. If the edge fails,
// SubscribeList resumes like Subscribe, and calls fn even if nothing has changed. It ignores in.After. The list reflects the
// client's earlier writes.
func (c *Client) SubscribeList(ctx context.Context, in *edgev1.SubscribeListRequest, fn func([]*edgev1.ListRow) error) error {
	in = proto.CloneOf(in)
	in.HeartbeatMs = cmp.Or(in.GetHeartbeatMs(), defaultHeartbeatMs)
	always := in.GetLinearizable()
	var list listcopy.List
	open := func(ctx context.Context, push edgev1.PushServiceClient, syncs bool) (grpc.ServerStreamingClient[edgev1.ListEvent], error) {
		in.After = list.Resume()
		in.Linearizable = always || syncs || len(c.Session()) > 0
		return push.SubscribeList(ctx, in)
	}
	return follow(ctx, c, open, in.GetHeartbeatMs(), func(e *edgev1.ListEvent) error {
		if update, err := list.Apply(e); update == nil {
			return err
		}
		return fn(list.Rows)
	})
}

// isTemporary reports whether a subscription or a wait that has failed with err may succeed later.
func isTemporary(err error) bool {
	st := status.Convert(err)
	_, requested := outcome.RetryDelay(st)
	return requested || st.Code() == codes.Unavailable || st.Code() == codes.DeadlineExceeded ||
		outcome.Info(st).GetReason() == errreason.SlowReader
}

// awaitResume waits until the next attempt is due. It returns an error if ctx ends or the client is closed first.
func (c *Client) awaitResume(ctx context.Context, failures int, cause error) error {
	st := status.Convert(cause)
	least, _ := outcome.RetryDelay(st)
	switch {
	case c.pause(ctx, time.Time{}, failures, least):
		return nil
	case c.life.Err() != nil:
		return errClosed()
	default:
		return status.Errorf(status.FromContextError(ctx.Err()).Code(), "%v; the last attempt: %s", ctx.Err(), st.Message())
	}
}
