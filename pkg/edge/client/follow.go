package client

import (
	"context"
	"errors"
	"io"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/defaults"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

const (
	// A stream is silent once it has missed missedHeartbeats, which by default takes 10 s.
	defaultHeartbeatMs, missedHeartbeats = 2500, 4
	// maxDoublings limits how far that time grows for the first event, which no heartbeat precedes.
	maxDoublings = 3
)

var (
	// errSilent ends a stream whose heartbeats have stopped. Pings do not reveal that: an edge that cannot reach Kafka
	// responds to them, and so does a proxy in front of a frozen edge.
	errSilent = status.Error(codes.Unavailable, "the stream has no heartbeats")
	// errStale is what a heartbeat says about stale data.
	errStale = status.Error(codes.Unavailable, "the edge has been unable to refresh the data for several seconds")
	// errRefresh ends an attempt for the sake of Sync.
	errRefresh = errors.New("the subscription must be refreshed")
)

type staleHandlerKey struct{}

// WithStaleHandler returns a context for Subscribe, SubscribeList or SubscribeQuery. The subscription calls handle with the cause
// when its data stops being current: its stream has failed or has been silent for 10 s, or the edge has been unable to refresh
// the data for several seconds. It recovers by itself, and then calls handle with nil. Calls of handle and of the subscription's
// callback never overlap.
func WithStaleHandler(ctx context.Context, handle func(cause error)) context.Context {
	return context.WithValue(ctx, staleHandlerKey{}, handle)
}

// callbackError marks an error that came from the caller's callback rather than from an edge.
type callbackError struct{ error }

// opener opens a stream of the push service. If syncs is true, its first update must reflect all acknowledged writes.
type opener[Event any] func(ctx context.Context, push edgev1.PushServiceClient, syncs bool) (grpc.ServerStreamingClient[Event], error)

// follower is the state of one subscription. It belongs to the goroutine of that call.
type follower[Event any] struct {
	client  *Client
	open    opener[Event]
	handle  func(*Event) error
	refresh *refresher
	// maxSilence is the time after which a stream without events has failed.
	maxSilence time.Duration
	// stalls counts the consecutive attempts that were silent from the start. Their first event may just need more time.
	stalls int
	// onStale may be nil. stale is true if its last argument was a cause.
	onStale func(cause error)
	stale   bool
	// closePrevious closes the stream that a refresh has replaced. Until the new one works, that keeps a list's rows in the
	// edge's memory. It may be called again.
	closePrevious func()
}

// follow opens a stream, passes its events other than heartbeats to the handle function, and reopens the stream after failures.
func follow[Event any](ctx context.Context, c *Client, open opener[Event], heartbeatMs uint32, handle func(*Event) error) error {
	if err := c.enter(); err != nil {
		return err
	}
	defer c.calls.Done()
	ctx, leave := c.untilClosed(ctx)
	defer leave()
	refresh, unregister := c.newRefresher()
	defer unregister()
	f := &follower[Event]{
		client: c, open: open, handle: handle, refresh: refresh,
		maxSilence: missedHeartbeats * defaults.Heartbeat(heartbeatMs), closePrevious: func() {},
	}
	f.onStale, _ = ctx.Value(staleHandlerKey{}).(func(error))
	defer func() { f.closePrevious() }()
	return f.run(ctx)
}

func (f *follower[Event]) run(ctx context.Context) error {
	c := f.client
	failures := 0    // consecutive attempts that have failed quickly
	renewed := false // an edge has rejected the previous token, so this one is new
	for {
		conn, _, err := c.current()
		if err != nil {
			return err
		}
		started := time.Now()
		received, err := f.attempt(ctx, conn)
		if err == nil {
			return nil
		}
		if errors.Is(err, errRefresh) {
			failures = 0
			renewed = false
			continue
		}
		f.closePrevious()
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
		panicked := outcome.Info(status.Convert(err)).GetReason() == errcode.Name(errcode.Internal) // the next run may work
		if !renewed && !panicked && !isTemporary(err) {
			return err
		}
		if ctx.Err() == nil {
			f.setStale(err)
		}
		if err := c.awaitResume(ctx, failures, err); err != nil {
			return err
		}
	}
}

// attempt reads one stream until it ends or has to be refreshed, and reports whether it has had an event.
func (f *follower[Event]) attempt(ctx context.Context, conn *grpc.ClientConn) (received bool, err error) {
	items, closeStream := f.receive(ctx, conn)
	defer func() {
		if errors.Is(err, errRefresh) {
			f.closePrevious = closeStream
		} else {
			closeStream()
		}
	}()
	silence := time.NewTimer(f.maxSilence << min(f.stalls, maxDoublings))
	defer silence.Stop()
	// It is nil until the first update. If a refresh could replace a stream before that, steady writes would starve it.
	var asked <-chan struct{}
	for {
		var item streamItem[Event]
		select {
		case item = <-items:
		case <-asked:
			return true, errRefresh
		case <-silence.C:
			if !received {
				f.stalls++
			}
			return received, f.client.failed(ctx, conn, errSilent, true).Err()
		}
		if errors.Is(item.err, io.EOF) {
			return received, nil
		}
		if item.err != nil {
			return received, item.err
		}
		received = true
		f.stalls = 0
		f.closePrevious()
		updated, err := f.take(item.event)
		if err != nil {
			return true, callbackError{err}
		}
		if updated && asked == nil { // only the first update is known to be current; a later one may have been delayed itself
			f.setStale(nil)
			f.refresh.updated()
			asked = f.refresh.asked
		}
		silence.Reset(f.maxSilence) // only now, because a slow callback is not a silent edge
	}
}

// streamItem is an event, or the end of its stream.
type streamItem[Event any] struct {
	event *Event
	err   error
}

// receive opens a stream, and passes on its items until closeStream is called.
func (f *follower[Event]) receive(ctx context.Context, conn *grpc.ClientConn) (_ <-chan streamItem[Event], closeStream func()) {
	ctx, cancel := context.WithCancel(ctx)
	items, closed := make(chan streamItem[Event]), make(chan struct{})
	stream, err := f.open(ctx, edgev1.NewPushServiceClient(conn), f.refresh.begin())
	var reader sync.WaitGroup
	reader.Go(func() {
		for {
			item := streamItem[Event]{err: err}
			if err == nil {
				item.event, item.err = stream.Recv()
			}
			select {
			case items <- item:
			case <-closed: // not ctx, because the error with which that ends the stream must be passed on
				return
			}
			if item.err != nil {
				return
			}
		}
	})
	return items, sync.OnceFunc(func() {
		cancel()
		close(closed)
		reader.Wait()
	})
}

// take handles an event, and reports whether it has completed an update.
func (f *follower[Event]) take(event *Event) (updated bool, _ error) {
	var heartbeat, stale, more bool
	switch e := any(event).(type) {
	case *edgev1.QueryEvent:
		heartbeat, stale = e.GetHeartbeat(), e.GetStale()
	case *edgev1.InstanceEvent:
		heartbeat, stale = e.GetKind() == edgev1.InstanceEvent_HEARTBEAT, e.GetStale()
	case *edgev1.ListEvent:
		heartbeat, stale, more = e.GetHeartbeat(), e.GetStale(), e.GetMore()
	}
	switch {
	case !heartbeat:
		return !more, f.handle(event)
	case stale:
		f.setStale(errStale)
	default:
		f.setStale(nil)
	}
	return false, nil
}

// setStale tells the caller if the data has become stale, or current. The cause is nil for the latter.
func (f *follower[Event]) setStale(cause error) {
	if stale := cause != nil; stale != f.stale && f.onStale != nil {
		f.stale = stale
		f.onStale(cause)
	}
}
