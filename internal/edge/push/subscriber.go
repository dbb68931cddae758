package push

import (
	"context"
	"crypto/sha256"
	"log/slog"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livelist"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// view is all that differs between the kinds of live queries. It gets the outcome of a step from run, and returns the
// event that shows it to the caller in ctx. An error ends the subscription.
type view func(ctx context.Context, resolve access.Resolver, run dispatch.QueryRunner) (proto.Message, error)

// subscriber is the path by which the results of a live query reach one client. For each result, it
//
//  1. waits for its caller's turn, and then takes the latest result;
//  2. makes the event, compares it with the last one, and encodes it;
//  3. pays for that time, and passes the turn on;
//  4. sends the event, if it is news.
//
// Only the stream's handler uses it.
type subscriber struct {
	view    view
	watcher *livequery.Watcher
	turn    *budget.Turn
	stream  *memberships.Stream
	logger  *slog.Logger
	// started is true once the first event has been made.
	started atomic.Bool
	// last is the hash of what the client has, or zero.
	last [sha256.Size]byte
}

// follow sends the events of a view until the stream ends.
func (s *Service) follow(out grpc.ServerStream, h *hubs, beat livelist.Heartbeat, v view) error {
	return s.cfg.Members.Serve(out.Context(), out.SendMsg, func(ctx context.Context, stream *memberships.Stream) error {
		sub := &subscriber{
			view: v, watcher: h.queries.NewWatcher(ctx), turn: budget.From(ctx).NewTurn(), stream: stream, logger: s.cfg.Logger,
		}
		defer sub.watcher.Close()
		defer sub.turn.Close()
		beat.Stale = sub.watcher.Stale
		for {
			if err := sub.update(ctx); err != nil {
				return err
			}
			stream.Sweep()
			if err := sub.watcher.Wait(ctx, beat); err != nil {
				return err
			}
			if err := beat.AwaitTurn(ctx, sub.turn); err != nil {
				return err
			}
			budget.From(ctx).ChargeRerun(budget.UpdatePrice)
		}
	})
}

// update sends the latest result, if that is news to the client.
func (sub *subscriber) update(ctx context.Context) error {
	event, result, err := sub.prepare(ctx)
	if err != nil {
		return err
	}
	// A removal also causes a rerun, but that may have to wait for its turn or for the caller's budget.
	for _, membership := range result.Roles {
		if err := sub.stream.Confirm(ctx, membership.GetTenant(), membership.GetRole()); err != nil {
			return err
		}
	}
	if event == nil {
		return nil
	}
	return sub.stream.Send(ctx, event)
}

// awaitFirstTurn begins the turn of the first event. It waits for a result before that, so that a caller's subscriptions can
// wait for their runs together. It does not hold on to the result, which the hub may have to free meanwhile.
func (sub *subscriber) awaitFirstTurn(ctx context.Context, step txn.Step) (err error) {
	if sub.started.Load() {
		return nil
	}
	sub.turn.Exempt(func() { _, err = sub.watcher.Latest(ctx, step) })
	if err != nil {
		return err
	}
	return sub.turn.Begin(ctx)
}

// prepare returns the latest result and its event, which is nil if the client has it already. It ends the turn.
func (sub *subscriber) prepare(ctx context.Context) (*dispatch.Prepared, *livequery.Result, error) {
	defer sub.turn.End()
	var latest atomic.Pointer[livequery.Result] // an interceptor may call the method on another goroutine
	run := func(ctx context.Context, step txn.Step) (_ dispatch.QueryOutcome, err error) {
		var result *livequery.Result
		if err := sub.awaitFirstTurn(ctx, step); err != nil {
			return dispatch.QueryOutcome{}, err
		}
		sub.turn.Exempt(func() { result, err = sub.watcher.Latest(ctx, step) })
		if err != nil {
			return dispatch.QueryOutcome{}, err
		}
		if err := sub.turn.AwaitRoom(ctx, len(result.Value)); err != nil {
			return dispatch.QueryOutcome{}, err
		}
		latest.Store(result)
		return dispatch.QueryOutcome{Value: result.Value, Version: result.Version, Failure: result.Failure}, nil
	}
	resolve := func(rule *access.Rule, instance proto.Message) (caller txn.Caller, err error) {
		sub.turn.Exempt(func() { caller, err = sub.stream.Resolve(ctx, rule, instance) })
		return caller, err
	}
	event, err := sub.view(ctx, resolve, run)
	if err != nil {
		return nil, nil, err
	}
	sub.started.Store(true)
	result := latest.Load()
	raw, err := proto.MarshalOptions{Deterministic: true}.Marshal(event)
	if err != nil {
		return nil, nil, err
	}
	sum := sha256.Sum256(raw)
	if sum == sub.last { // an equal event would reveal that something has changed
		return nil, result, nil
	}
	if e, ok := event.(*edgev1.InstanceEvent); ok { // its kind must not take part in the comparison
		e.Kind = edgev1.InstanceEvent_CHANGED
		if sub.last == [sha256.Size]byte{} {
			e.Kind = edgev1.InstanceEvent_CURRENT
		}
	}
	sub.last = sum
	prepared := result.Prepare(event)
	prepared.EncodeFor(ctx, sub.logger)
	return prepared, result, nil
}
