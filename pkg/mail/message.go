package mail

import (
	"cmp"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	netmail "net/mail"
	"strings"

	gomail "github.com/wneessen/go-mail"
	"golang.org/x/net/idna"
)

// Message is one mail to one recipient. No field can add a header or a recipient, so each may hold a user's text. The
// exception is HTML, in which you must escape such text, as package html/template does.
type Message struct {
	// To is an address, such as "ann@example.com" or "Ann <ann@example.com>".
	To string
	// Subject is a single line. Line breaks become spaces.
	Subject string
	// Text is the body.
	Text string
	// HTML is an optional alternative to Text.
	HTML string
	// ReplyTo is an optional address for replies. It is left out if it is not valid.
	ReplyTo string
	// ID optionally identifies the mail, and must be the same when you send it again, as platform.Change.ID is. It
	// determines the header Message-ID, by which many mailboxes drop duplicates.
	ID string
	// Secret is an optional part of the body, such as a token, that must not appear in errors, logs or "status" even if the
	// server quotes it.
	Secret string
}

// prepared returns m as every attempt is to deliver it.
func (m Message) prepared() Message {
	m.ID = cmp.Or(m.ID, rand.Text())
	m.Subject = strings.Join(strings.Fields(m.Subject), " ")
	return m
}

// parseAddress parses one address. Its domain becomes ASCII, which every server accepts.
func parseAddress(text string) (*netmail.Address, error) {
	address, err := netmail.ParseAddress(text)
	if err != nil {
		return nil, err
	}
	domain := domainOf(address)
	ascii, err := idna.Lookup.ToASCII(domain)
	if err != nil {
		return nil, err
	}
	address.Address = strings.TrimSuffix(address.Address, domain) + ascii
	return address, nil
}

func domainOf(a *netmail.Address) string { return a.Address[strings.LastIndex(a.Address, "@")+1:] }

// encode returns the MIME form of m.
func (m Message) encode(from *netmail.Address) (*gomail.Msg, error) {
	to, err := parseAddress(m.To)
	if err != nil {
		return nil, fmt.Errorf("%w: it is not valid", ErrRecipient)
	}
	msg := gomail.NewMsg(gomail.WithNoDefaultUserAgent())
	msg.FromMailAddress(from)
	msg.ToMailAddress(to)
	if replyTo, err := parseAddress(m.ReplyTo); err == nil {
		msg.ReplyToMailAddress(replyTo)
	}
	msg.Subject(m.Subject)
	// One change can cause several mails, which a mailbox must not take for duplicates.
	id := sha256.Sum256(fmt.Appendf(nil, "%q %q %q", m.ID, to.Address, m.Subject))
	msg.SetMessageIDWithValue(fmt.Sprintf("%x@%s", id[:16], domainOf(from)))
	msg.SetGenHeader("Auto-Submitted", "auto-generated") // no vacation replies; see RFC 3834
	msg.SetBodyString(gomail.TypeTextPlain, m.Text)
	if m.HTML != "" {
		msg.AddAlternativeString(gomail.TypeTextHTML, m.HTML)
	}
	return msg, nil
}

// masked returns err without the secret and the recipient. "status" and the log outlive a user's erasure.
func (m Message) masked(err error) error {
	if err == nil {
		return nil
	}
	private := []string{m.Secret}
	for _, parse := range []func(string) (*netmail.Address, error){netmail.ParseAddress, parseAddress} {
		if to, err := parse(m.To); err == nil {
			private = append(private, to.Address)
		}
	}
	text := err.Error()
	for _, part := range private {
		if part != "" {
			text = strings.ReplaceAll(text, part, "(masked)")
		}
	}
	return maskedError{text: text, cause: err}
}

// maskedError has no Unwrap, so that nothing can print its cause.
type maskedError struct {
	text  string
	cause error
}

func (e maskedError) Error() string { return e.text }

func (e maskedError) Is(target error) bool { return errors.Is(e.cause, target) }
