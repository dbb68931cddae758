package mail

import (
	"context"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// run starts s as a process does, until stop is called or the test ends.
func run(t *testing.T, s *Sender, host Host) (stop func()) {
	if host.Logger == nil {
		host.Logger = slog.New(slog.DiscardHandler)
	}
	if err := s.Open(host); err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	running.Go(func() { s.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	t.Cleanup(stop)
	return stop
}

func TestEnqueueRetriesThroughAnOutageAndReportsItWithoutTheSecret(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		end := time.Now().Add(10 * time.Minute)
		var delivered atomic.Int32
		s := New(Config{Deliver: func(_ context.Context, m Message) error {
			if time.Now().Before(end) {
				panic("blocked: " + m.Text)
			}
			delivered.Add(1)
			return nil
		}})
		run(t, s, Host{})
		if err := s.Enqueue(Message{Text: "#reset=TOKEN", Secret: "TOKEN"}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if err := s.Status().Failure; err == nil || err.Error() != "panic: blocked: #reset=(masked)" {
			t.Errorf("during the outage, the failure is %v", err)
		}
		time.Sleep(time.Hour)
		if delivered.Load() != 1 || s.Status() != (Status{}) {
			t.Errorf("delivered %d times, with the status %+v", delivered.Load(), s.Status())
		}
	})
}

func TestFailingMailDelaysNoOtherAndIsGivenUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(Config{})
		run(t, s, Host{})
		for range maxWaiting {
			_ = s.EnqueueFunc(func(context.Context) error { return errDeferred })
		}
		synctest.Wait()
		var delivered atomic.Bool
		_ = s.EnqueueFunc(func(context.Context) error {
			delivered.Store(true)
			return nil
		})
		synctest.Wait()
		if !delivered.Load() {
			t.Error("a mail waits behind deferred ones")
		}
		time.Sleep(2 * retryFor)
		if len(s.queue.places) > 0 || s.Status().Refusal == nil {
			t.Errorf("%d mails still wait, with the status %+v", len(s.queue.places), s.Status())
		}
	})
}

func TestQueueIsBoundedAndDrainsWhenStopped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var delivered atomic.Int32
		s := New(Config{Deliver: func(ctx context.Context, _ Message) error {
			time.Sleep(time.Millisecond)
			delivered.Add(1)
			return ctx.Err()
		}})
		for range maxWaiting {
			if err := s.Enqueue(Message{}); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.Enqueue(Message{}); !errors.Is(err, ErrBusy) || s.Status().Failure == nil {
			t.Errorf("a full queue returned %v, with the status %+v", err, s.Status())
		}
		run(t, s, Host{})()
		if delivered.Load() != maxWaiting || s.Status().Failure != nil {
			t.Errorf("delivered %d, with the status %+v", delivered.Load(), s.Status())
		}
	})
}

func TestMailWithoutAServerIsPrintedOnlyInDevelopment(t *testing.T) {
	for _, development := range []bool{true, false} {
		var log strings.Builder
		s := New(Config{})
		if err := s.Open(Host{Logger: slog.New(slog.NewTextHandler(&log, nil)), Development: development}); err != nil {
			t.Fatal(err)
		}
		m := Message{To: "ann@example.com", Text: "See you"}
		for _, err := range []error{s.Send(t.Context(), m), s.Enqueue(m)} {
			if errors.Is(err, ErrNotConfigured) == development {
				t.Errorf("development %v: got %v", development, err)
			}
		}
		if strings.Contains(log.String(), "See you") != development || (s.Status().Failure == nil) != development {
			t.Errorf("development %v: logged %q, with the status %+v", development, log.String(), s.Status())
		}
	}
}
