package auth_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/base64"
	"fmt"
	"maps"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

const idURL, otherURL = "https://id.example", "https://other.example"

// issuer signs tokens.
type issuer struct {
	t   testing.TB
	kid string
	key *ecdsa.PrivateKey
	jwk string // the public key
}

func newIssuer(t testing.TB, kid string) *issuer {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		t.Fatal(err)
	}
	point, err := key.PublicKey.Bytes() // uncompressed form: the byte 4, then x and y
	if err != nil {
		t.Fatal(err)
	}
	part := func(raw []byte) string { return base64.RawURLEncoding.EncodeToString(raw) }
	jwk := fmt.Sprintf(`{"kty": "EC", "crv": "P-256", "kid": %q, "use": "sig", "x": %q, "y": %q}`, kid, part(point[1:33]), part(point[33:]))
	return &issuer{t, kid, key, jwk}
}

// keySet returns a JWK set with the given keys.
func keySet(keys ...string) string { return `{"keys": [` + strings.Join(keys, ",") + `]}` }

// file returns the path of a new file with the issuer's key set.
func (i *issuer) file() string {
	path := filepath.Join(i.t.TempDir(), "jwks.json")
	put(i.t, path, keySet(i.jwk))
	return path
}

// fromFile returns an authenticator for the tokens of id, whose other settings are in c.
func fromFile(t testing.TB, id *issuer, c auth.Issuer) *auth.Authenticator {
	t.Helper()
	c.URL, c.Name, c.Audience, c.JWKS = idURL, "id", "rpg", id.file()
	return newAuth(t, auth.Config{Issuers: []auth.Issuer{c}, Clock: func() time.Time { return tokenTime }})
}

func (i *issuer) sign(claims jwt.MapClaims) string {
	return sign(i.t, jwt.SigningMethodES256, i.kid, i.key, claims)
}

func sign(t testing.TB, method jwt.SigningMethod, kid string, key any, claims jwt.MapClaims) string {
	t.Helper()
	return signWith(t, method, key, claims, map[string]any{"kid": kid})
}

func signWith(t testing.TB, method jwt.SigningMethod, key any, claims jwt.MapClaims, header map[string]any) string {
	t.Helper()
	token := jwt.NewWithClaims(method, claims)
	maps.Copy(token.Header, header)
	text, err := token.SignedString(key)
	if err != nil {
		t.Fatal(err)
	}
	return text
}

var tokenTime = time.Unix(1_800_000_000, 0)

// claims returns valid claims with the given overrides. A nil value removes a claim.
func claims(change jwt.MapClaims) jwt.MapClaims {
	c := jwt.MapClaims{
		"sub": "alice", "aud": "rpg", "iss": idURL, "exp": tokenTime.Add(time.Minute).Unix(), "role": "submitter",
	}
	for name, v := range change {
		c[name] = v
		if v == nil {
			delete(c, name)
		}
	}
	return c
}

func TestTokens(t *testing.T) { synctest.Test(t, testTokens) }

func testTokens(t *testing.T) {
	id, outsider := newIssuer(t, "k1"), newIssuer(t, "k1")
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	file := id.file()
	now := tokenTime
	base := auth.Issuer{URL: idURL, Name: "id", JWKS: file, Audience: "rpg", Roles: ownNames, TenantClaim: "org.id"}
	a := newAuth(t, auth.Config{Issuers: []auth.Issuer{base}, Clock: func() time.Time { return now }})

	p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(nil))))
	if err != nil || p.String() != "jwt:id|alice (submitter)" || !p.Expires.Equal(tokenTime.Add(time.Minute+10*time.Second)) {
		t.Errorf("%v %v %v", p, p.Expires, err)
	}
	if p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{"role": nil})))); err != nil || p.Role != auth.None {
		t.Errorf("no role: %v %v", p, err)
	}
	for want, tenant := range map[string]any{"acme": "acme", "7": 7, "9007199254740993": int64(1<<53 + 1)} {
		if p, err := a.Authenticate(t.Context(),
			bearer(id.sign(claims(jwt.MapClaims{"org": map[string]any{"id": tenant}})))); err != nil || p.Tenant != "id|"+want {
			t.Errorf("tenant %v: got %q, %v", tenant, p.Tenant, err)
		}
	}
	public, err := x509.MarshalPKIXPublicKey(&id.key.PublicKey)
	if err != nil {
		t.Fatal(err)
	}
	good := id.sign(claims(nil))
	critical := func(crit any) string {
		return signWith(t, jwt.SigningMethodES256, id.key, claims(nil), map[string]any{"kid": "k1", "crit": crit, "exp2": 1})
	}
	for name, c := range map[string]struct{ token, want string }{
		"expired":          {id.sign(claims(jwt.MapClaims{"exp": tokenTime.Add(-time.Minute).Unix()})), "has expired"},
		"no exp":           {id.sign(claims(jwt.MapClaims{"exp": nil})), "lacks"},
		"not yet":          {id.sign(claims(jwt.MapClaims{"nbf": tokenTime.Add(time.Hour).Unix()})), "not valid yet"},
		"audience":         {id.sign(claims(jwt.MapClaims{"aud": "billing"})), "another audience"},
		"no audience":      {id.sign(claims(jwt.MapClaims{"aud": nil})), "lacks"},
		"issuer":           {id.sign(claims(jwt.MapClaims{"iss": "https://evil.example"})), "another issuer"},
		"no issuer":        {id.sign(claims(jwt.MapClaims{"iss": nil})), "another issuer"},
		"strange tenant":   {id.sign(claims(jwt.MapClaims{"org": map[string]any{"id": 7.5}})), "claim org.id is not a valid tenant name"},
		"no subject":       {id.sign(claims(jwt.MapClaims{"sub": ""})), "no usable sub"},
		"strange subject":  {id.sign(claims(jwt.MapClaims{"sub": "a\nb"})), "no usable sub"},
		"long subject":     {id.sign(claims(jwt.MapClaims{"sub": strings.Repeat("a", 300)})), "no usable sub"},
		"another's key":    {outsider.sign(claims(nil)), "signature"},
		"unknown key":      {sign(t, jwt.SigningMethodES256, "k2", outsider.key, claims(nil)), "not signed with a known key"},
		"other algorithm":  {sign(t, jwt.SigningMethodRS256, "k1", other, claims(nil)), "signature"},
		"unsigned":         {sign(t, jwt.SigningMethodNone, "k1", jwt.UnsafeAllowNoneSignatureType, claims(nil)), "signature"},
		"public as secret": {sign(t, jwt.SigningMethodHS256, "k1", public, claims(nil)), "HS256 signature, as development tokens do"},
		"changed":          {good[:len(good)-8] + "AAAAAAAA", "signature"},
		"critical":         {critical([]string{"exp2"}), "critical extensions that are not known here: [exp2]"},
		"critical nothing": {critical([]string{}), "critical"},
		"no token":         {"hello", "not a valid JWT"},
		"long":             {strings.Repeat("x", 20<<10), "longer than"},
		"a key":            {"rkcy_x", "API keys are not accepted"},
	} {
		_, err := a.Authenticate(t.Context(), bearer(c.token))
		refused(t, err, "UNAUTHENTICATED", c.want)
		if t.Failed() {
			t.Fatal(name)
		}
	}
	// Small clock skew is tolerated.
	now = tokenTime.Add(time.Minute + 5*time.Second)
	if _, err := a.Authenticate(t.Context(), bearer(good)); err != nil {
		t.Error(err)
	}
	now = tokenTime.Add(time.Minute + 11*time.Second)
	_, err = a.Authenticate(t.Context(), bearer(good))
	refused(t, err, "UNAUTHENTICATED", "expired")
	// The issuer rotates its keys.
	put(t, file, keySet(outsider.jwk))
	now = tokenTime.Add(20 * time.Second)
	if _, err := a.Authenticate(t.Context(), bearer(outsider.sign(claims(nil)))); err != nil {
		t.Error(err)
	}
	_, err = a.Authenticate(t.Context(), bearer(good))
	refused(t, err, "UNAUTHENTICATED", "signature")
}

func TestClaimsNamedByURLs(t *testing.T) {
	id := newIssuer(t, "k1")
	const roles, org = "https://game.example/roles", "https://game.example/org"
	a := fromFile(t, id, auth.Issuer{RoleClaim: roles, Roles: ownNames, TenantClaim: org})
	p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{roles: []string{"viewer"}, org: "acme"}))))
	if err != nil || p.Role != auth.Viewer || p.Tenant != "id|acme" {
		t.Errorf("got %+v, %v; want a viewer of the tenant acme", p, err)
	}
}

// ownNames is the mapping for an issuer that uses the platform's names of roles.
var ownNames = map[string]auth.Role{"viewer": auth.Viewer, "submitter": auth.Submitter, "operator": auth.Operator, "admin": auth.Admin}

// Without a mapping, any group that the issuer calls "admin" would be the platform's.
func TestRoleClaimNeedsRoles(t *testing.T) {
	err := auth.Config{Issuers: []auth.Issuer{{URL: idURL, Audience: "rpg", RoleClaim: "groups"}}}.Validate()
	if err == nil || !strings.Contains(err.Error(), "RoleClaim needs Roles") {
		t.Errorf("got %v, want a refusal", err)
	}
}

// Only an exact key of the mapping grants a role.
func TestUnknownRoleNamesMakeAnEndUser(t *testing.T) {
	id := newIssuer(t, "k1")
	for _, c := range []struct {
		claim, value string
		want         auth.Role
	}{
		{"role", "admin", auth.Admin}, {"role", "player", auth.None}, {"role", "Admin", auth.None}, {"role", "guild admin", auth.None},
		{"role", "none", auth.None}, {"role", "", auth.None}, {"scope", "openid viewer", auth.Viewer},
	} {
		a := fromFile(t, id, auth.Issuer{RoleClaim: c.claim, Roles: ownNames})
		p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{c.claim: c.value}))))
		if err != nil || p.Role != c.want || p.EndUser() != (c.want == auth.None) {
			t.Errorf("%s is %q: %v, %v", c.claim, c.value, p, err)
		}
	}
}

func TestRoleClaim(t *testing.T) {
	id := newIssuer(t, "k1")
	a := fromFile(t, id, auth.Issuer{
		RoleClaim: "realm_access.roles", Roles: map[string]auth.Role{"sre": auth.Operator, "admin": auth.Viewer},
	})
	for name, c := range map[string]struct {
		claim any
		want  auth.Role
	}{
		"list":                {map[string]any{"roles": []string{"x", "viewer", "sre"}}, auth.Operator},
		"words":               {map[string]any{"roles": "junior sre"}, auth.None},
		"not mapped":          {map[string]any{"roles": []string{"submitter"}}, auth.None},
		"mapped, not its own": {map[string]any{"roles": []string{"admin"}}, auth.Viewer},
		"none known":          {map[string]any{"roles": []string{"x"}}, auth.None},
		"number":              {map[string]any{"roles": 7}, auth.None},
		"no object":           {"admin", auth.None},
		"nothing":             {nil, auth.None},
	} {
		p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{"realm_access": c.claim, "role": "admin"}))))
		if err != nil || p.Role != c.want {
			t.Errorf("%s: %v %v", name, p, err)
		}
	}
}

func TestTokenHasThePermissionsOfAllItsValues(t *testing.T) {
	id := newIssuer(t, "k1")
	a := fromFile(t, id, auth.Issuer{
		Roles:       map[string]auth.Role{"support": auth.Viewer, "moderator": auth.Viewer, "sre": auth.Operator},
		Permissions: map[string]string{"support": "refund", "moderator": "mute+ban"},
	})
	for want, claim := range map[string]any{
		"viewer+refund": "support", "operator+ban+mute+refund": []string{"support", "sre", "moderator"}, "none": "viewer+refund",
	} {
		if p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{"role": claim})))); err != nil || p.Grant() != want {
			t.Errorf("%v: got %v, %v; want %s", claim, p, err, want)
		}
	}
}

// An issuer that is trusted to identify users does not also appoint staff, unless its configuration says so.
func TestIssuerGrantsNoRoleByDefault(t *testing.T) {
	id := newIssuer(t, "k1")
	a := fromFile(t, id, auth.Issuer{})
	if p, err := a.Authenticate(t.Context(),
		bearer(id.sign(claims(jwt.MapClaims{"role": "admin", "": "admin"})))); err != nil || !p.EndUser() {
		t.Errorf("got %v, %v; want an end user", p, err)
	}
}

func TestUsersOfTwoIssuersAreDistinct(t *testing.T) {
	first, second := newIssuer(t, "k1"), newIssuer(t, "k1")
	one := auth.Issuer{URL: idURL, Audience: "rpg", JWKS: first.file(), TenantClaim: "org", Roles: map[string]auth.Role{"sre": auth.Admin}}
	two := auth.Issuer{URL: otherURL, Name: "partner", Audience: "rpg", JWKS: second.file(), TenantClaim: "org"}
	token := func(by *issuer, iss, sub string) auth.Credentials {
		return bearer(by.sign(claims(jwt.MapClaims{"iss": iss, "sub": sub, "org": 7, "role": "sre"})))
	}
	// Names depend neither on the other issuers nor on their order.
	for _, issuers := range [][]auth.Issuer{{one}, {one, two}, {two, one}} {
		a := newAuth(t, auth.Config{Issuers: issuers, Clock: func() time.Time { return tokenTime }})
		want := func(c auth.Credentials, name, tenant string, role auth.Role) {
			t.Helper()
			if p, err := a.Authenticate(t.Context(), c); err != nil || p.Name != name || p.Tenant != tenant || p.Role != role {
				t.Errorf("got %+v, %v; want %s of %s with the role %s", p, err, name, tenant, role)
			}
		}
		want(token(first, idURL, "1001"), idURL+"|1001", idURL+"|7", auth.Admin)
		if len(issuers) > 1 {
			want(token(second, otherURL, "1001"), "partner|1001", "partner|7", auth.None)
			want(token(second, otherURL, idURL+"|1001"), "partner|"+idURL+"|1001", "partner|7", auth.None)
		}
	}
	synctest.Test(t, func(t *testing.T) {
		a := newAuth(t, auth.Config{Issuers: []auth.Issuer{one, two}, Clock: func() time.Time { return tokenTime }})
		_, err := a.Authenticate(t.Context(), token(second, idURL, "1001"))
		refused(t, err, "UNAUTHENTICATED", "signature is invalid")
	})
}
