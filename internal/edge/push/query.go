package push

import (
	"context"
	"crypto/sha256"
	"errors"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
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
	beat := h.heartbeats.start(in.GetHeartbeatMs(), func() error { return out.Send(&edgev1.QueryEvent{Heartbeat: true}) })
	err = s.follow(out, h, beat, func(ctx context.Context, sub *subscriber) error { return sub.updateQuery(ctx, query) })
	// A query can involve several tenants, so only its next run can tell what is left.
	if errors.Is(err, memberships.ErrRemoved) {
		return txn.Errorf(errcode.Unavailable, "the caller's memberships have changed; subscribe again")
	}
	return err
}

// subscriber is the stream of a live query. Only the stream's handler uses it.
type subscriber struct {
	watcher *livequery.Watcher
	stream  *memberships.Stream
	// last is the hash of what the client has, or zero.
	last [sha256.Size]byte
}

// follow calls update at the start and after each new result, until the stream ends.
func (s *Service) follow(out grpc.ServerStream, h *hubs, beat livelist.Heartbeat, update func(context.Context, *subscriber) error) error {
	return s.cfg.Members.Serve(out.Context(), out.SendMsg, func(ctx context.Context, stream *memberships.Stream) error {
		sub := &subscriber{watcher: h.queries.NewWatcher(ctx), stream: stream}
		defer sub.watcher.Close()
		for {
			if err := update(ctx, sub); err != nil {
				return err
			}
			stream.Sweep()
			if err := sub.watcher.Wait(ctx, beat); err != nil {
				return err
			}
		}
	})
}

// updateQuery calls the method of a query, and sends its outcome if that is news to the client.
func (sub *subscriber) updateQuery(ctx context.Context, query *dispatch.Query) error {
	var latest atomic.Pointer[livequery.Result] // an interceptor may call the method on another goroutine
	run := func(ctx context.Context, step txn.Step) (dispatch.QueryOutcome, error) {
		result, err := sub.watcher.Latest(ctx, step)
		if err != nil {
			return dispatch.QueryOutcome{}, err
		}
		latest.Store(result)
		return dispatch.QueryOutcome{Value: result.Value, Failure: result.Failure}, nil
	}
	resolve := func(rule *access.Rule, instance proto.Message) (txn.Caller, error) {
		return sub.stream.Resolve(ctx, rule, instance)
	}
	event, err := query.Call(ctx, resolve, run)
	if err != nil {
		return err
	}
	// A removal also causes a rerun, but that may have to wait for its turn or for the caller's budget.
	result := latest.Load()
	for _, membership := range result.Roles {
		if err := sub.stream.Confirm(ctx, membership.GetKey(), membership.GetRole()); err != nil {
			return err
		}
	}
	if isNews, err := sub.note(event); !isNews {
		return err
	}
	return sub.stream.Send(result.Prepare(event))
}

// note remembers an event, and reports whether it differs from the last one. Sending an equal one would reveal that
// something has changed.
func (sub *subscriber) note(event proto.Message) (isNews bool, _ error) {
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(event)
	if err != nil {
		return false, err
	}
	before := sub.last
	sub.last = sha256.Sum256(raw)
	return sub.last != before, nil
}
