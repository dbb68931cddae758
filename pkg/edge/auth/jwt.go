package auth

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/MicahParks/keyfunc/v3"
	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/time/rate"

	"github.com/rocketcycle/rocketcycle/internal/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// JWT configures tokens.
type JWT struct {
	// JWKS is a file or an https URL with the issuer's keys. Empty: no tokens are
	// accepted. A URL on this machine may be of http.
	JWKS string
	// Audience must be in a token; required, or a token that was made for another
	// service would do.
	Audience string
	// Issuer must be that of a token, where set.
	Issuer string
	// RoleClaim is the claim that names the role, with dots into objects:
	// realm_access.roles. It is a string of names or a list; of several roles the
	// largest counts. Default "role".
	RoleClaim string
	// Roles are the roles of names that the claim has, besides the roles' own.
	Roles map[string]Role
	// TenantClaim is the claim that names the tenant, with dots into objects. Default: none.
	TenantClaim string
	// Leeway is how far clocks may differ. Default 10 s.
	Leeway time.Duration
}

// Validate reports every fault.
func (c JWT) Validate() error {
	if c.JWKS == "" {
		if c.Audience+c.Issuer+c.RoleClaim+c.TenantClaim != "" || len(c.Roles) > 0 {
			return errors.New("JWT: there is no JWKS file or URL, so no token is accepted")
		}
		return nil
	}
	var faults []error
	if c.Audience == "" {
		faults = append(faults, errors.New("JWT: the audience is missing; without it a token that was made for another service would be accepted"))
	}
	if c.Leeway < 0 {
		faults = append(faults, errors.New("JWT: the leeway is negative"))
	}
	if isURL(c.JWKS) {
		faults = append(faults, checkURL(c.JWKS))
	}
	return errors.Join(faults...)
}

func isURL(s string) bool { return strings.HasPrefix(s, "http:") || strings.HasPrefix(s, "https:") }

// checkURL refuses addresses whose answers anybody on the way could change.
func checkURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return errors.New("JWT: the JWKS is not a URL")
	}
	ip := net.ParseIP(u.Hostname())
	if u.Scheme != "https" && u.Hostname() != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return fmt.Errorf("JWT: keys of %s could be changed on their way; use https", u.Host)
	}
	return nil
}

// maxToken is the longest token that is looked at, in bytes.
const maxToken = 16 << 10

// methods are the ways of signing that need no secret here. A key that is both
// public and taken for a shared secret is how tokens are forged.
var methods = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

// tokens checks JWTs.
type tokens struct {
	cfg    JWT
	parser *jwt.Parser
	// One of them has the keys.
	file  *reload.Files[keyfunc.Keyfunc]
	fetch keyfunc.Keyfunc
	web   *http.Client
}

// newTokens fetches keys until ctx ends.
func newTokens(ctx context.Context, cfg JWT, now func() time.Time, logger *slog.Logger) (*tokens, error) {
	if cfg.RoleClaim == "" {
		cfg.RoleClaim = "role"
	}
	if cfg.Leeway == 0 {
		cfg.Leeway = 10 * time.Second
	}
	options := []jwt.ParserOption{
		jwt.WithValidMethods(methods), jwt.WithAudience(cfg.Audience), jwt.WithExpirationRequired(), jwt.WithLeeway(cfg.Leeway), jwt.WithTimeFunc(now),
	}
	if cfg.Issuer != "" {
		options = append(options, jwt.WithIssuer(cfg.Issuer))
	}
	t := &tokens{cfg: cfg, parser: jwt.NewParser(options...)}
	var err error
	if !isURL(cfg.JWKS) {
		t.file, err = reload.Open([]string{cfg.JWKS}, now, logger, func(contents [][]byte) (keyfunc.Keyfunc, error) {
			keys, err := keyfunc.NewJWKSetJSON(contents[0])
			if err != nil {
				return nil, fmt.Errorf("not a JWK set: %w", err)
			}
			if all, err := keys.Storage().KeyReadAll(ctx); err != nil || len(all) == 0 {
				return nil, errors.Join(errors.New("the JWK set has no key"), err)
			}
			return keys, nil
		})
		return t, err
	}
	t.web = &http.Client{
		Timeout: 10 * time.Second, Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, MaxIdleConns: 1, IdleConnTimeout: time.Minute},
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if len(via) > 5 {
				return errors.New("too many redirects")
			}
			return checkURL(r.URL.String())
		},
	}
	t.fetch, err = keyfunc.NewDefaultOverrideCtx(ctx, []string{cfg.JWKS}, keyfunc.Override{
		Client: t.web, HTTPTimeout: 10 * time.Second, RefreshInterval: 10 * time.Minute,
		// A key that is not known may be new. Tokens of strangers must not make us
		// ask, or wait, for each.
		RefreshUnknownKID: rate.NewLimiter(rate.Every(10*time.Second), 1), RateLimitWaitMax: 100 * time.Millisecond,
		RefreshErrorHandlerFunc: func(string) func(context.Context, error) {
			return func(ctx context.Context, err error) {
				if ctx.Err() == nil {
					logger.ErrorContext(ctx, "the keys of the issuer of tokens cannot be fetched; those that were fetched before hold", "error", err)
				}
			}
		},
	})
	if err != nil {
		return nil, fmt.Errorf("JWKS: %w", err)
	}
	return t, nil
}

func (t *tokens) keys() keyfunc.Keyfunc {
	if t.file != nil {
		return t.file.Get()
	}
	return t.fetch
}

func (t *tokens) close() {
	if t.web != nil {
		t.web.CloseIdleConnections()
	}
}

// of returns who a token names.
func (t *tokens) of(ctx context.Context, token string) (Principal, error) {
	if len(token) > maxToken {
		return Principal{}, unauthenticated("the token is longer than %d bytes", maxToken)
	}
	claims := jwt.MapClaims{}
	keys := t.keys()
	parsed, err := t.parser.ParseWithClaims(token, claims, keys.KeyfuncCtx(ctx))
	if err != nil {
		return Principal{}, t.refusal(ctx, keys, err)
	}
	// What a token says is critical must be understood, and no extension is (RFC 7515,
	// 4.1.11). The library does not look.
	if crit, ok := parsed.Header["crit"]; ok {
		return Principal{}, unauthenticated("the token has critical extensions that are not known here: %.100v", crit)
	}
	subject, err := claims.GetSubject()
	if err != nil || !usable(subject) {
		return Principal{}, unauthenticated("the token has no usable sub")
	}
	expires, err := claims.GetExpirationTime()
	if err != nil || expires == nil { // was checked
		return Principal{}, unauthenticated("the token has no exp")
	}
	p := Principal{Kind: KindJWT, Name: subject, Role: t.role(claims), Expires: expires.Add(t.cfg.Leeway)}
	if tenant := claimAt(claims, t.cfg.TenantClaim); tenant != nil {
		if p.Tenant, _ = tenant.(string); !usable(p.Tenant) {
			return Principal{}, unauthenticated("the token names no tenant in %s that can be used", t.cfg.TenantClaim)
		}
	}
	return p, nil
}

// usable reports whether a token's word can name somebody, in logs too.
func usable(name string) bool {
	return name != "" && len(name) <= 256 && !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
}

// claimAt returns a claim by its path, nil if there is none.
func claimAt(claims jwt.MapClaims, path string) any {
	var at any = map[string]any(claims)
	for name := range strings.SplitSeq(path, ".") {
		object, _ := at.(map[string]any)
		at = object[name]
	}
	return at
}

// refusal tells what the caller can do something about.
func (t *tokens) refusal(ctx context.Context, keys keyfunc.Keyfunc, err error) error {
	switch {
	case errors.Is(err, jwt.ErrTokenExpired):
		return unauthenticated("the token has expired")
	case errors.Is(err, jwt.ErrTokenNotValidYet):
		return unauthenticated("the token is not valid yet")
	case errors.Is(err, jwt.ErrTokenInvalidAudience):
		return unauthenticated("the token is for another audience; here it is %q", t.cfg.Audience)
	case errors.Is(err, jwt.ErrTokenInvalidIssuer):
		return unauthenticated("the token is of another issuer; here it is %q", t.cfg.Issuer)
	case errors.Is(err, jwt.ErrTokenRequiredClaimMissing):
		return unauthenticated("the token lacks one of exp, aud, iss")
	case errors.Is(err, jwt.ErrTokenUnverifiable):
		if all, err := keys.Storage().KeyReadAll(ctx); err == nil && len(all) == 0 {
			return txn.Errorf(errcode.Unavailable, "the keys of the issuer of tokens are not known at the moment; try again later")
		}
		return unauthenticated("the token is not signed with a key that is known here")
	case errors.Is(err, jwt.ErrTokenSignatureInvalid):
		return unauthenticated("the signature of the token is not right, or of a kind that is not accepted; accepted are %s", strings.Join(methods, ", "))
	default:
		return unauthenticated("the token is not a JWT that can be used")
	}
}

// role returns the largest role that the claim names.
func (t *tokens) role(claims jwt.MapClaims) Role {
	var names []string
	switch v := claimAt(claims, t.cfg.RoleClaim).(type) {
	case string:
		names = strings.Fields(v)
	case []any:
		for _, n := range v {
			if name, ok := n.(string); ok {
				names = append(names, name)
			}
		}
	}
	role := None
	for _, name := range names {
		found, mapped := t.cfg.Roles[name]
		if !mapped && slices.Contains(RoleNames(), name) {
			found, _ = ParseRole(name)
		}
		role = max(role, found)
	}
	return role
}
