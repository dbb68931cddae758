package accounts

import (
	"encoding/base64"
	"net"
	"net/textproto"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// serveSMTP answers one client, refuses STARTTLS, and returns all that it has received.
func serveSMTP(conn net.Conn) string {
	text := textproto.NewConn(conn)
	defer func() { _ = text.Close() }()
	replies := map[string]string{"AUTH": "235 ok", "DATA": "354 go on", "QUIT": "221 bye", "STAR": "502 no"}
	var received strings.Builder
	for reply := "220 ready"; text.PrintfLine("%s", reply) == nil; {
		line, err := text.ReadLine()
		if strings.HasPrefix(reply, "354") {
			rest, _ := text.ReadDotBytes()
			line += "\n" + string(rest)
		}
		if err != nil {
			break
		}
		received.WriteString(line + "\n")
		reply = replies[line[:4]]
		if reply == "" {
			reply = "250 ok"
		}
	}
	return received.String()
}

func TestSMTPMailsTheLink(t *testing.T) {
	t.Setenv("SMTP_ADDR", "")
	if SMTPFromEnv() != nil {
		t.Error("without a server, there must be no function, so that requests for mail are refused")
	}
	listener, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = listener.Close() }()
	received := make(chan string, 1)
	go func() {
		if conn, err := listener.Accept(); err == nil {
			received <- serveSMTP(conn)
		}
	}()
	passwordFile := filepath.Join(t.TempDir(), "password")
	if err := os.WriteFile(passwordFile, []byte("secret\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("SMTP_ADDR", listener.Addr().String())
	t.Setenv("SMTP_FROM", "Shop <shop@example.com>")
	t.Setenv("SMTP_USER", "shop")
	t.Setenv("SMTP_PASSWORD_FILE", passwordFile)
	const link = "https://shop.example/#reset=token"
	if err := SMTPFromEnv()(t.Context(), Mail{To: User{Email: "ann@example.com"}, Reset: true, Link: link}); err != nil {
		t.Fatal(err)
	}
	got := <-received
	for _, want := range []string{
		"AUTH PLAIN " + base64.StdEncoding.EncodeToString([]byte("\x00shop\x00secret")),
		"MAIL FROM:<shop@example.com>", "RCPT TO:<ann@example.com>", "Subject: Reset your password", "\n" + link + "\n",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("the server did not get %q:\n%s", want, got)
		}
	}
}

// remoteConn claims to lead to another machine.
type remoteConn struct{ net.Conn }

func (remoteConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(203, 0, 113, 1)} }

func TestSMTPRefusesPlaintextToAnotherMachine(t *testing.T) {
	client, server := net.Pipe()
	received := make(chan string, 1)
	go func() { received <- serveSMTP(server) }()
	_, err := smtpServer{addr: "smtp.example.com:587"}.logIn(remoteConn{client})
	_ = client.Close()
	if got := <-received; err == nil || !strings.HasSuffix(got, "STARTTLS\n") {
		t.Errorf("got %v, after sending %q", err, got)
	}
}
