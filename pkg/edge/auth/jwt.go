package auth

import (
	"context"
	"encoding/json"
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

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// JWT configures the validation of bearer tokens.
type JWT struct {
	// JWKS is the path or https URL of the issuer's key set. Plain http is allowed only for
	// loopback hosts. If JWKS is empty, tokens are not accepted.
	JWKS string
	// Audience must appear in a token's aud claim. It is required, so that tokens issued for other
	// services are rejected.
	Audience string
	// Issuer, if set, must equal a token's iss claim.
	Issuer string
	// RoleClaim is the dotted path of the claim that holds the role, such as realm_access.roles,
	// or the claim's name if that is a URL, such as https://game.example/roles.
	// The claim is a name or a list of names, of which the highest role applies. Only the claims scope and scp
	// are split at spaces. A token without a role identifies an end user. Default "role".
	RoleClaim string
	// Roles maps claim values to roles. If it is empty, the standard role names apply. Otherwise only its keys
	// grant a role, so that the issuer can use a name such as "admin" for another purpose.
	Roles map[string]Role
	// TenantClaim, if set, names the claim that holds the tenant, in the same way as RoleClaim.
	// Its value is a string or an integer; 7 and "7" name the same tenant.
	TenantClaim string
	// Leeway is the allowed clock skew. Default 10 s.
	Leeway time.Duration
}

// Validate returns an error that lists every problem with c.
func (c JWT) Validate() error {
	if c.JWKS == "" {
		if c.Audience+c.Issuer+c.RoleClaim+c.TenantClaim != "" || len(c.Roles) > 0 {
			return errors.New("JWT: token settings require a JWKS file or URL")
		}
		return nil
	}
	var errs []error
	if c.Audience == "" {
		errs = append(errs, errors.New("JWT: the audience is missing; without it, tokens issued for other services would be accepted"))
	}
	if c.Leeway < 0 {
		errs = append(errs, errors.New("JWT: the leeway must not be negative"))
	}
	if isURL(c.JWKS) {
		errs = append(errs, checkURL(c.JWKS))
	}
	return errors.Join(errs...)
}

func isURL(s string) bool { return strings.HasPrefix(s, "http:") || strings.HasPrefix(s, "https:") }

// checkURL rejects a JWKS URL that is open to tampering in transit.
func checkURL(text string) error {
	u, err := url.Parse(text)
	if err != nil || u.Host == "" {
		return errors.New("JWT: the JWKS address is not a URL")
	}
	ip := net.ParseIP(u.Hostname())
	if u.Scheme != "https" && u.Hostname() != "localhost" && (ip == nil || !ip.IsLoopback()) {
		return fmt.Errorf("JWT: keys from %s could be tampered with in transit; use https", u.Host)
	}
	return nil
}

// maxToken is the maximum length of a token, in bytes.
const maxToken = 16 << 10

// methods lists the accepted signing algorithms. All are asymmetric: accepting HMAC would let an
// attacker forge a token by using the public key as the shared secret.
var methods = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

// tokens validates JWTs.
type tokens struct {
	cfg    JWT
	parser *jwt.Parser
	// Exactly one of file and fetch is set.
	file  *reload.Files[keyfunc.Keyfunc]
	fetch keyfunc.Keyfunc
	web   *http.Client
}

// newTokens returns a validator. It refreshes the keys from a JWKS URL until ctx ends.
func newTokens(ctx context.Context, cfg JWT, now func() time.Time, logger *slog.Logger) (*tokens, error) {
	if cfg.RoleClaim == "" {
		cfg.RoleClaim = "role"
	}
	if cfg.Leeway == 0 {
		cfg.Leeway = 10 * time.Second
	}
	options := []jwt.ParserOption{
		jwt.WithValidMethods(methods), jwt.WithAudience(cfg.Audience), jwt.WithExpirationRequired(), jwt.WithLeeway(cfg.Leeway), jwt.WithTimeFunc(now),
		jwt.WithJSONNumber(), // as float64, different tenant IDs above 2^53 would be equal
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
				return nil, errors.Join(errors.New("the JWK set contains no keys"), err)
			}
			return keys, nil
		})
		return t, err
	}
	t.web = &http.Client{
		Timeout: 10 * time.Second, Transport: &http.Transport{Proxy: http.ProxyFromEnvironment, MaxIdleConns: 1, IdleConnTimeout: time.Minute},
		CheckRedirect: func(r *http.Request, via []*http.Request) error {
			if len(via) > 5 {
				return errors.New("too many redirects while fetching the JWK set; at most 5 are followed")
			}
			return checkURL(r.URL.String())
		},
	}
	t.fetch, err = keyfunc.NewDefaultOverrideCtx(ctx, []string{cfg.JWKS}, keyfunc.Override{
		Client: t.web, HTTPTimeout: 10 * time.Second, RefreshInterval: 10 * time.Minute,
		// An unknown key ID may mean that the issuer has rotated its keys. Limit these refreshes,
		// so that bogus tokens cannot each cause a fetch or a wait.
		RefreshUnknownKID: rate.NewLimiter(rate.Every(10*time.Second), 1), RateLimitWaitMax: 100 * time.Millisecond,
		RefreshErrorHandlerFunc: func(string) func(context.Context, error) {
			return func(ctx context.Context, err error) {
				if ctx.Err() == nil {
					logger.ErrorContext(ctx, "cannot fetch the token issuer's keys; keeping the previous keys", "error", err)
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

// The "of" method validates a JWT and returns the principal that the token identifies.
func (t *tokens) of(ctx context.Context, token string) (Principal, error) {
	if len(token) > maxToken {
		return Principal{}, unauthenticated("the token is longer than %d bytes", maxToken)
	}
	claims := jwt.MapClaims{}
	keys := t.keys()
	parsed, err := t.parser.ParseWithClaims(token, claims, keys.KeyfuncCtx(ctx))
	if errors.Is(err, jwt.ErrTokenSignatureInvalid) && parsed != nil && parsed.Method == jwt.SigningMethodHS256 {
		return Principal{}, unauthenticated("the token has an HS256 signature, as development tokens do, but this edge accepts only public-key signatures; get a token from the identity provider")
	}
	if err != nil {
		return Principal{}, t.tokenError(ctx, keys, err)
	}
	// RFC 7515, section 4.1.11, requires rejecting critical extensions that we don't support, and
	// we support none. The library does not check this.
	if crit, ok := parsed.Header["crit"]; ok {
		return Principal{}, unauthenticated("the token has critical extensions that are not known here: %.100v", crit)
	}
	subject, err := claims.GetSubject()
	if err != nil || !usable(subject) {
		return Principal{}, unauthenticated("the token has no usable sub (subject) claim")
	}
	expires, err := claims.GetExpirationTime()
	if err != nil || expires == nil { // the parser has already checked this
		return Principal{}, unauthenticated("the token has no exp (expiration time) claim")
	}
	p := Principal{Kind: KindJWT, Name: subject, Role: t.role(claims), Expires: expires.Add(t.cfg.Leeway)}
	if tenant := claimAt(claims, t.cfg.TenantClaim); tenant != nil && t.cfg.TenantClaim != "" {
		if p.Tenant = tenantName(tenant); !usable(p.Tenant) {
			return Principal{}, unauthenticated("the token's claim %s is not a valid tenant name; it must be an integer or a string of 1 to 256 bytes of printable text", t.cfg.TenantClaim)
		}
	}
	return p, nil
}

// tenantName returns the text of a claim that is a string or an integer, and "" for any other claim.
func tenantName(claim any) string {
	if n, ok := claim.(json.Number); ok && !strings.ContainsAny(n.String(), ".eE") {
		return n.String()
	}
	name, _ := claim.(string)
	return name
}

// usable reports whether a claim value is safe to use as a name and to log.
func usable(name string) bool {
	return name != "" && len(name) <= 256 && !strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
}

// claimAt returns the claim at a dotted path, or nil. Some issuers name custom claims with URLs,
// which contain dots, so a path with a slash is a single name.
func claimAt(claims jwt.MapClaims, path string) any {
	if strings.Contains(path, "/") {
		return claims[path]
	}
	var at any = map[string]any(claims)
	for name := range strings.SplitSeq(path, ".") {
		object, _ := at.(map[string]any)
		at = object[name]
	}
	return at
}

// tokenError converts a parser error to an error that the caller can act on.
func (t *tokens) tokenError(ctx context.Context, keys keyfunc.Keyfunc, err error) error {
	switch {
	case errors.Is(err, jwt.ErrTokenExpired):
		return unauthenticated("the token has expired")
	case errors.Is(err, jwt.ErrTokenNotValidYet):
		return unauthenticated("the token is not valid yet")
	case errors.Is(err, jwt.ErrTokenInvalidAudience):
		return unauthenticated("the token is for another audience; expected %q", t.cfg.Audience)
	case errors.Is(err, jwt.ErrTokenInvalidIssuer):
		return unauthenticated("the token is from another issuer; expected %q", t.cfg.Issuer)
	case errors.Is(err, jwt.ErrTokenRequiredClaimMissing):
		return unauthenticated("the token lacks one of exp, aud, iss, which are required claims")
	case errors.Is(err, jwt.ErrTokenUnverifiable):
		if all, err := keys.Storage().KeyReadAll(ctx); err == nil && len(all) == 0 {
			return txn.Errorf(errcode.Unavailable, "the token issuer's keys are unavailable; try again later")
		}
		return unauthenticated("the token is not signed with a known key")
	case errors.Is(err, jwt.ErrTokenSignatureInvalid):
		return unauthenticated("the token's signature is invalid or uses an unsupported algorithm; supported: %s", strings.Join(methods, ", "))
	default:
		return unauthenticated("the token is not a valid JWT")
	}
}

// role returns the highest role in the role claim, or None if the claim is missing or has no known name.
func (t *tokens) role(claims jwt.MapClaims) Role {
	var names []string
	switch v := claimAt(claims, t.cfg.RoleClaim).(type) {
	case string:
		// OAuth scopes are separated by spaces. In any other claim, "guild admin" must not grant the role admin.
		if names = []string{v}; t.cfg.RoleClaim == "scope" || t.cfg.RoleClaim == "scp" {
			names = strings.Fields(v)
		}
	case []any:
		for _, n := range v {
			if name, ok := n.(string); ok {
				names = append(names, name)
			}
		}
	}
	role := None
	for _, name := range names {
		found := t.cfg.Roles[name]
		if len(t.cfg.Roles) == 0 && slices.Contains(RoleNames(), name) {
			found, _ = ParseRole(name)
		}
		role = max(role, found)
	}
	return role
}
