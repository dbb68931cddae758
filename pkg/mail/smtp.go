package mail

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"strings"

	gomail "github.com/wneessen/go-mail"
)

// errConnecting marks a failure that came before the mail was offered, which a probe can therefore detect.
var errConnecting = errors.New("cannot connect or log in")

// smtpServer delivers each mail on a connection of its own.
type smtpServer struct {
	Config
	// dial and roots are replaced by tests.
	dial  func(ctx context.Context, network, address string) (net.Conn, error)
	roots *x509.CertPool
}

func (s *smtpServer) deliver(ctx context.Context, m Message) error {
	from, err := parseAddress(s.From)
	if err != nil {
		return s.check()
	}
	msg, err := m.encode(from)
	if err != nil {
		return err
	}
	return s.session(ctx, func(client *gomail.Client) error { return classify(client.Send(msg)) })
}

// probe connects and logs in.
func (s *smtpServer) probe(ctx context.Context) error {
	return s.session(ctx, func(*gomail.Client) error { return nil })
}

func (s *smtpServer) session(ctx context.Context, use func(*gomail.Client) error) error {
	conn, err := s.dial(ctx, "tcp", s.Addr)
	if err != nil {
		return fmt.Errorf("%w: %w", errConnecting, err)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // the library uses a context only to dial
	client, err := s.clientOn(conn)
	if err == nil {
		err = client.DialWithContext(ctx)
	}
	if err != nil {
		return fmt.Errorf("%w: %s: %w", errConnecting, s.Addr, err)
	}
	defer func() { _ = client.Close() }() // a failed QUIT does not take a mail back
	return use(client)
}

func (s *smtpServer) clientOn(conn net.Conn) (*gomail.Client, error) {
	from, err := parseAddress(s.From)
	if err != nil {
		return nil, s.check()
	}
	host, port, _ := net.SplitHostPort(s.Addr) // it has been dialed
	secure := &tls.Config{ServerName: host, RootCAs: s.roots, MinVersion: tls.VersionTLS12}
	// TLS does not depend on the server's offer, because an attacker could remove the offer and read the mail.
	policy := gomail.TLSMandatory
	if port == "465" {
		conn = tls.Client(conn, secure)
		policy = gomail.NoTLS // no STARTTLS within TLS
	} else if remote, ok := conn.RemoteAddr().(*net.TCPAddr); ok && remote.IP.IsLoopback() {
		policy = gomail.NoTLS
	}
	options := []gomail.Option{
		gomail.WithDialContextFunc(func(context.Context, string, string) (net.Conn, error) { return conn, nil }),
		gomail.WithTLSPolicy(policy),
		gomail.WithTLSConfig(secure),
		gomail.WithTimeout(attemptTimeout),
		// The machine's own name is "localhost" or a container's id, which large providers refuse.
		gomail.WithHELO(cmp.Or(s.Hello, domainOf(from))),
		gomail.WithoutNoop(),
		gomail.WithoutRset(), // its failure would report a delivered mail as failed
	}
	if s.User != "" {
		password, err := s.password()
		if err != nil {
			return nil, err
		}
		// Servers advertise challenge mechanisms that their store of passwords cannot serve, so the simple ones come first.
		// "NoEnc" only turns off the library's check for TLS, which the policy above has settled.
		options = append(options,
			gomail.WithOpportunisticSMTPAuth(gomail.SMTPAuthPlainNoEnc, gomail.SMTPAuthLoginNoEnc),
			gomail.WithUsername(s.User),
			gomail.WithPassword(password))
	}
	return gomail.NewClient(host, options...)
}

// classify marks the errors that are the fault of a recipient, and not of the settings or the server.
func classify(err error) error {
	refusal, ok := errors.AsType[*gomail.SendError](err)
	if !ok || refusal.Reason != gomail.ErrSMTPRcptTo {
		return err
	}
	switch refusal.ErrorCode() {
	case 450, 452, 501, 550, 551, 552, 553, 556: // the replies about a mailbox
	default:
		return err
	}
	// Servers also use those replies to refuse relaying, or the sender. The enhanced code tells them apart; see RFC 3463.
	_, detail, _ := strings.Cut(refusal.EnhancedStatusCode(), ".")
	aboutSender := detail == "1.7" || detail == "1.8"
	aboutRecipient := detail == "" || detail == "0.0" || strings.HasPrefix(detail, "1.") || strings.HasPrefix(detail, "2.")
	switch {
	case aboutSender || !aboutRecipient:
		return err
	case refusal.IsTemp():
		return fmt.Errorf("%w: %w", errDeferred, err)
	default:
		return fmt.Errorf("%w: %w", ErrRecipient, err)
	}
}
