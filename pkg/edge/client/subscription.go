package client

import (
	"context"
	"errors"
	"io"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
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
// one before.
func SubscribeQuery[Out proto.Message](
	ctx context.Context, c *Client, method string, in proto.Message, fn func(response Out, failure error) error,
) error {
	body, err := proto.Marshal(in)
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "the request cannot be encoded: %v", err)
	}
	request := &edgev1.SubscribeQueryRequest{Request: body}
	request.Service, request.Method, _ = strings.Cut(strings.TrimPrefix(method, "/"), "/")
	var last *edgev1.QueryEvent
	return follow(ctx, c, edgev1.PushServiceClient.SubscribeQuery, request, 0, func(e *edgev1.QueryEvent) error {
		if e.GetHeartbeat() || proto.Equal(e, last) { // a resumed stream can start with what the last one ended with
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
	return follow(ctx, c, edgev1.PushServiceClient.Subscribe, in, in.GetHeartbeatMs(), func(e *edgev1.InstanceEvent) error {
		if e.GetKind() == edgev1.InstanceEvent_HEARTBEAT {
			return nil
		}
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
// SubscribeList resumes like Subscribe, and calls fn even if nothing has changed. It ignores in.After.
func (c *Client) SubscribeList(ctx context.Context, in *edgev1.SubscribeListRequest, fn func([]*edgev1.ListRow) error) error {
	in = proto.CloneOf(in)
	var list listcopy.List
	open := func(push edgev1.PushServiceClient, ctx context.Context, in *edgev1.SubscribeListRequest, opts ...grpc.CallOption,
	) (grpc.ServerStreamingClient[edgev1.ListEvent], error) {
		in.After = list.Resume()
		return push.SubscribeList(ctx, in, opts...)
	}
	return follow(ctx, c, open, in, in.GetHeartbeatMs(), func(e *edgev1.ListEvent) error {
		if update, err := list.Apply(e); update == nil {
			return err
		}
		return fn(list.Rows)
	})
}

// callbackError marks an error that came from the caller's callback rather than from an edge.
type callbackError struct{ error }

// streamMethod is a streaming method of the push service.
type streamMethod[In, Event any] func(
	edgev1.PushServiceClient, context.Context, *In, ...grpc.CallOption,
) (grpc.ServerStreamingClient[Event], error)

// errSilent ends a stream whose heartbeats have stopped. Pings do not reveal that: an edge that cannot reach Kafka
// responds to them, and so does a proxy in front of a frozen edge.
var errSilent = status.Error(codes.Unavailable, "the stream has no heartbeats")

// follow opens a stream, passes its events to the handle function, and reopens the stream after
// failures. open may change the request (in), to say where to resume.
func follow[In, Event any](
	ctx context.Context, c *Client, open streamMethod[In, Event], in *In, heartbeatMs uint32, handle func(*Event) error,
) error {
	if err := c.enter(); err != nil {
		return err
	}
	defer c.calls.Done()
	ctx, leave := c.untilClosed(ctx)
	defer leave()
	limit := 4 * defaults.Heartbeat(heartbeatMs)
	attempt := func(conn *grpc.ClientConn) (received bool, err error) {
		watched, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		stream, err := open(edgev1.NewPushServiceClient(conn), watched, in)
		if err != nil {
			return false, err
		}
		silence := time.AfterFunc(limit, func() { cancel(errSilent) })
		defer silence.Stop()
		for {
			e, err := stream.Recv()
			switch {
			case errors.Is(err, io.EOF):
				return received, nil
			case err != nil && errors.Is(context.Cause(watched), errSilent):
				return received, c.failed(ctx, conn, errSilent, true).Err()
			case err != nil:
				return received, err
			}
			received = true
			silence.Stop() // a slow callback is not a silent edge
			if err := handle(e); err != nil {
				return true, callbackError{err}
			}
			silence.Reset(limit)
		}
	}
	failures := 0    // consecutive attempts that have failed quickly
	renewed := false // an edge has rejected the previous token, so this one is new
	for {
		conn, _, err := c.current()
		if err != nil {
			return err
		}
		started := time.Now()
		received, err := attempt(conn)
		if err == nil {
			return nil
		}
		if own, ok := err.(callbackError); ok { //nolint:errorlint // a callbackError is never wrapped
			return own.error
		}
		// Only its duration shows that a stream was healthy. It may always fail after its first event.
		if time.Since(started) > c.cfg.MaxBackoff {
			failures = 0
		}
		failures++
		// An edge ends a stream when its token expires. Only the rejection of the next token is final.
		rejected := c.cfg.Token != nil && status.Code(err) == codes.Unauthenticated && !errors.Is(err, ErrSignedOut)
		renewed = rejected && (received || !renewed)
		if !renewed && !isTemporary(err) {
			return err
		}
		if err := c.awaitResume(ctx, failures, err); err != nil {
			return err
		}
	}
}

// isTemporary reports whether a subscription or a wait that has failed with err may succeed later.
func isTemporary(err error) bool {
	st := status.Convert(err)
	_, requested := outcome.RetryDelay(st)
	return requested || st.Code() == codes.Unavailable || st.Code() == codes.DeadlineExceeded ||
		outcome.Info(st).GetReason() == errreason.SlowReader
}

// awaitResume reports the cause of a failure, and waits until the next attempt is due. It returns an error if ctx ends
// or the client is closed first.
func (c *Client) awaitResume(ctx context.Context, failures int, cause error) error {
	if c.cfg.OnResume != nil && ctx.Err() == nil {
		c.cfg.OnResume(cause)
	}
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
