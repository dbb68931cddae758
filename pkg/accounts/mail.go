package accounts

import (
	"context"
	"crypto/rand"
	"fmt"
	"strings"
	"time"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/concern"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	mailWorkers = 4
	mailBacklog = 1000
	mailTimeout = 30 * time.Second
)

// mailer creates links and sends them. It does so after the response, whose content and timing thus say nothing about
// the account. Its backlog is lost with the process, because a link must not be stored.
type mailer struct {
	host    service.Host
	send    func(context.Context, Mail) error
	linkURL string
	backlog chan *pb.MailInput
	// mailboxes has a bucket for each result of mailboxOf.
	mailboxes *addressLimit
}

func newMailer(host service.Host, c Config) *mailer {
	return &mailer{
		host: host, send: c.Send, linkURL: c.LinkURL, backlog: make(chan *pb.MailInput, mailBacklog),
		mailboxes: newAddressLimit(mailboxRate(), host.Now),
	}
}

// mailboxOf returns the bucket of a mail. "ann+1@" and "ann+2@" share one, but cannot use up that of "ann@".
func mailboxOf(purpose pb.Link_Purpose, email string) string {
	local, domain, _ := strings.Cut(concern.Normalize(email), "@")
	name, _, tagged := strings.Cut(local, "+")
	return fmt.Sprint(purpose, " ", name, "@", domain, " ", tagged)
}

func (m *mailer) inDevelopment() bool { return m.host.DevelopmentDir != "" }

func (m *mailer) enqueue(in *pb.MailInput) error {
	if m.send == nil && !m.inDevelopment() {
		return txn.Errorf(errcode.Unimplemented, "this application sends no mail")
	}
	select {
	case m.backlog <- in:
		return nil
	default:
		return errBusy()
	}
}

// work sends mail until ctx is done.
func (m *mailer) work(ctx context.Context) {
	for {
		select {
		case in := <-m.backlog:
			if err := m.deliver(ctx, in); err != nil {
				m.host.Logger.ErrorContext(ctx, "accounts: a link was not sent", "purpose", in.GetPurpose(), "error", err)
			}
		case <-ctx.Done():
			return
		}
	}
}

func (m *mailer) deliver(ctx context.Context, in *pb.MailInput) error {
	ctx, cancel := context.WithTimeout(ctx, mailTimeout)
	defer cancel()
	secret := rand.Text()
	in.Hash = hashOf(secret)
	out, err := txn.Do(ctx, m.host.Runner, stepOf(mailFunction, in))
	if err != nil || out.GetUser() == nil {
		return err
	}
	// The limit of an account does not stop someone who creates many for one mailbox, or deletes one and signs up again.
	if user := out.GetUser(); !user.GetEmailConfirmed() && m.mailboxes.take(mailboxOf(in.GetPurpose(), user.GetEmail())) != nil {
		return fmt.Errorf("user %s: too many accounts have sent mail to the same mailbox", user.GetId())
	}
	// Browsers send a fragment to no server, so the token stays out of access logs and Referer headers.
	link := fmt.Sprintf("%s#%s=%s.%s", m.linkURL, strings.ToLower(in.GetPurpose().String()), keyOf(out.GetUser().GetId()), secret)
	// The recipient is the stored address. The one in the request may be another mailbox that has the same normal form.
	mail := Mail{To: userOf(out.GetUser()), Reset: in.GetPurpose() == pb.Link_RESET, Link: link}
	if m.inDevelopment() { // "run --embedded" hides what is below a warning
		m.host.Logger.WarnContext(ctx, "accounts: in development, links are printed", "to", mail.To.Email, "link", link)
	}
	if m.send == nil {
		return nil
	}
	if err := m.callSend(ctx, mail); err != nil { // a mail service's error may quote the message
		return fmt.Errorf("user %s: %s", mail.To.ID, strings.ReplaceAll(err.Error(), secret, "(masked)"))
	}
	return nil
}

// callSend keeps a panic in the application's function from ending the process, as it does not in a method.
func (m *mailer) callSend(ctx context.Context, mail Mail) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return m.send(ctx, mail)
}
