package accounts

import (
	"context"
	"crypto/rand"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/mail"
	"net/smtp"
	"os"
	"strings"
	"time"
)

// SMTPFromEnv returns a function for Config.Send that mails each link as plain English text. It reads these variables:
//
//	SMTP_ADDR           the server's host and port, such as smtp.example.com:587
//	SMTP_FROM           the sender, such as Tickets <noreply@example.com>
//	SMTP_USER           the name with which to log in, if any
//	SMTP_PASSWORD_FILE  the path of a file with that user's password
//
// Port 465 uses TLS from the start. On any other, the server must offer STARTTLS, unless it is on a loopback address.
//
// Without SMTP_ADDR, the result is nil, and requests for mail are refused.
func SMTPFromEnv() func(context.Context, Mail) error {
	s := smtpServer{
		addr: os.Getenv("SMTP_ADDR"), from: os.Getenv("SMTP_FROM"),
		user: os.Getenv("SMTP_USER"), passwordFile: os.Getenv("SMTP_PASSWORD_FILE"),
	}
	if s.addr == "" {
		return nil
	}
	return s.send
}

type smtpServer struct{ addr, from, user, passwordFile string }

func (s smtpServer) send(ctx context.Context, m Mail) error {
	from, err := mail.ParseAddress(s.from)
	if err != nil {
		return fmt.Errorf("SMTP_FROM is %q, but must be the sender's address: %w", s.from, err)
	}
	conn, err := new(net.Dialer).DialContext(ctx, "tcp", s.addr)
	if err != nil {
		return fmt.Errorf("SMTP_ADDR: %w", err)
	}
	defer func() { _ = conn.Close() }()
	defer context.AfterFunc(ctx, func() { _ = conn.Close() })() // package smtp takes no context
	client, err := s.logIn(conn)
	if err != nil {
		return fmt.Errorf("connecting to %s: %w", s.addr, err)
	}
	if err := client.Mail(from.Address); err != nil {
		return err
	}
	if err := client.Rcpt(m.To.Email); err != nil {
		return err
	}
	body, err := client.Data()
	if err != nil {
		return err
	}
	if _, err := io.WriteString(body, mailText(from, m)); err != nil {
		return err
	}
	if err := body.Close(); err != nil {
		return err
	}
	_ = client.Quit() // the server has accepted the mail
	return nil
}

// logIn encrypts a connection, and authenticates.
func (s smtpServer) logIn(conn net.Conn) (*smtp.Client, error) {
	host, port, _ := net.SplitHostPort(s.addr) // it has been dialed
	secure := &tls.Config{ServerName: host, MinVersion: tls.VersionTLS12}
	remote, _ := conn.RemoteAddr().(*net.TCPAddr)
	if port == "465" {
		conn = tls.Client(conn, secure)
	}
	client, err := smtp.NewClient(conn, host)
	if err != nil {
		return nil, err
	}
	// This does not ask whether the server offers TLS, because an attacker could remove the offer and read the link.
	if port != "465" && !remote.IP.IsLoopback() {
		if err := client.StartTLS(secure); err != nil {
			return nil, err
		}
	}
	if s.user == "" {
		return client, nil
	}
	password, err := os.ReadFile(s.passwordFile)
	if err != nil {
		return nil, fmt.Errorf("SMTP_PASSWORD_FILE: %w", err)
	}
	return client, client.Auth(smtp.PlainAuth("", s.user, strings.TrimSpace(string(password)), host))
}

// mailText returns a message. It quotes nothing that the user has chosen, or a stranger could send any text to any address.
func mailText(from *mail.Address, m Mail) string {
	subject, purpose := "Confirm your address", "confirm your address"
	if m.Reset {
		subject, purpose = "Reset your password", "choose a new password"
	}
	return strings.Join([]string{
		"From: " + from.String(),
		"To: " + (&mail.Address{Address: m.To.Email}).String(),
		"Subject: " + subject,
		"Date: " + time.Now().Format(time.RFC1123Z),
		"Message-ID: <" + rand.Text() + from.Address[strings.LastIndex(from.Address, "@"):] + ">",
		"MIME-Version: 1.0",
		"Content-Type: text/plain; charset=utf-8",
		"",
		"Open this link to " + purpose + ":",
		"",
		m.Link,
		"",
		"If you have not asked for it, ignore this message.",
	}, "\r\n")
}
