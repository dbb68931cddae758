package mail

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// Host describes the process in which a sender runs. The platform provides it; an application does not use it.
type Host struct {
	Logger *slog.Logger
	// Development allows a sender without a server to print mail.
	Development bool
	// Probe makes Run log in to the server at once, so that wrong settings show before a mail is lost.
	Probe bool
}

// Open checks the settings. The platform calls it when a process starts; an application does not.
func (s *Sender) Open(host Host) error {
	if err := s.cfg.check(); err != nil {
		return fmt.Errorf("mail: %w", err)
	}
	s.host.Store(&host)
	return nil
}

// Run sends the mail of Enqueue until ctx is done. The platform calls it after Open; an application does not.
func (s *Sender) Run(ctx context.Context) {
	var watching sync.WaitGroup
	defer watching.Wait()
	if s.server != nil {
		watching.Go(func() { s.watch(ctx) })
	}
	s.work(ctx)
}

// watch probes a server that could not be reached, so that the problem ends with its cause even if no mail is sent.
func (s *Sender) watch(ctx context.Context) {
	// Providers lock a mailbox after many wrong passwords.
	backoff := supervise.Backoff{Min: 2 * time.Second, Max: 5 * time.Minute}
	due := s.host.Load().Probe
	for {
		if due {
			limited, cancel := context.WithTimeout(ctx, attemptTimeout)
			err := s.server.probe(limited)
			cancel()
			if ctx.Err() == nil {
				s.health.recordProbe(err)
			}
		} else {
			backoff.Reset()
		}
		if backoff.Wait(ctx) != nil {
			return
		}
		due = errors.Is(s.Status().Failure, errConnecting)
	}
}
