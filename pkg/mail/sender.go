package mail

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"sync/atomic"
	"time"
)

// attemptTimeout limits one attempt. It is below the 30 s of a change handler, so that the mail's error is the one shown.
const attemptTimeout = 25 * time.Second

var (
	// ErrNotConfigured is returned outside development by a sender that has no server.
	ErrNotConfigured = errors.New("no mail server is configured; set SMTP_ADDR and SMTP_FROM")
	// ErrBusy is returned by Enqueue if too many mails are waiting.
	ErrBusy = errors.New("too many mails are waiting to be sent")
	// ErrRecipient is wrapped by Config.Deliver to say that an address cannot receive mail. The mail is not retried.
	ErrRecipient = errors.New("the recipient's address is refused")

	// errDeferred marks a recipient that is refused for now, such as one with a full mailbox. Other mail is not affected.
	errDeferred = errors.New("the recipient's address is deferred")
)

// Sender sends mail. It is safe for concurrent use.
type Sender struct {
	cfg    Config
	server *smtpServer // nil without Config.Addr
	host   atomic.Pointer[Host]
	queue  queue
	health health
}

// New returns a sender. It does not connect, and leaves the check of cfg to the start of a process, so that a program's
// other commands work without the settings.
func New(cfg Config) *Sender {
	s := &Sender{cfg: cfg, queue: newQueue()}
	if cfg.Addr != "" {
		s.server = &smtpServer{Config: cfg, dial: new(net.Dialer).DialContext}
	}
	s.host.Store(&Host{Logger: slog.Default()})
	return s
}

// Configured reports whether the sender has a server, or a function that delivers.
func (s *Sender) Configured() bool { return s.server != nil || s.cfg.Deliver != nil }

// Send makes one attempt to hand m to the server. Return its error from a change handler or an external command, and the
// platform repeats the call, even after a crash.
//
// An address that is malformed, or that the server refuses for good, is logged but is not an error. No retry could help,
// and one user's typo would hold up the mail of others. "status" warns if several mails in a row end that way.
func (s *Sender) Send(ctx context.Context, m Message) error {
	return s.attempt(ctx, s.deliveryOf(m))
}

// Enqueue returns at once, and sends m in the background, with retries for half an hour. The mail waits only in memory,
// and is lost if the process stops. Use it for mail that must not be stored and that a user can ask for again, such as a
// link that logs in.
func (s *Sender) Enqueue(m Message) error {
	if !s.Configured() && !s.host.Load().Development {
		return ErrNotConfigured
	}
	return s.add(s.deliveryOf(m))
}

// EnqueueFunc is like Enqueue for a mail that deliver composes and sends by other means. It follows the rules of
// Config.Deliver, and its errors must contain no secret.
func (s *Sender) EnqueueFunc(deliver func(context.Context) error) error { return s.add(deliver) }

// delivery is one attempt to send a certain mail.
type delivery func(context.Context) error

func (s *Sender) deliveryOf(m Message) delivery {
	m = m.prepared()
	return func(ctx context.Context) error {
		return m.masked(recovering(ctx, func(ctx context.Context) error { return s.deliver(ctx, m) }))
	}
}

func (s *Sender) deliver(ctx context.Context, m Message) error {
	host := s.host.Load()
	switch {
	case s.cfg.Deliver != nil:
		return s.cfg.Deliver(ctx, m)
	case s.server != nil:
		return s.server.deliver(ctx, m)
	case host.Development: // a development run hides what is below a warning
		host.Logger.WarnContext(ctx, "mail: in development, mail is printed", "to", m.To, "subject", m.Subject, "text", m.Text)
		return nil
	default:
		return ErrNotConfigured
	}
}

// attempt runs a delivery and records the result. It returns an error if the delivery is worth repeating.
func (s *Sender) attempt(ctx context.Context, deliver delivery) error {
	limited, cancel := context.WithTimeout(ctx, attemptTimeout)
	defer cancel()
	err := recovering(limited, deliver)
	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		return err // the caller has left, which says nothing about the server
	}
	s.health.record(err)
	if errors.Is(err, ErrRecipient) {
		s.host.Load().Logger.WarnContext(ctx, "mail: a mail cannot be delivered", "error", err)
		return nil
	}
	return err
}

// recovering keeps a panic in the application's function from ending the process, as it does not in a method.
func recovering(ctx context.Context, deliver delivery) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return deliver(ctx)
}
