package push

import (
	"context"
	"crypto/sha256"
	"errors"
	"log/slog"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	"github.com/rocketcycle/rocketcycle/internal/base/codec"
	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/difference"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/livequery"
	"github.com/rocketcycle/rocketcycle/internal/edge/memberships"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// retryPause is the time between two attempts to make an event for which a role is unconfirmed.
const retryPause = 250 * time.Millisecond

// view is all that differs between the kinds of live queries. It gets the outcome of a step from run, and returns the
// event that shows it to the caller in ctx. An error ends the subscription.
type view func(ctx context.Context, resolve access.Resolver, run dispatch.QueryRunner) (*dispatch.Event, error)

// subscriber is the path by which the results of a live query reach one client. For each result, it
//
//  1. waits for its caller's turn, and then takes the latest result;
//  2. makes the event, compares it with the last one, and encodes it or its difference from that;
//  3. pays for that time, and passes the turn on;
//  4. sends the event, if it is news.
//
// Subscribers who see the same share step 2, through the result's memo. Only the stream's handler uses a subscriber.
type subscriber struct {
	client
	view view
	// differences is true if the client may get them.
	differences bool
	logger      *slog.Logger

	watcher *livequery.Watcher
	turn    *budget.Turn
	// started is true once the first event has been sent.
	started atomic.Bool
	// last is the sum of the last event that was sent, and base has its response, or is nil.
	last [sha256.Size]byte
	base *base
}

// taken is a result that a subscriber works on. It keeps the memo alive.
type taken struct {
	*livequery.Result
	memo *txnsubmit.Memo
}

// follow sends the events of the view until the stream ends.
func (sub *subscriber) follow(ctx context.Context) error {
	sub.watcher, sub.turn = sub.hubs.queries.NewWatcher(ctx), budget.From(ctx).NewTurn()
	defer sub.watcher.Close()
	defer sub.turn.Close()
	defer func() { sub.hubs.bases.release(sub.base) }()
	roleChanged := sub.members.StartEmpty()
	for {
		err := sub.update(ctx)
		if err == nil {
			err = sub.watcher.Wait(ctx, roleChanged)
		} else if errors.Is(err, memberships.ErrUnconfirmed) {
			err = supervise.Sleep(ctx, retryPause)
		}
		if err == nil && sub.started.Load() {
			err = sub.turn.BeginUpdate(ctx)
		}
		if err != nil {
			return err
		}
		budget.From(ctx).ChargeRerun(budget.UpdatePrice)
	}
}

// update sends the latest result, if that is news to the client.
func (sub *subscriber) update(ctx context.Context) error {
	sub.members.Begin()
	event, message, roles, err := sub.prepare(ctx)
	if err != nil {
		return err
	}
	// A removal also causes a rerun, but that may have to wait for its turn or for the caller's budget.
	for _, membership := range roles {
		if err := sub.members.Confirm(ctx, membership.GetTenant(), membership.GetRole()); err != nil {
			return err
		}
	}
	if message != nil {
		if err := sub.send(ctx, event, message); err != nil {
			return err
		}
	}
	sub.members.Sweep()
	return nil
}

// send sends the message that stands for an event, and notes what the client then has.
func (sub *subscriber) send(ctx context.Context, event *dispatch.Event, message *dispatch.Prepared) error {
	send := sub.members.Send
	if event.Empty {
		send = sub.members.SendEmpty
	}
	if err := send(ctx, message); err != nil {
		return err
	}
	sub.last = event.Sum
	if sub.differences {
		sub.hubs.bases.release(sub.base)
		sub.base = sub.hubs.bases.acquire(event.Sum, responseIn(event))
	}
	if !sub.started.Swap(true) {
		sub.Start(sub.watcher.Stale)
	}
	return nil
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

// prepare returns the event of the latest result, and the roles on which that depends. The message to send is nil if the client has
// that event already. It ends the turn.
func (sub *subscriber) prepare(ctx context.Context) (_ *dispatch.Event, message *dispatch.Prepared, _ []*rkcyv1.RoleCheck, _ error) {
	defer sub.turn.End()
	var latest atomic.Pointer[taken] // an interceptor may call the method on another goroutine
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
		memo := result.Memo()
		latest.Store(&taken{result, memo})
		return dispatch.QueryOutcome{Value: result.Value, Version: result.Version, Failure: result.Failure, Memo: memo}, nil
	}
	resolve := func(rule *access.Rule, instance proto.Message) (caller txn.Caller, err error) {
		sub.turn.Exempt(func() { caller, err = sub.members.Resolve(ctx, rule, instance) })
		return caller, err
	}
	own, err := sub.view(ctx, resolve, run)
	if err != nil {
		return nil, nil, nil, err
	}
	result := latest.Load()
	event, _ := txnsubmit.Memoize(result.memo, own.Sum, func() (*dispatch.Event, error) { // equal events share their encodings
		result.CountEvent()
		return own, nil
	})
	if event.Sum != sub.last { // an equal event would reveal that something has changed
		message = sub.messageFor(event, result)
		message.EncodeFor(ctx, sub.logger)
	}
	return event, message, result.Roles, nil
}

// messageFor returns the message that brings the client from its last event to the given one.
func (sub *subscriber) messageFor(event *dispatch.Event, result *taken) *dispatch.Prepared {
	if e, ok := event.Message().(*edgev1.InstanceEvent); ok && !sub.started.Load() {
		first := &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_CURRENT, Version: e.GetVersion(), Instance: e.GetInstance()}
		return dispatch.Prepare(first)
	}
	// Both responses are masked, so the difference tells nothing that they do not.
	before, after := sub.hubs.bases.responseOf(sub.base), responseIn(event)
	if before == nil || before.GetTypeUrl() != after.GetTypeUrl() {
		return event.Prepared
	}
	message, _ := txnsubmit.Memoize(result.memo, [2][sha256.Size]byte{sub.last, event.Sum}, func() (*dispatch.Prepared, error) {
		result.CountEvent()
		d := difference.Between(before.GetValue(), after.GetValue())
		if codec.Size(d) > len(after.GetValue())/2 {
			return event.Prepared, nil
		}
		return dispatch.Prepare(&edgev1.QueryEvent{Difference: d}), nil
	})
	return message
}

// responseIn returns nil unless the event has the response of a query.
func responseIn(event *dispatch.Event) *anypb.Any {
	e, _ := event.Message().(*edgev1.QueryEvent)
	return e.GetResponse()
}
