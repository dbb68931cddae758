package auth

import (
	"context"
	"crypto/x509"
	"errors"
	"log/slog"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config configures an Authenticator. At least one of KeyFile and JWT is set.
type Config struct {
	// KeyFile has the hashes of API keys, and names of client certificates, with
	// their roles. NewKey makes its lines.
	KeyFile string
	JWT     JWT
	// Clock is what tokens are checked by. Default time.Now.
	Clock  func() time.Time
	Logger *slog.Logger
}

// WithDefaults returns the configuration with zero values replaced.
func (c Config) WithDefaults() Config {
	if c.Clock == nil {
		c.Clock = time.Now
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	return c
}

// Validate reports every fault.
func (c Config) Validate() error {
	var faults []error
	if c.KeyFile == "" && c.JWT.JWKS == "" {
		faults = append(faults, errors.New("neither a key file nor a JWKS: nobody would be let in"))
	}
	return errors.Join(append(faults, c.JWT.Validate())...)
}

// Authenticator recognizes callers. Its methods are safe for concurrent use.
type Authenticator struct {
	cfg    Config
	keys   *reload.Files[*keyring] // nil: none
	tokens *tokens                 // nil: none
	stop   context.CancelFunc
}

// New reads the files. An issuer whose keys cannot be fetched now is asked again
// later.
func New(cfg Config) (*Authenticator, error) {
	cfg = cfg.WithDefaults()
	if err := cfg.Validate(); err != nil {
		return nil, invalid(err)
	}
	ctx, stop := context.WithCancel(context.Background())
	a := &Authenticator{cfg: cfg, stop: stop}
	var err error
	if cfg.KeyFile != "" {
		if a.keys, err = reload.Open([]string{cfg.KeyFile}, cfg.Clock, cfg.Logger, parseKeys); err != nil {
			stop()
			return nil, invalid(err)
		}
	}
	if cfg.JWT.JWKS != "" {
		if a.tokens, err = newTokens(ctx, cfg.JWT, cfg.Clock, cfg.Logger); err != nil {
			stop()
			return nil, invalid(err)
		}
	}
	return a, nil
}

func invalid(err error) error {
	return txn.Errorf(errcode.InvalidArgument, "authentication: %w", err)
}

// Close ends what fetches keys.
func (a *Authenticator) Close() {
	a.stop()
	if a.tokens != nil {
		a.tokens.close()
	}
}

// Now is the time by which credentials expire.
func (a *Authenticator) Now() time.Time { return a.cfg.Clock() }

// Credentials are what a caller shows.
type Credentials struct {
	// Authorization are the values of the header of that name.
	Authorization []string
	// APIKey are the values of the header x-api-key.
	APIKey []string
	// Certificate is that of the connection, verified; nil if there is none.
	Certificate *x509.Certificate
}

// Authenticate returns who shows the credentials. A key or token counts before a
// certificate, which may be that of a proxy.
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
			return Principal{}, unauthenticated("tokens are not accepted here; show an API key")
		}
		return a.tokens.of(ctx, token)
	case c.Certificate != nil && a.keys != nil:
		return a.ofCertificate(c.Certificate)
	}
	return Principal{}, unauthenticated("credentials are missing; give %s", a.accepted())
}

// accepted says what may be shown.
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
		return Principal{}, unauthenticated("API keys are not accepted here; show a token")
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
	return Principal{}, unauthenticated("the client certificate of %q is not in the key file, and no other credentials are given", names)
}

func unauthenticated(format string, args ...any) error {
	return txn.Errorf(errcode.Unauthenticated, format, args...)
}
