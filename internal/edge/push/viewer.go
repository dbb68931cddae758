package push

import (
	"context"
	"sync"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway"
	"github.com/rocketcycle/rocketcycle/internal/edge/live"
	"github.com/rocketcycle/rocketcycle/internal/edge/members"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// ReasonOwnerChanged means that a subscription has ended because its caller no longer sees the instance in full.
const ReasonOwnerChanged = "OWNER_CHANGED"

// views holds the forms of one change that are shared by the end users who subscribe to its instance. It is safe for
// concurrent use.
type views struct {
	mu      sync.Mutex
	decoded bool
	// instance is the state after the change, or nil if the change is a deletion. It must not be modified.
	instance proto.Message
	// events holds the events that have been needed so far.
	events map[viewKey]*gateway.Prepared
}

// viewKey identifies the subscribers that receive the same event for a change.
type viewKey struct {
	level   access.Level
	content edgev1.SubscribeRequest_Content
}

// viewer is an end user's subscription to an instance. Only the stream's handler uses it.
type viewer struct {
	hub *instances
	// caller is the end user, as the rule has seen it in the last call of levelOf.
	caller txn.Caller
	in     *edgev1.SubscribeRequest
	stream *members.Stream
	// level and position belong to the last event sent.
	level    access.Level
	position string
}

// subscribe is like instances.subscribe, but applies the Concern's visibility rule.
//
// It always starts with the current state. A client that resumes must learn if its instance has become invisible, and
// a replay of the log could not report that without revealing that the instance exists.
func (v *viewer) subscribe(ctx context.Context, at address, beat live.Heartbeat) error {
	if v.in.GetAfter() != "" {
		if _, _, err := parsePosition(at.TopicPartition, v.in.GetAfter()); err != nil {
			return err
		}
	}
	s, from, err := v.hub.join(ctx, v.in.GetConcern(), at)
	if err != nil {
		return err
	}
	defer v.hub.leave(s)
	seen, instance, err := v.read(ctx)
	if err != nil {
		return err
	}
	v.level, err = v.levelOf(ctx, instance)
	if err != nil {
		return err
	}
	v.position = position(at.TopicPartition, from-1)
	if err := v.stream.Send(v.event(&edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_CURRENT, Position: v.position, Version: seen},
		instance, v.level)); err != nil {
		return err
	}
	for {
		c, missed, err := v.hub.wait(ctx, s, seen, beat)
		if err != nil {
			return err
		}
		if c.offset < from {
			continue // the current state includes this change
		}
		seen = 0
		if err := v.publish(ctx, c, missed); err != nil {
			return err
		}
	}
}

func (v *viewer) rule() *access.Rule { return v.hub.cfg.Rules.Concern(v.in.GetConcern()) }

// levelOf returns the caller's level for a state of the instance, which may be nil.
func (v *viewer) levelOf(ctx context.Context, instance proto.Message) (_ access.Level, err error) {
	v.caller, err = v.stream.Resolve(ctx, v.rule(), instance)
	if err != nil {
		return access.None, err
	}
	return v.rule().Level(v.caller, instance), nil
}

// read returns the instance's current state, which is nil if it does not exist.
func (v *viewer) read(ctx context.Context) (version uint64, instance proto.Message, err error) {
	look, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()
	version, value, err := v.hub.cfg.Current(look, v.in.GetConcern(), v.in.GetKey())
	if err != nil {
		public, withheld := access.ReadError(v.in.GetConcern(), err)
		if withheld && ctx.Err() == nil {
			v.hub.cfg.Logger.WarnContext(ctx, "an end user's read has failed", "concern", v.in.GetConcern(), "error", err)
		}
		return 0, nil, public
	}
	if version > 0 {
		instance = v.rule().Decode(value)
	}
	return version, instance, nil
}

// publish sends the events for a change, if the caller may see it. It returns an error if the subscription ends.
func (v *viewer) publish(ctx context.Context, c *change, missed uint64) error {
	instance := v.decode(c)
	level, err := v.levelOf(ctx, instance)
	switch {
	case err != nil:
		return err
	case level < v.level:
		return v.end(ctx, c, instance, level)
	case level == access.None:
		return nil
	case v.level == access.None: // the skipped changes were invisible, so they are not counted
		e := v.event(eventOf(c), instance, level)
		e.Missed, v.level, v.position = 0, level, c.position
		return v.stream.Send(e)
	case missed > 0:
		if err := v.stream.Send(&edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_GAP, Position: v.position, Missed: missed}); err != nil {
			return err
		}
	}
	v.level, v.position = level, c.position
	return v.stream.Send(v.shared(c, instance, level))
}

// end handles a change that lowers the caller's level. It sends the change and returns the error that ends the
// subscription, which is the same for a deleted instance as for an invisible one. It does nothing if the caller has its
// level again, because the change can be older than the state with which the subscription started.
func (v *viewer) end(ctx context.Context, c *change, instance proto.Message, level access.Level) error {
	e := v.event(eventOf(c), instance, level) // first, because the instance may have moved to another tenant since
	_, now, err := v.read(ctx)
	if err != nil {
		return err
	}
	if current, err := v.levelOf(ctx, now); err != nil || current >= v.level {
		return err
	}
	if err := v.stream.Send(e); err != nil {
		return err
	}
	if level == access.None {
		return txn.Errorf(errcode.NotFound, "%s %q no longer exists", v.in.GetConcern(), v.in.GetKey())
	}
	return reasonError(codes.PermissionDenied, ReasonOwnerChanged,
		"the instance no longer belongs to you; subscribe again to follow its shared fields")
}

// eventOf returns the unrestricted event of a change, which must not be modified.
func eventOf(c *change) *edgev1.InstanceEvent {
	e, _ := c.full.Message().(*edgev1.InstanceEvent)
	return e
}

// decode returns the instance after a change, or nil. Only the first subscriber decodes it.
func (v *viewer) decode(c *change) proto.Message {
	c.views.mu.Lock()
	defer c.views.mu.Unlock()
	if !c.views.decoded && c.version > 0 {
		c.views.decoded, c.views.instance = true, v.rule().Decode(eventOf(c).GetInstance().GetValue())
	}
	return c.views.instance
}

// shared returns the event for a change of a visible instance. Subscribers with the same level share it, and its
// encodings, unless the instance can contain others, which have rules of their own.
func (v *viewer) shared(c *change, instance proto.Message, level access.Level) any {
	if v.hub.cfg.Rules.Nests(instance) {
		return v.event(eventOf(c), instance, level)
	}
	c.views.mu.Lock()
	defer c.views.mu.Unlock()
	key := viewKey{level, v.in.GetContent()}
	if c.views.events == nil {
		c.views.events = map[viewKey]*gateway.Prepared{}
	}
	if c.views.events[key] == nil {
		c.views.events[key] = gateway.Prepare(v.event(eventOf(c), instance, level))
	}
	return c.views.events[key]
}

// event returns the part of e that the caller may see. level is the caller's level for instance, the state that e
// reports.
func (v *viewer) event(e *edgev1.InstanceEvent, instance proto.Message, level access.Level) *edgev1.InstanceEvent {
	out := &edgev1.InstanceEvent{Kind: e.GetKind(), Position: e.GetPosition(), Time: e.GetTime()}
	if level == access.None {
		return out
	}
	out.Version, out.Missed = e.GetVersion(), e.GetMissed()
	if level == access.Full { // the ID would show which instances have changed together
		out.TxnId = e.GetTxnId()
	}
	if v.in.GetContent() == edgev1.SubscribeRequest_STATE {
		value, _ := v.hub.cfg.Rules.View(v.caller, v.in.GetConcern(), instance)
		out.Instance = message(v.hub.cfg.InstanceType(v.in.GetConcern()), value)
	}
	return out
}
