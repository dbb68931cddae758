package accounts

import (
	"context"
	"errors"
	"fmt"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/accounts/internal/address"
	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// Mail is a message that Config.Send is to send.
type Mail struct {
	// To is the recipient. Send the mail to To.Email. If the recipient may be a stranger, it has no name.
	To User
	// Kind says what the mail is for. Later versions may add kinds, so fall back on Subject and Text.
	Kind MailKind
	// Subject and Text are the mail in plain English. Text contains Link.
	Subject, Text string
	// Link can be used once, and is as secret as a password. It is empty in a notice.
	Link string
}

// MailKind says what a Mail is for.
type MailKind string

// The kinds of mail that have a link.
const (
	MailSignUp  MailKind = "sign-up" // creates an account
	MailConfirm MailKind = "confirm" // gives an existing account this address
	MailReset   MailKind = "reset"   // resets the password, or lets a device in
)

// The kinds of notices.
const (
	MailTaken           MailKind = "taken"            // someone has asked for an address that already has an account
	MailNewAccount      MailKind = "new-account"      // the address was taken from an account that had not confirmed it
	MailPasswordChanged MailKind = "password-changed" // the password was changed or reset
	MailEmailChanged    MailKind = "email-changed"    // goes to the former address
	MailProviderLinked  MailKind = "provider-linked"  // the account has another way to log in
)

// compose returns a mail. It quotes nothing that a user has chosen, or a stranger could send any text to any address.
func compose(kind MailKind, to User, page, token string) Mail {
	const (
		ignore = "\n\nIf you have not asked for this, ignore this message.\n"
		react  = "\n\nIf that was not you, reset your password at once, or contact us.\n"
	)
	m := Mail{To: to, Kind: kind}
	switch kind {
	case MailSignUp:
		m.Link = page + "#confirm=" + token // browsers send a fragment to no server, so the token stays out of their logs
		m.Subject = "Confirm your address"
		m.Text = "Open this link within a day to create your account:\n\n" + m.Link + ignore
	case MailConfirm:
		m.Link = page + "#confirm=" + token
		m.Subject = "Confirm your address"
		m.Text = "Log in, and open this link within a day to confirm your address:\n\n" + m.Link + ignore
	case MailReset:
		m.Link = page + "#reset=" + token
		m.Subject = "Reset your password"
		m.Text = "Open this link within an hour to choose a new password:\n\n" + m.Link
		if !to.EmailConfirmed {
			m.Text += "\n\nThis account has never confirmed its address. To keep it, open the link in a browser in which " +
				"you have logged in before. Anywhere else, you get a new, empty account."
		}
		m.Text += ignore
	case MailTaken:
		m.Subject = "You already have an account"
		m.Text = "Someone has asked to use this address for an account, but it already has one. " +
			"You can log in, or reset your password, at\n\n" + page + ignore
	case MailNewAccount:
		m.Subject = "You have a new account"
		m.Text = "An earlier account at\n\n" + page + "\n\nused this address without confirming it, so it may be someone " +
			"else's, and you have got a new one. If the earlier account is yours, ask us to restore it. Its data is kept.\n"
	case MailPasswordChanged:
		m.Subject = "Your password has been changed"
		m.Text = "Someone has changed the password of your account at\n\n" + page + react
	case MailEmailChanged:
		m.Subject = "Your address has been changed"
		m.Text = "Someone has replaced this address with another in your account at\n\n" + page +
			"\n\nIf that was not you, contact us at once.\n"
	case MailProviderLinked:
		m.Subject = "Your account has a new way to log in"
		m.Text = "Someone has connected a login at another service to your account at\n\n" + page + react
	}
	return m
}

// mailer hands mail to the application's sender, which retries it from memory and reports failures in "status".
type mailer struct {
	host   service.Host
	sender *mail.Sender
	custom func(context.Context, Mail) error // Config.Send
	floods *addressLimit
}

func newMailer(host service.Host, sender *mail.Sender, custom func(context.Context, Mail) error) *mailer {
	return &mailer{host: host, sender: sender, custom: custom, floods: newAddressLimit(floodRate(), host.Now)}
}

func (m *mailer) isConfigured() bool { return m.custom != nil || m.sender.Configured() }

// check returns an error if no link could reach its user.
func (m *mailer) check() error {
	if !m.isConfigured() && m.host.DevelopmentDir == "" {
		return txn.Errorf(errcode.Unimplemented, "this application sends no mail").With(errdetail.Public, "true")
	}
	return nil
}

// admit returns an error unless a link may be sent to an address that could be a stranger's. "ann+1@" and "ann+2@" each
// have a stored limit, but are one mailbox, so they also share a limit here.
func (m *mailer) admit(email string) error {
	if err := m.check(); err != nil {
		return err
	}
	local, domain, _ := strings.Cut(address.Key(email), "@")
	name, _, tagged := strings.Cut(local, "+")
	if !tagged {
		return nil
	}
	return m.floods.take(name + "@" + domain)
}

// notify tells a user of something that has already happened, if the user has confirmed an address.
func (m *mailer) notify(ctx context.Context, kind MailKind, to User, page string) {
	if !to.EmailConfirmed || !m.isConfigured() || m.floods.take(string(kind)+" "+to.ID) != nil {
		return
	}
	if err := m.send(ctx, kind, to, page, ""); err != nil {
		m.host.Logger.ErrorContext(ctx, "accounts: a notice was not sent", "kind", kind, "user", to.ID, "error", err)
	}
}

// send queues a mail. token is empty for a notice.
func (m *mailer) send(ctx context.Context, kind MailKind, to User, page, token string) error {
	composed := compose(kind, to, page, token)
	secret := token[strings.LastIndex(token, ".")+1:]
	if m.host.DevelopmentDir != "" { // a development run hides what is below a warning
		if token != "" {
			m.host.Logger.WarnContext(ctx, "accounts: in development, links are printed", "to", to.Email, "link", composed.Link)
		} else {
			m.host.Logger.WarnContext(ctx, "accounts: in development, notices are printed", "to", to.Email, "subject", composed.Subject)
		}
	}
	var err error
	switch {
	case m.custom != nil:
		err = m.sender.EnqueueFunc(func(ctx context.Context) error { return m.callCustom(ctx, composed, secret) })
	case m.sender.Configured():
		err = m.sender.Enqueue(mail.Message{To: to.Email, Subject: composed.Subject, Text: composed.Text, Secret: secret})
	}
	if errors.Is(err, mail.ErrBusy) {
		return errBusy()
	}
	return err
}

// callCustom calls Config.Send, whose error or panic may quote the link.
func (m *mailer) callCustom(ctx context.Context, composed Mail, secret string) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("panic: %v", p)
		}
		if err == nil || secret == "" {
			return
		}
		masked := strings.ReplaceAll(err.Error(), secret, "(masked)")
		if errors.Is(err, mail.ErrRecipient) {
			err = fmt.Errorf("%w: %s", mail.ErrRecipient, masked)
		} else {
			err = errors.New(masked)
		}
	}()
	return m.custom(ctx, composed)
}
