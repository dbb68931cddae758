package kafka

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Security says how connections to the brokers are encrypted, and who this
// program is there. The zero value does neither.
type Security struct {
	// CAFile has the authorities of the brokers' certificates, PEM; systemCA stands
	// for those that the machine trusts.
	CAFile string
	// CertFile and KeyFile are shown to the brokers, PEM.
	CertFile, KeyFile string
	// Username and Password are of SASL. PasswordFile has the password where
	// Password is empty; it is read whenever a client is made.
	Username, Password, PasswordFile string
	// Mechanism is one of mechanisms. Default: SCRAM-SHA-512 with a Username.
	Mechanism string
}

// systemCA is a value of CAFile.
const systemCA = "system"

// mechanisms returns the values of Security.Mechanism. PLAIN gives the brokers
// the password itself, and is for services that know nothing else.
func mechanisms() []string { return []string{"SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN"} }

// Enabled reports whether there is any.
func (s Security) Enabled() bool { return s != Security{} }

func (s Security) encrypts() bool { return s.CAFile != "" || s.CertFile != "" }

// Validate reports every fault. It does not repeat secrets.
func (s Security) Validate() error {
	var faults []error
	fault := func(format string, args ...any) { faults = append(faults, fmt.Errorf("security: "+format, args...)) }
	if (s.CertFile == "") != (s.KeyFile == "") {
		fault("a certificate and its private key belong together, and one is missing")
	}
	switch {
	case s.Username == "" && s.Password+s.PasswordFile+s.Mechanism != "":
		fault("there is no user name, but a password or a mechanism")
	case s.Username == "":
	case !s.encrypts():
		fault("the name and what is read and written would go over the network in the clear; name the authorities of the brokers, or %q", systemCA)
	case s.Password == "" && s.PasswordFile == "":
		fault("user %q has no password", s.Username)
	}
	if s.Mechanism != "" && !slices.Contains(mechanisms(), s.Mechanism) {
		fault("%q is not a mechanism; there are %s", s.Mechanism, strings.Join(mechanisms(), ", "))
	}
	files := []string{s.CertFile, s.KeyFile}
	if s.CAFile != systemCA {
		files = append(files, s.CAFile)
	}
	for _, f := range files {
		if f == "" {
			continue
		}
		if _, err := os.Stat(f); err != nil {
			fault("%w", err)
		}
	}
	if _, err := s.password(); err != nil {
		fault("%w", err)
	}
	return errors.Join(faults...)
}

func (s Security) password() (string, error) {
	if s.Password != "" || s.PasswordFile == "" {
		return s.Password, nil
	}
	raw, err := os.ReadFile(s.PasswordFile)
	if err != nil {
		return "", err
	}
	text := strings.TrimRight(string(raw), "\r\n")
	if text == "" {
		return "", fmt.Errorf("%s is empty; it has the password", s.PasswordFile)
	}
	return text, nil
}

// settings are those of librdkafka.
func (s Security) settings() kafka.ConfigMap {
	m := kafka.ConfigMap{}
	if !s.Enabled() {
		return m
	}
	protocol := "ssl"
	if s.CAFile != "" && s.CAFile != systemCA {
		m["ssl.ca.location"] = s.CAFile
	}
	if s.CertFile != "" {
		m["ssl.certificate.location"], m["ssl.key.location"] = s.CertFile, s.KeyFile
	}
	if s.Username != "" {
		protocol = "sasl_ssl"
		m["sasl.username"], m["sasl.mechanism"] = s.Username, s.Mechanism
		if s.Mechanism == "" {
			m["sasl.mechanism"] = mechanisms()[0]
		}
		m["sasl.password"], _ = s.password() // Validate has told a fault
	}
	m["security.protocol"] = protocol
	return m
}

// IsDenied reports whether brokers have refused something since this program may
// not do it.
func IsDenied(err error) bool {
	e, ok := errors.AsType[kafka.Error](err)
	return ok && deniedCode(e.Code())
}

func deniedCode(c kafka.ErrorCode) bool {
	switch c {
	case kafka.ErrTopicAuthorizationFailed, kafka.ErrGroupAuthorizationFailed, kafka.ErrClusterAuthorizationFailed:
		return true
	default:
		return false
	}
}

// denied says what to do about an error of IsDenied, and returns others as they
// are.
func denied(err error) error {
	if !IsDenied(err) {
		return err
	}
	return txn.Errorf(errcode.PermissionDenied, "%w; the brokers do not allow that to the principal of this process: \"platform acls\" tells what its role needs", err)
}

// refused reports whether brokers do not let this program in at all: they do not
// know it, or it does not trust them.
func refused(c kafka.ErrorCode) bool {
	return c == kafka.ErrAuthentication || c == kafka.ErrSsl || c == kafka.ErrSaslAuthenticationFailed || c == kafka.ErrUnsupportedSaslMechanism
}

// notice remembers that the brokers do not let this program in, which would
// otherwise look as if they were away.
func (a *Admin) notice(event kafka.Event) {
	e, ok := event.(kafka.Error)
	if !ok || !refused(e.Code()) {
		return
	}
	// The library says the same of a connection that breaks meanwhile.
	if text := e.String(); strings.Contains(text, "Local: ") || strings.Contains(text, "isconnected") {
		return
	}
	a.refusal.Store(&e)
}

func (a *Admin) notLetIn(e kafka.Error) error {
	return txn.Errorf(errcode.Unauthenticated, "the brokers at %s do not let this process in, or are not who they should be: %w; see kafka.security", a.cfg.Bootstrap, e)
}
