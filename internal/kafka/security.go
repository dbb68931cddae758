package kafka

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"slices"
	"strings"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Security configures TLS and client authentication for broker connections. The zero value disables
// both.
type Security struct {
	// CAFile is a PEM file with the CAs of the brokers' certificates, or "system" for the system's
	// trust store.
	CAFile string
	// CertFile and KeyFile are the client certificate and its private key, in PEM format.
	CertFile, KeyFile string
	// Username and Password are the SASL credentials. If Password is empty, it is read from
	// PasswordFile, whose changes apply to new connections.
	Username, Password, PasswordFile string
	// Mechanism is the SASL mechanism: SCRAM-SHA-512 (the default), SCRAM-SHA-256, PLAIN or OAUTHBEARER.
	Mechanism string

	// The remaining fields are for OAUTHBEARER.

	// TokenURL is an OAuth 2.0 token endpoint, for which Username and Password are the client credentials.
	// TokenParameters holds the other parameters of the request, such as scope.
	TokenURL        string
	TokenParameters map[string]string
	// Token provides the tokens if TokenURL is empty.
	Token TokenFunc
	// Extensions are sent to the brokers along with each token.
	Extensions map[string]string
	// Tokens, if not nil, is shared by all clients with these credentials.
	Tokens *TokenCache
}

const mechanismOAuth = "OAUTHBEARER"

// systemCA is the value of CAFile that selects the system's trust store.
const systemCA = "system"

// mechanisms returns the valid values of Security.Mechanism, the default first. PLAIN sends the
// password itself to the brokers; it is supported only because some hosted services offer nothing
// else.
func mechanisms() []string {
	return []string{"SCRAM-SHA-512", "SCRAM-SHA-256", "PLAIN", mechanismOAuth}
}

// Enabled reports whether TLS or SASL is configured.
func (s Security) Enabled() bool { return s.encrypts() || s.usesSASL() }

func (s Security) usesSASL() bool { return s.Username != "" || s.Mechanism == mechanismOAuth }

func (s Security) encrypts() bool { return s.CAFile != "" || s.CertFile != "" }

// TLSFiles returns the files that a client reads when it is created.
func (s Security) TLSFiles() reload.TLSFiles {
	files := reload.TLSFiles{Cert: s.CertFile, Key: s.KeyFile}
	if s.CAFile != systemCA {
		files.CA = s.CAFile
	}
	return files
}

// Validate returns an error that lists every invalid field. The error contains no secrets.
func (s Security) Validate() error {
	var errs []error
	errorf := func(format string, args ...any) { errs = append(errs, fmt.Errorf("security: "+format, args...)) }
	if (s.CertFile == "") != (s.KeyFile == "") {
		errorf("a client certificate and its private key must be set together")
	}
	switch {
	case s.Mechanism != mechanismOAuth && (s.TokenURL != "" || len(s.TokenParameters)+len(s.Extensions) > 0):
		errorf("token_url, token_parameters and extensions need the mechanism %s", mechanismOAuth)
	case !s.usesSASL() && s.Password+s.PasswordFile+s.Mechanism != "":
		errorf("a password or mechanism is set without a user name")
	case !s.usesSASL():
	case !s.encrypts():
		errorf("SASL requires TLS, or credentials and data would be sent in the clear; set the CA file to the brokers' CA or to %q",
			systemCA)
	case s.Mechanism == mechanismOAuth && s.TokenURL == "":
		if s.Token == nil {
			errorf("%s needs a token_url, or a program that sets Application.KafkaToken", mechanismOAuth)
		}
	case s.TokenURL != "" && !isConfidential(s.TokenURL):
		errorf("token_url must be an https URL, or the client secret would be sent in the clear")
	case s.Username == "":
		errorf("token_url needs the client ID as the user name")
	case s.Password == "" && s.PasswordFile == "":
		errorf("user %q has no password; set a password or a password file", s.Username)
	}
	if s.Mechanism != "" && !slices.Contains(mechanisms(), s.Mechanism) {
		errorf("unknown SASL mechanism %q; use one of %s", s.Mechanism, strings.Join(mechanisms(), ", "))
	}
	files := s.TLSFiles()
	for _, f := range []string{files.Cert, files.Key, files.CA} {
		if f == "" {
			continue
		}
		if _, err := os.Stat(f); err != nil {
			errorf("%w", err)
		}
	}
	if _, err := s.password(); err != nil {
		errorf("%w", err)
	}
	return errors.Join(errs...)
}

// isConfidential reports whether requests to a URL are encrypted, or stay on this machine.
func isConfidential(address string) bool {
	u, err := url.Parse(address)
	if err != nil || u.Host == "" {
		return false
	}
	return u.Scheme == "https" || (u.Scheme == "http" && net.ParseIP(u.Hostname()).IsLoopback())
}

func (s Security) password() (string, error) {
	if s.Password != "" || s.PasswordFile == "" {
		return s.Password, nil
	}
	raw, err := reload.ReadText(s.PasswordFile)
	if err != nil {
		return "", err
	}
	text := strings.TrimRight(string(raw), "\r\n")
	if text == "" {
		return "", fmt.Errorf("password file %s is empty", s.PasswordFile)
	}
	return text, nil
}

// settings returns the librdkafka settings for s.
func (s Security) settings() kafka.ConfigMap {
	m := kafka.ConfigMap{}
	if !s.Enabled() {
		return m
	}
	protocol := "ssl"
	if ca := s.TLSFiles().CA; ca != "" {
		m["ssl.ca.location"] = ca
	}
	if s.CertFile != "" {
		m["ssl.certificate.location"], m["ssl.key.location"] = s.CertFile, s.KeyFile
	}
	if s.usesSASL() {
		protocol = "sasl_ssl"
		m["sasl.mechanism"] = cmp.Or(s.Mechanism, mechanisms()[0])
	}
	if s.usesSASL() && s.Mechanism != mechanismOAuth {
		m["sasl.username"] = s.Username
		m["sasl.password"], _ = s.password() // Validate reports the error
	}
	m["security.protocol"] = protocol
	return m
}

// IsDenied reports whether err is an authorization error from a broker.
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

// denied adds a remedy to an authorization error. It returns other errors unchanged.
func denied(err error) error {
	if !IsDenied(err) {
		return err
	}
	return txn.Errorf(errcode.PermissionDenied, "%w; the principal of this process is not authorized; "+
		"run \"platform acls\" to list the permissions that its role needs", err)
}

// isAuthCode reports whether c means that authentication or the TLS handshake failed.
func isAuthCode(c kafka.ErrorCode) bool {
	return c == kafka.ErrAuthentication || c == kafka.ErrSsl || c == kafka.ErrSaslAuthenticationFailed ||
		c == kafka.ErrUnsupportedSaslMechanism
}

// recordAuthError saves an authentication error from the event stream. Without it, requests would
// only report that the brokers are unreachable.
func (a *Admin) recordAuthError(event kafka.Event) {
	e, ok := event.(kafka.Error)
	if !ok || !isAuthCode(e.Code()) {
		return
	}
	// Ignore a connection that dropped during the handshake, for which the library uses the same
	// error codes.
	if text := e.String(); strings.Contains(text, "Local: ") || strings.Contains(text, "isconnected") {
		return
	}
	a.authErr.Store(&e)
}

func (a *Admin) authError(e kafka.Error) error {
	return txn.Errorf(errcode.Unauthenticated,
		"authentication or TLS verification failed for the brokers at %s: %w; see kafka.security", a.cfg.Bootstrap, e)
}
