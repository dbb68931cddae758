// Package smtptest runs an SMTP server on loopback, and keeps the mail that it receives.
package smtptest

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"mime"
	"mime/quotedprintable"
	"net"
	"net/mail"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/emersion/go-sasl"
	"github.com/emersion/go-smtp"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
)

// Config configures a server. The zero value takes mail from anyone, without TLS.
type Config struct {
	// User and Password, if set, are required of each client.
	User, Password string
	// Mechanism is the only one that the server offers: PLAIN, which is the default, or LOGIN.
	Mechanism string
	// TLS makes the server offer STARTTLS or, with ImplicitTLS, speak TLS from the start.
	TLS         *tls.Config
	ImplicitTLS bool
}

// Mail is a plain-text mail to one recipient, decoded.
type Mail struct {
	Hello, To, Subject, Text string
	Header                   mail.Header
}

// Server is a running server. Like those of large providers, it refuses a client that calls itself localhost.
type Server struct {
	Addr string
	cfg  Config

	mu      sync.Mutex
	unread  []Mail
	refusal error
}

// Start starts a server, which stops when the test ends.
func Start(t testing.TB, cfg Config) *Server {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	if cfg.ImplicitTLS {
		listener = tls.NewListener(listener, cfg.TLS)
	}
	s := &Server{Addr: listener.Addr().String(), cfg: cfg}
	server := smtp.NewServer(smtp.BackendFunc(func(c *smtp.Conn) (smtp.Session, error) {
		if c.Hostname() == "localhost" {
			return nil, &smtp.SMTPError{Code: 421, Message: "say who you are"}
		}
		return &session{server: s, hello: c.Hostname()}, nil
	}))
	server.TLSConfig = cfg.TLS
	server.AllowInsecureAuth = true
	server.ErrorLog = log.New(io.Discard, "", 0)
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(listener) })
	t.Cleanup(func() {
		_ = server.Close()
		_ = listener.Close() // Serve may not have begun
		serving.Wait()
	})
	return s
}

// Refuse makes the server answer each recipient with a reply such as "550 5.1.1 no such user". An empty one ends that.
func (s *Server) Refuse(reply string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.refusal = nil
	if parts := strings.SplitN(reply, " ", 3); len(parts) == 3 {
		e := &smtp.SMTPError{Message: parts[2]}
		_, _ = fmt.Sscanf(reply, "%d %d.%d.%d", &e.Code, &e.EnhancedCode[0], &e.EnhancedCode[1], &e.EnhancedCode[2])
		s.refusal = e
	}
}

// Unread returns the mail that Take and Next have not returned, oldest first.
func (s *Server) Unread() []Mail {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.unread)
}

// Take removes and returns the oldest mail to an address, if there is one.
func (s *Server) Take(to string) (Mail, bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.unread, func(m Mail) bool { return m.To == to })
	if i < 0 {
		return Mail{}, false
	}
	m := s.unread[i]
	s.unread = slices.Delete(s.unread, i, i+1)
	return m, true
}

// Next is like Take, but waits for the mail.
func (s *Server) Next(t testing.TB, to string) (m Mail) {
	t.Helper()
	testkit.Until(t, "a mail to "+to, func() (ok bool) {
		m, ok = s.Take(to)
		return ok
	})
	return m
}

// session is one client's connection.
type session struct {
	server     *Server
	hello      string
	loggedIn   bool
	recipients []string
}

func (s *session) AuthMechanisms() []string {
	if s.server.cfg.Mechanism == sasl.Login {
		return []string{sasl.Login}
	}
	return []string{sasl.Plain}
}

func (s *session) Auth(mechanism string) (sasl.Server, error) {
	switch {
	case !slices.Contains(s.AuthMechanisms(), mechanism):
		return nil, smtp.ErrAuthUnknownMechanism
	case mechanism == sasl.Login:
		return &loginExchange{session: s}, nil
	default:
		return sasl.NewPlainServer(func(_, user, password string) error { return s.logIn(user, password) }), nil
	}
}

func (s *session) logIn(user, password string) error {
	s.loggedIn = user == s.server.cfg.User && password == s.server.cfg.Password
	if !s.loggedIn {
		return smtp.ErrAuthFailed
	}
	return nil
}

func (s *session) Mail(string, *smtp.MailOptions) error {
	if s.server.cfg.User != "" && !s.loggedIn {
		return smtp.ErrAuthRequired
	}
	return nil
}

func (s *session) Rcpt(to string, _ *smtp.RcptOptions) error {
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	if s.server.refusal == nil {
		s.recipients = append(s.recipients, to)
	}
	return s.server.refusal
}

func (s *session) Data(r io.Reader) error {
	message, err := mail.ReadMessage(r)
	if err != nil {
		return err
	}
	subject, err := new(mime.WordDecoder).DecodeHeader(message.Header.Get("Subject"))
	if err != nil {
		return err
	}
	body, err := io.ReadAll(quotedprintable.NewReader(message.Body))
	if err != nil {
		return err
	}
	text := strings.TrimSpace(strings.ReplaceAll(string(body), "\r\n", "\n"))
	s.server.mu.Lock()
	defer s.server.mu.Unlock()
	for _, to := range s.recipients {
		s.server.unread = append(s.server.unread, Mail{Hello: s.hello, To: to, Subject: subject, Text: text, Header: message.Header})
	}
	return nil
}

func (s *session) Reset() { s.recipients = nil }

func (*session) Logout() error { return nil }

// loginExchange is the server's side of AUTH LOGIN, which package sasl lacks.
type loginExchange struct {
	session *session
	user    string
}

func (l *loginExchange) Next(response []byte) (challenge []byte, done bool, err error) {
	switch {
	case response == nil:
		return []byte("Username:"), false, nil
	case l.user == "":
		l.user = string(response)
		return []byte("Password:"), false, nil
	default:
		return nil, true, l.session.logIn(l.user, string(response))
	}
}
