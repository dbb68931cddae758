package auth

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"strings"
	"time"
	"unicode"

	"github.com/golang-jwt/jwt/v5"
)

// separator follows the issuer's name in the names of its users and tenants. The issuer's name cannot contain it, so
// no subject can make the name of another issuer's user.
const separator = "|"

// Issuer configures an identity provider whose tokens are accepted.
type Issuer struct {
	// URL must equal a token's iss claim. Unless JWKS is set, the issuer's keys are found there by OpenID Connect
	// discovery. It must then be an https URL; plain http is allowed only for loopback hosts.
	URL string
	// Name qualifies the issuer's subjects and tenants, which are unique only within one issuer: with the name "game",
	// the subject "1001" is the user "game|1001". Owner fields store that text, so the name must never change.
	// Default URL.
	Name string
	// Audience must appear in a token's aud claim. It is required, so that tokens issued for other
	// services are rejected.
	Audience string
	// JWKS is the path or https URL of the key set, for an issuer that does not support discovery.
	JWKS string
	// RoleClaim is the dotted path of the claim that holds the role, such as realm_access.roles,
	// or the claim's name if that is a URL, such as https://game.example/roles.
	// The claim is a name or a list of names, of which the highest role applies. Only the claims scope and scp
	// are split at spaces. A token without a role identifies an end user. The default is "role" if Roles is set;
	// with neither, the issuer cannot grant a role.
	RoleClaim string
	// Roles maps claim values to roles. RoleClaim requires it. Only its keys grant a role, because the issuer may use
	// a name such as "admin" for another purpose.
	Roles map[string]Role
	// Permissions maps keys of Roles to the permissions that they also grant, in the form of Principal.Permissions. A token
	// has those of all its values.
	Permissions map[string]string
	// TenantClaim, if set, names the claim that holds the tenant, in the same way as RoleClaim.
	// Its value is a string or an integer; 7 and "7" name the same tenant.
	TenantClaim string
	// Leeway is the allowed clock skew. Default 10 s.
	Leeway time.Duration
}

func (c Issuer) withDefaults() Issuer {
	c.Name, c.Leeway = cmp.Or(c.Name, c.URL), cmp.Or(c.Leeway, 10*time.Second)
	if c.RoleClaim == "" && len(c.Roles) > 0 {
		c.RoleClaim = "role"
	}
	return c
}

// validateIssuers returns an error that lists every problem with the issuers.
func validateIssuers(issuers []Issuer) error {
	var errs []error
	urls, names := map[string]bool{}, map[string]bool{}
	for _, c := range issuers {
		if c.URL == "" {
			errs = append(errs, errors.New("an issuer has no URL; set it to the iss claim of its tokens"))
			continue
		}
		c = c.withDefaults()
		check := func(ok bool, format string, args ...any) {
			if !ok {
				errs = append(errs, fmt.Errorf("issuer %s: "+format, append([]any{c.URL}, args...)...))
			}
		}
		check(!urls[c.URL], "it is configured twice")
		check(urls[c.URL] || !names[c.Name], "another issuer has the name %q, so their users would not be distinct", c.Name)
		urls[c.URL], names[c.Name] = true, true
		check(usable(c.Name) && !strings.Contains(c.Name, separator),
			"the name %q must be 1 to 256 bytes of printable text without %q", c.Name, separator)
		check(c.Audience != "", "the audience is missing; without it, tokens issued for other services would be accepted")
		check(c.RoleClaim == "" || len(c.Roles) > 0, "RoleClaim needs Roles, which says what values of the claim grant a role")
		for value, permissions := range c.Permissions {
			_, _, err := ParseGrant(Principal{Role: c.Roles[value], Permissions: permissions}.Grant())
			check(err == nil, "the permissions of %q need a role in Roles, and valid names: %v", value, err)
		}
		check(c.Leeway > 0, "the leeway must not be negative")
		if c.JWKS == "" || isURL(c.JWKS) {
			err := checkURL(cmp.Or(c.JWKS, c.URL))
			check(err == nil, "%w", err)
		}
	}
	return errors.Join(errs...)
}

// issuer turns the tokens of one Issuer into principals.
type issuer struct {
	cfg       Issuer
	validator *jwt.Validator
	keys      *keySource
}

// newIssuer returns an issuer, after reading its keys if they are in a file. The caller must run its keySource.
func newIssuer(cfg Issuer, web *http.Client, now func() time.Time, logger *slog.Logger) (*issuer, error) {
	cfg, logger = cfg.withDefaults(), logger.With("issuer", cfg.URL)
	i := &issuer{cfg: cfg, validator: jwt.NewValidator(
		jwt.WithAudience(cfg.Audience), jwt.WithExpirationRequired(), jwt.WithLeeway(cfg.Leeway), jwt.WithTimeFunc(now),
	)}
	if cfg.JWKS == "" || isURL(cfg.JWKS) {
		fetch := func(ctx context.Context) (keySet, error) { return fetchKeys(ctx, web, cfg) }
		i.keys = newKeySource(nil, fetch, refreshInterval, logger)
		return i, nil
	}
	keys, err := readKeys(cfg.JWKS)
	if err != nil {
		return nil, fmt.Errorf("issuer %s: %w", cfg.URL, err)
	}
	i.keys = newKeySource(keys, func(context.Context) (keySet, error) { return readKeys(cfg.JWKS) }, minFetchInterval, logger)
	return i, nil
}

// principal validates the claims of a token, and returns the principal that they describe.
func (i *issuer) principal(claims jwt.MapClaims) (Principal, error) {
	switch err := i.validator.Validate(claims); {
	case errors.Is(err, jwt.ErrTokenExpired):
		return Principal{}, unauthenticated("the token has expired")
	case errors.Is(err, jwt.ErrTokenNotValidYet):
		return Principal{}, unauthenticated("the token is not valid yet")
	case errors.Is(err, jwt.ErrTokenInvalidAudience):
		return Principal{}, unauthenticated("the token is for another audience; expected %q", i.cfg.Audience)
	case errors.Is(err, jwt.ErrTokenRequiredClaimMissing):
		return Principal{}, unauthenticated("the token lacks exp or aud, which are required claims")
	case err != nil:
		return Principal{}, unauthenticated("the token is not a valid JWT")
	}
	subject, err := claims.GetSubject()
	if err != nil || !usable(subject) {
		return Principal{}, unauthenticated("the token has no usable sub (subject) claim")
	}
	expires, err := claims.GetExpirationTime()
	if err != nil || expires == nil { // the validator has already checked this
		return Principal{}, unauthenticated("the token has no exp (expiration time) claim")
	}
	p := Principal{Kind: KindJWT, Name: i.cfg.Name + separator + subject, Expires: expires.Add(i.cfg.Leeway)}
	p.Role, p.Permissions = i.grant(claims)
	if claim := claimAt(claims, i.cfg.TenantClaim); claim != nil && i.cfg.TenantClaim != "" {
		tenant := tenantName(claim)
		if !usable(tenant) {
			return Principal{}, unauthenticated("the token's claim %s is not a valid tenant name; "+
				"it must be an integer or a string of 1 to 256 bytes of printable text", i.cfg.TenantClaim)
		}
		p.Tenant = i.cfg.Name + separator + tenant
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

// grant returns the highest role in the role claim and all its permissions, or None if the claim is missing or has no known name.
func (i *issuer) grant(claims jwt.MapClaims) (_ Role, permissions string) {
	if i.cfg.RoleClaim == "" {
		return None, ""
	}
	var names []string
	switch v := claimAt(claims, i.cfg.RoleClaim).(type) {
	case string:
		// OAuth scopes are separated by spaces. In any other claim, "guild admin" must not grant the role admin.
		if names = []string{v}; i.cfg.RoleClaim == "scope" || i.cfg.RoleClaim == "scp" {
			names = strings.Fields(v)
		}
	case []any:
		for _, n := range v {
			if name, ok := n.(string); ok {
				names = append(names, name)
			}
		}
	}
	role, sets := None, make([]string, len(names))
	for n, name := range names {
		role, sets[n] = max(role, i.cfg.Roles[name]), i.cfg.Permissions[name]
	}
	return role, joinPermissions(sets)
}
