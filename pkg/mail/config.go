package mail

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"os"
	"strconv"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
)

// Config says how mail leaves the application. Set either Addr or Deliver. With neither, mail is printed in development,
// and refused otherwise.
type Config struct {
	// Addr is the host and port of an SMTP server, such as smtp.example.com:587. Port 465 uses TLS from the start. On any
	// other, the server must offer STARTTLS, unless it is on a loopback address.
	Addr string
	// From is the sender, such as "Tickets <noreply@example.com>". Addr requires it.
	From string
	// User is the name with which to log in, if any. The mechanism is one that the server offers: PLAIN, LOGIN, SCRAM,
	// CRAM-MD5 or NTLM.
	User string
	// PasswordFile is the path of a file with that user's password. It is read for each mail, so it can be replaced.
	PasswordFile string
	// Hello is the name with which the process greets the server. The default is the domain of From.
	Hello string
	// Deliver replaces SMTP, for example with a mail service's HTTP API. It must return when its context is done, and
	// should wrap [ErrRecipient] if the service refuses the address.
	Deliver func(context.Context, Message) error
}

// FromEnv returns a sender whose [Config] comes from the variables SMTP_ADDR, SMTP_FROM, SMTP_USER, SMTP_PASSWORD_FILE and
// SMTP_HELLO.
func FromEnv() *Sender {
	return New(Config{
		Addr:         os.Getenv("SMTP_ADDR"),
		From:         os.Getenv("SMTP_FROM"),
		User:         os.Getenv("SMTP_USER"),
		PasswordFile: os.Getenv("SMTP_PASSWORD_FILE"),
		Hello:        os.Getenv("SMTP_HELLO"),
	})
}

// check finds the mistakes that show without a connection. Its errors name the variables, which most programs use.
func (c Config) check() error {
	if c.Addr == "" {
		return nil
	}
	if c.Deliver != nil {
		return errors.New("both Addr and Deliver are set; choose one")
	}
	var errs []error
	host, port, err := net.SplitHostPort(c.Addr)
	if number, _ := strconv.Atoi(port); err != nil || host == "" || number < 1 || number > math.MaxUint16 {
		errs = append(errs, fmt.Errorf("SMTP_ADDR is %q, but must be a host and a port, such as smtp.example.com:587", c.Addr))
	}
	if _, err := parseAddress(c.From); err != nil {
		errs = append(errs, fmt.Errorf("SMTP_FROM is %q, but must be the sender, such as Shop <noreply@example.com>", c.From))
	}
	if strings.ContainsFunc(c.Hello, func(r rune) bool { return r <= ' ' || r > '~' }) {
		errs = append(errs, fmt.Errorf("SMTP_HELLO is %q, but must be a host name, such as app.example.com", c.Hello))
	}
	if c.User == "" && c.PasswordFile != "" {
		errs = append(errs, errors.New("SMTP_PASSWORD_FILE is set, but SMTP_USER is not; set both or neither"))
	}
	if c.User != "" {
		_, err := c.password()
		errs = append(errs, err)
	}
	return errors.Join(errs...)
}

func (c Config) password() (string, error) {
	if c.PasswordFile == "" {
		return "", errors.New("SMTP_USER is set, so SMTP_PASSWORD_FILE must name a file with its password")
	}
	content, err := reload.ReadText(c.PasswordFile)
	if err != nil {
		return "", fmt.Errorf("SMTP_PASSWORD_FILE: %w", err)
	}
	password := strings.TrimSpace(string(content)) // editors add a line break
	if password == "" || strings.ContainsAny(password, "\r\n\x00") {
		return "", fmt.Errorf("SMTP_PASSWORD_FILE: %s must contain only the password, on one line, in UTF-8", c.PasswordFile)
	}
	return password, nil
}
