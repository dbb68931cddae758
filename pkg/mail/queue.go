package mail

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

const (
	maxWaiting = 1000
	// maxConnections respects the providers that allow a mailbox only three.
	maxConnections = 3
	retryFor       = 30 * time.Minute
	// drainTimeout is how long a stopping process goes on with the attempts that are due.
	drainTimeout = 5 * time.Second
)

// queue holds the mail of Enqueue. Each mail waits for its retries on a goroutine of its own, so that an address which
// the server defers delays no other.
type queue struct {
	// places has an element for each mail from add until its last attempt.
	places chan struct{}
	// added has as much room as places, so sending to it never blocks.
	added       chan delivery
	connections chan struct{}
	// deferred has an element for each mail whose recipient is deferred. Anyone can cause those, with made-up addresses,
	// so they get only half of the places.
	deferred chan struct{}
}

func newQueue() queue {
	return queue{
		places:      make(chan struct{}, maxWaiting),
		added:       make(chan delivery, maxWaiting),
		connections: make(chan struct{}, maxConnections),
		deferred:    make(chan struct{}, maxWaiting/2),
	}
}

func (s *Sender) add(d delivery) error {
	select {
	case s.queue.places <- struct{}{}:
		s.queue.added <- d
		return nil
	default:
		s.health.record(ErrBusy)
		return ErrBusy
	}
}

// work sends the queued mail until ctx is done.
func (s *Sender) work(ctx context.Context) {
	// A user who has just been told that a mail is on its way should get it in spite of a deployment.
	draining, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	var mails sync.WaitGroup
	start := func(d delivery) {
		mails.Go(func() {
			defer func() { <-s.queue.places }()
			if err := s.retry(draining, ctx.Done(), d); err != nil {
				s.health.recordLoss(err)
				s.host.Load().Logger.ErrorContext(ctx, "mail: a mail was given up", "error", err)
			}
		})
	}
	for ctx.Err() == nil {
		select {
		case d := <-s.queue.added:
			start(d)
		case <-ctx.Done():
		}
	}
	for empty := false; !empty; {
		select {
		case d := <-s.queue.added:
			start(d)
		default:
			empty = true
		}
	}
	defer time.AfterFunc(drainTimeout, abort).Stop()
	mails.Wait()
}

// retry repeats a delivery until it succeeds, retryFor has passed, or stopping is closed.
func (s *Sender) retry(ctx context.Context, stopping <-chan struct{}, d delivery) error {
	deadline := time.Now().Add(retryFor)
	backoff := supervise.Backoff{Min: time.Second, Max: 2 * time.Minute}
	isDeferred := false
	defer func() {
		if isDeferred {
			<-s.queue.deferred
		}
	}()
	for {
		select {
		case s.queue.connections <- struct{}{}:
		case <-ctx.Done():
			return ctx.Err()
		}
		err := s.attempt(ctx, d)
		<-s.queue.connections
		if err == nil || time.Now().After(deadline) {
			return err
		}
		if errors.Is(err, errDeferred) && !isDeferred {
			select {
			case s.queue.deferred <- struct{}{}:
				isDeferred = true
			default:
				return err
			}
		}
		if backoff.Last == 0 {
			s.host.Load().Logger.WarnContext(ctx, "mail: a mail was not sent, and will be retried", "error", err)
		}
		select {
		case <-time.After(backoff.Next()):
		case <-stopping:
			return err
		}
	}
}
