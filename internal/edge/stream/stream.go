package stream

import (
	"cmp"
	"context"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
)

// Config describes one stream.
type Config struct {
	// Send sends a message to the client. Its calls never overlap, but come from several goroutines.
	Send func(any) error
	// Heartbeat returns the message that is sent once in each Interval.
	Heartbeat func(stale bool) any
	Interval  time.Duration
	Probe     *Probe
}

// Stream sends the events of a subscription, and heartbeats in between. Those have a timer of their own, so they keep their rate
// whatever the handler is working on or waiting for. Otherwise their timing could reveal a change that the caller may not see.
type Stream struct {
	cfg      Config
	ctx      context.Context //nolint:containedctx // the heartbeats have no other
	cancel   context.CancelFunc
	throttle throttle

	// busy is a lock that is held during each send, and guards the other fields. It is a channel because a send can block for long,
	// and testing/synctest does not let time pass while a goroutine waits for a mutex.
	busy  chan struct{}
	stale func() bool
	// timer is nil before Start, and fires at due.
	timer *time.Timer
	due   time.Time
	// err and panicked tell how a heartbeat has failed.
	err      error
	panicked any
}

// Serve calls handler, which must return when its context is done. Nothing is sent after Serve has returned.
func Serve(ctx context.Context, cfg Config, handler func(context.Context, *Stream) error) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	s := &Stream{cfg: cfg, ctx: ctx, cancel: cancel, busy: make(chan struct{}, 1), throttle: throttle{account: budget.From(ctx)}}
	defer func() {
		cancel()
		s.lock()
		defer s.unlock()
		if s.timer != nil {
			s.timer.Stop()
		}
		s.throttle.trials.Wait()
		if s.panicked != nil {
			panic(s.panicked) // on the handler's goroutine, where the gateway recovers it
		}
		err = cmp.Or(s.err, err)
	}()
	return handler(ctx, s)
}

func (s *Stream) lock() { s.busy <- struct{}{} }

func (s *Stream) unlock() { <-s.busy }

// Send sends an event.
func (s *Stream) Send(event any) error {
	s.lock()
	defer s.unlock()
	if s.err != nil {
		return s.err
	}
	return s.cfg.Send(event)
}

// Start starts the heartbeats. Call it once, after the first update, because clients take a heartbeat to mean that they have
// their data. stale reports whether that is out of date, and must be safe for concurrent use.
func (s *Stream) Start(stale func() bool) {
	s.lock()
	defer s.unlock()
	s.stale = stale
	s.due = time.Now().Add(s.cfg.Interval)
	s.timer = time.AfterFunc(s.cfg.Interval, s.beat)
}

func (s *Stream) beat() {
	s.lock()
	defer s.unlock()
	if s.ctx.Err() != nil {
		return
	}
	defer func() {
		s.panicked = recover() // Send runs the application's interceptors
		if s.panicked != nil || s.err != nil {
			s.cancel()
		}
	}()
	if reachable, slow := s.cfg.Probe.state(); reachable {
		throttled := s.throttle.check(s.ctx)
		s.err = s.cfg.Send(s.cfg.Heartbeat(s.stale() || slow || throttled))
	}
	missed := time.Since(s.due) / s.cfg.Interval // while the client was not reading
	s.due = s.due.Add((missed + 1) * s.cfg.Interval)
	s.timer.Reset(time.Until(s.due))
}
