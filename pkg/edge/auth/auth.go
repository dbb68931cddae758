package auth

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"net/http"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config configures an Authenticator. At least one of KeyFile and Issuers must be set.
type Config struct {
	// KeyFile is the path of a file that lists API key hashes and client certificate names, each
	// with a role. NewKey generates lines for it.
	KeyFile string
	// Issuers lists the identity providers whose tokens are accepted.
	Issuers []Issuer
	// Transport sends the requests to the issuers. By default, it uses the system's CAs and proxy settings.
	Transport http.RoundTripper
	// Clock is the time source for token expiry. Default time.Now.
	Clock func() time.Time
	// Logger receives errors from reloading and fetching keys. By default they are discarded.
	Logger *slog.Logger
}

// WithDefaults returns a copy of c with zero fields set to their defaults.
func (c Config) WithDefaults() Config {
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate returns an error that lists every problem with c.
func (c Config) Validate() error {
	var errs []error
	if c.KeyFile == "" && len(c.Issuers) == 0 {
		errs = append(errs, errors.New("neither a key file nor an issuer is configured, so every caller would be rejected"))
	}
	return errors.Join(append(errs, validateIssuers(c.Issuers))...)
}

// Authenticator identifies callers by their credentials. It is safe for concurrent use.
type Authenticator struct {
	cfg    Config
	keys   *reload.Files[*keyring] // nil without a key file
	tokens *tokens                 // nil without issuers
}

// New returns an Authenticator, after reading the configured files. It fetches keys from URLs in the background, so an
// unreachable issuer is not an error; see Failures. The caller must call Close.
func New(cfg Config) (*Authenticator, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, invalid(err)
	}
	a := &Authenticator{cfg: cfg}
	var err error
	if cfg.KeyFile != "" {
		a.keys, err = reload.Open([]string{cfg.KeyFile}, cfg.Clock, cfg.Logger, parseKeys)
		if err != nil {
			return nil, invalid(err)
		}
	}
	if len(cfg.Issuers) > 0 {
		a.tokens, err = newTokens(cfg)
		if err != nil {
			return nil, invalid(err)
		}
	}
	return a, nil
}

func invalid(err error) error {
	return txn.Errorf(errcode.InvalidArgument, "authentication: %w", err)
}

// Close stops fetching the issuers' keys.
func (a *Authenticator) Close() {
	if a.tokens != nil {
		a.tokens.close()
	}
}

// Failure reports that the keys of an issuer cannot be fetched. The keys that were fetched earlier stay in use, and a
// token that they do not verify gets errcode.Unavailable.
type Failure struct {
	// Issuer is the issuer's URL.
	Issuer string
	// Since is the time of the first of the consecutive failures.
	Since time.Time
	// Err is the error of the latest fetch.
	Err error
}

// Failures returns a Failure for each issuer whose latest fetch has failed.
func (a *Authenticator) Failures() (failures []Failure) {
	if a.tokens == nil {
		return nil
	}
	for _, i := range a.tokens.issuers {
		if r := i.keys.latest.Load(); r.err != nil {
			failures = append(failures, Failure{Issuer: i.cfg.URL, Since: r.failingSince, Err: r.err})
		}
	}
	return failures
}

// Now returns the current time according to Config.Clock.
func (a *Authenticator) Now() time.Time { return a.cfg.Clock() }

// Credentials holds the credentials that a caller presented.
type Credentials struct {
	// Authorization holds the values of the Authorization header.
	Authorization []string
	// APIKey holds the values of the x-api-key header.
	APIKey []string
	// Cookie holds the values of the Cookie header of an HTTP request, unless a page of another origin has caused it.
	Cookie []string
	// Certificate is the connection's verified client certificate, or nil.
	Certificate *x509.Certificate
}

// Authenticate returns the principal that c identifies. An API key or token takes precedence over a
// client certificate, which may belong to a proxy.
func (a *Authenticator) Authenticate(ctx context.Context, c Credentials) (Principal, error) {
	switch n := len(c.Authorization) + len(c.APIKey); {
	case n > 1:
		return Principal{}, unauthenticated("credentials are given %d times; give one of authorization and x-api-key", n)
	case len(c.APIKey) == 1:
		return a.ofKey(c.APIKey[0])
	case len(c.Authorization) == 1:
		scheme, token, _ := strings.Cut(strings.TrimSpace(c.Authorization[0]), " ")
		if token = strings.TrimSpace(token); !strings.EqualFold(scheme, "bearer") || token == "" {
			return Principal{}, unauthenticated("the authorization is not \"Bearer TOKEN\"")
		}
		if strings.HasPrefix(token, keyPrefix) {
			return a.ofKey(token)
		}
		if a.tokens == nil {
			return Principal{}, unauthenticated("such tokens are not accepted here, because edge.auth has no issuers")
		}
		return a.tokens.of(ctx, token)
	case c.Certificate != nil && a.keys != nil:
		return a.ofCertificate(c.Certificate)
	}
	return Principal{}, unauthenticated("credentials are missing; give %s", a.accepted())
}

// accepted returns a phrase, used in error messages, that lists the accepted kinds of credentials.
func (a *Authenticator) accepted() string {
	switch {
	case a.tokens == nil:
		return "an API key, as x-api-key or as a bearer token"
	case a.keys == nil:
		return "a token, as \"authorization: Bearer TOKEN\""
	default:
		return "a token, as \"authorization: Bearer TOKEN\", or an API key, as x-api-key"
	}
}

func (a *Authenticator) ofKey(key string) (Principal, error) {
	if a.keys == nil {
		return Principal{}, unauthenticated("API keys are not accepted here; use a token")
	}
	p, ok := a.keys.Get().ofKey(key)
	if !ok {
		return Principal{}, unauthenticated("the API key is not known")
	}
	return p, nil
}

func (a *Authenticator) ofCertificate(c *x509.Certificate) (Principal, error) {
	names := append([]string{c.Subject.CommonName}, c.DNSNames...)
	for _, u := range c.URIs {
		names = append(names, u.String())
	}
	known := a.keys.Get().certificates
	for _, n := range names {
		if p, ok := known[n]; ok && n != "" {
			p.Expires = c.NotAfter
			return p, nil
		}
	}
	return Principal{}, unauthenticated("the client certificate of %q is not known, and no other credentials are given", names)
}

func unauthenticated(format string, args ...any) error {
	return txn.Errorf(errcode.Unauthenticated, format, args...)
}
