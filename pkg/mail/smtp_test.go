package mail

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/testkit/smtptest"
)

const from = "Café <noreply@shop.example>"

func fileWith(t *testing.T, content string) string {
	path := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func TestPasswordFileMayBeInUTF16(t *testing.T) {
	got, err := Config{PasswordFile: fileWith(t, "\xff\xfea\x00\xe9\x00\r\x00\n\x00")}.password()
	if got != "aé" || err != nil {
		t.Errorf("got %q, %v", got, err)
	}
}

func TestSendGreetsWithTheSendersDomainAndLogsIn(t *testing.T) {
	for _, mechanism := range []string{"PLAIN", "LOGIN"} {
		server := smtptest.Start(t, smtptest.Config{User: "shop", Password: "open sesame", Mechanism: mechanism})
		t.Setenv("SMTP_ADDR", server.Addr)
		t.Setenv("SMTP_FROM", from)
		t.Setenv("SMTP_USER", "shop")
		t.Setenv("SMTP_PASSWORD_FILE", fileWith(t, "\uFEFFopen sesame\r\n"))
		text := "Grüße\n.\nhttps://shop.example/#reset=" + strings.Repeat("A", 100)
		m := Message{To: "ann@müller.test", Subject: "Zürich\r\nBcc: eve@example.com", Text: text, ID: "change 1"}
		for range 2 {
			if err := FromEnv().Send(t.Context(), m); err != nil {
				t.Fatal(mechanism, err)
			}
		}
		got := server.Next(t, "ann@xn--mller-kva.test")
		if got.Hello != "shop.example" || got.Subject != "Zürich Bcc: eve@example.com" || got.Text != text {
			t.Errorf("%s: received %+v", mechanism, got)
		}
		again := server.Next(t, got.To)
		if id := got.Header.Get("Message-ID"); id == "" || id != again.Header.Get("Message-ID") {
			t.Errorf("the Message-ID was %q, and then %q", id, again.Header.Get("Message-ID"))
		}
		if rest := server.Unread(); len(rest) > 0 {
			t.Errorf("there are more mails: %+v", rest)
		}
	}
}

// remoteConn makes a connection on loopback look like one to another machine.
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1)} }

func TestSendToAnotherMachineRequiresTLS(t *testing.T) {
	web := httptest.NewTLSServer(nil) // for its certificate, which is valid for example.com
	defer web.Close()
	roots := x509.NewCertPool()
	roots.AddCert(web.Certificate())
	secure := &tls.Config{Certificates: web.TLS.Certificates}
	for _, c := range []struct {
		addr    string
		server  smtptest.Config
		wantErr string
	}{
		{"example.com:587", smtptest.Config{TLS: secure}, ""},
		{"example.com:465", smtptest.Config{TLS: secure, ImplicitTLS: true}, ""},
		{"example.com:587", smtptest.Config{}, "STARTTLS"},
		{"other.test:587", smtptest.Config{TLS: secure}, "certificate"},
	} {
		c.server.User = "shop"
		c.server.Password = "secret"
		server := smtptest.Start(t, c.server)
		s := New(Config{Addr: c.addr, From: from, User: "shop", PasswordFile: fileWith(t, "secret")})
		s.server.roots = roots
		s.server.dial = func(ctx context.Context, network, _ string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, server.Addr)
			return remoteConn{conn}, err
		}
		err := s.Send(t.Context(), Message{To: "ann@example.com"})
		if c.wantErr == "" && (err != nil || len(server.Unread()) != 1) {
			t.Errorf("%s: not delivered: %v", c.addr, err)
		}
		if c.wantErr != "" && (err == nil || !strings.Contains(err.Error(), c.wantErr) || len(server.Unread()) > 0) {
			t.Errorf("%s: got %v, want an error about %s and no mail", c.addr, err, c.wantErr)
		}
	}
}

func TestOpenRefusesIncompleteSettings(t *testing.T) {
	const addr = "127.0.0.1:587"
	for want, cfg := range map[string]Config{
		"SMTP_ADDR is":            {Addr: "smtp.example.com", From: from},
		"SMTP_FROM is":            {Addr: addr},
		"SMTP_HELLO is":           {Addr: addr, From: from, Hello: "my host"},
		"SMTP_USER is not":        {Addr: addr, From: from, PasswordFile: fileWith(t, "secret")},
		"must name a file":        {Addr: addr, From: from, User: "shop"},
		"no such file":            {Addr: addr, From: from, User: "shop", PasswordFile: filepath.Join(t.TempDir(), "none")},
		"must contain only":       {Addr: addr, From: from, User: "shop", PasswordFile: fileWith(t, "\n")},
		"on one line, in UTF-8":   {Addr: addr, From: from, User: "shop", PasswordFile: fileWith(t, "a\x00b\x00")},
		"both Addr and Deliver a": {Addr: addr, From: from, Deliver: func(context.Context, Message) error { return nil }},
	} {
		if err := New(cfg).Open(Host{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestWrongPasswordIsReportedAtStartupUntilItIsCorrected(t *testing.T) {
	server := smtptest.Start(t, smtptest.Config{User: "shop", Password: "right"})
	file := fileWith(t, "wrong")
	s := New(Config{Addr: server.Addr, From: from, User: "shop", PasswordFile: file})
	run(t, s, Host{Probe: true})
	testkit.Until(t, "the failure", func() bool { return s.Status().Failure != nil })
	if err := os.WriteFile(file, []byte("right"), 0o600); err != nil {
		t.Fatal(err)
	}
	testkit.Until(t, "the end of the failure", func() bool { return s.Status().Failure == nil })
}

func TestRefusalsAreBlamedOnTheRecipientOrOnTheSettings(t *testing.T) {
	server := smtptest.Start(t, smtptest.Config{})
	for _, c := range []struct {
		reply            string
		retried, failing bool
	}{
		{"550 5.1.1 <ann@example.com>: no such user", false, false},
		{"552 5.2.2 mailbox full", false, false},
		{"450 4.1.2 <ann@example.com>: domain not found", true, false},
		{"550 5.7.1 <ann@example.com>: relaying denied", true, true},
		{"553 5.1.8 bad sender", true, true},
		{"451 4.3.0 local error", true, true},
	} {
		server.Refuse(c.reply)
		s := New(Config{Addr: server.Addr, From: from})
		err := s.Send(t.Context(), Message{To: "Ann <ann@example.com>"})
		if (err != nil) != c.retried || (s.Status().Failure != nil) != c.failing {
			t.Errorf("%s: got the error %v and the status %+v", c.reply, err, s.Status())
		}
		if err != nil && strings.Contains(err.Error(), "ann@") {
			t.Errorf("the error names the recipient: %v", err)
		}
	}
}

func TestSeveralRefusedRecipientsAreReportedUntilAMailIsTaken(t *testing.T) {
	server := smtptest.Start(t, smtptest.Config{})
	s := New(Config{Addr: server.Addr, From: from})
	for i, to := range []string{"", "a@example.com, b@example.com", "a@example.com\r\nRCPT TO:<b@example.com>", "c@example.com"} {
		if err := s.Send(t.Context(), Message{To: to}); err != nil {
			t.Fatal(err)
		}
		if reported := s.Status().Refusal != nil; reported != (i == 2) {
			t.Errorf("after %q, the status is %+v", to, s.Status())
		}
	}
	if got := server.Unread(); len(got) != 1 {
		t.Errorf("received %+v", got)
	}
}
