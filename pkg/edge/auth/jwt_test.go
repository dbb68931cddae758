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
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// issuer signs tokens.
type issuer struct {
	t    testing.TB
	kid  string
	key  *ecdsa.PrivateKey
	jwks string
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
	jwks := fmt.Sprintf(`{"keys": [{"kty": "EC", "crv": "P-256", "kid": %q, "use": "sig", "x": %q, "y": %q}]}`, kid, part(point[1:33]), part(point[33:]))
	return &issuer{t, kid, key, jwks}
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
		"sub": "alice", "aud": "rpg", "iss": "https://id.example", "exp": tokenTime.Add(time.Minute).Unix(), "role": "submitter",
	}
	for name, v := range change {
		if c[name] = v; v == nil {
			delete(c, name)
		}
	}
	return c
}

func TestTokens(t *testing.T) {
	id, stranger := newIssuer(t, "k1"), newIssuer(t, "k1")
	other, err := rsa.GenerateKey(rand.Reader, 2048)
	if err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "jwks.json")
	put(t, file, id.jwks)
	now := tokenTime
	base := auth.JWT{JWKS: file, Audience: "rpg", Issuer: "https://id.example", TenantClaim: "org.id"}
	a := newAuth(t, auth.Config{JWT: base, Clock: func() time.Time { return now }})

	p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(nil))))
	if err != nil || p.String() != "jwt:alice (submitter)" || !p.Expires.Equal(tokenTime.Add(time.Minute+10*time.Second)) {
		t.Errorf("%v %v %v", p, p.Expires, err)
	}
	if p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{"role": nil})))); err != nil || p.Role != auth.None {
		t.Errorf("no role: %v %v", p, err)
	}
	for want, tenant := range map[string]any{"acme": "acme", "7": 7, "9007199254740993": int64(1<<53 + 1)} {
		if p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{"org": map[string]any{"id": tenant}})))); err != nil || p.Tenant != want {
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
		"strange tenant":   {id.sign(claims(jwt.MapClaims{"org": map[string]any{"id": 7.5}})), "claim org.id is not a valid tenant name"},
		"no subject":       {id.sign(claims(jwt.MapClaims{"sub": ""})), "no usable sub"},
		"strange subject":  {id.sign(claims(jwt.MapClaims{"sub": "a\nb"})), "no usable sub"},
		"long subject":     {id.sign(claims(jwt.MapClaims{"sub": strings.Repeat("a", 300)})), "no usable sub"},
		"another's key":    {stranger.sign(claims(nil)), "signature"},
		"unknown key":      {sign(t, jwt.SigningMethodES256, "k2", stranger.key, claims(nil)), "not signed with a known key"},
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
		if refused(t, err, "UNAUTHENTICATED", c.want); t.Failed() {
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
	put(t, file, stranger.jwks)
	now = tokenTime.Add(20 * time.Second)
	if _, err := a.Authenticate(t.Context(), bearer(stranger.sign(claims(nil)))); err != nil {
		t.Error(err)
	}
	_, err = a.Authenticate(t.Context(), bearer(good))
	refused(t, err, "UNAUTHENTICATED", "signature")
}

func TestClaimsNamedByURLs(t *testing.T) {
	id := newIssuer(t, "k1")
	file := filepath.Join(t.TempDir(), "jwks.json")
	put(t, file, id.jwks)
	const roles, org = "https://game.example/roles", "https://game.example/org"
	a := newAuth(t, auth.Config{Clock: func() time.Time { return tokenTime }, JWT: auth.JWT{JWKS: file, Audience: "rpg", RoleClaim: roles, TenantClaim: org}})
	p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{roles: []string{"viewer"}, org: "acme"}))))
	if err != nil || p.Role != auth.Viewer || p.Tenant != "acme" {
		t.Errorf("got %+v, %v; want a viewer of the tenant acme", p, err)
	}
}

// Without a mapping, only the exact name of a role grants it.
func TestUnknownRoleNamesMakeAnEndUser(t *testing.T) {
	id := newIssuer(t, "k1")
	file := filepath.Join(t.TempDir(), "jwks.json")
	put(t, file, id.jwks)
	for _, c := range []struct {
		claim, value string
		want         auth.Role
	}{
		{"role", "admin", auth.Admin}, {"role", "player", auth.None}, {"role", "Admin", auth.None}, {"role", "guild admin", auth.None},
		{"role", "none", auth.None}, {"role", "", auth.None}, {"scope", "openid viewer", auth.Viewer},
	} {
		a := newAuth(t, auth.Config{Clock: func() time.Time { return tokenTime }, JWT: auth.JWT{JWKS: file, Audience: "rpg", RoleClaim: c.claim}})
		p, err := a.Authenticate(t.Context(), bearer(id.sign(claims(jwt.MapClaims{c.claim: c.value}))))
		if err != nil || p.Role != c.want || p.EndUser() != (c.want == auth.None) {
			t.Errorf("%s is %q: %v, %v", c.claim, c.value, p, err)
		}
	}
}

func TestRoleClaim(t *testing.T) {
	id := newIssuer(t, "k1")
	file := filepath.Join(t.TempDir(), "jwks.json")
	put(t, file, id.jwks)
	a := newAuth(t, auth.Config{Clock: func() time.Time { return tokenTime }, JWT: auth.JWT{
		JWKS: file, Audience: "rpg", RoleClaim: "realm_access.roles", Roles: map[string]auth.Role{"sre": auth.Operator, "admin": auth.Viewer},
	}})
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

// Keys are fetched from a URL, and refetched when a token has an unknown key ID.
func TestKeysAreFetchedFromJWKSURL(t *testing.T) {
	var jwks atomic.Value
	jwks.Store("")
	var asked atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		asked.Add(1)
		text, _ := jwks.Load().(string)
		if text == "" {
			w.WriteHeader(http.StatusServiceUnavailable)
		}
		_, _ = w.Write([]byte(text))
	}))
	t.Cleanup(server.Close)
	open := func() *auth.Authenticator {
		return newAuth(t, auth.Config{Clock: func() time.Time { return tokenTime }, JWT: auth.JWT{JWKS: server.URL, Audience: "rpg"}})
	}
	id := newIssuer(t, "k1")
	token := bearer(id.sign(claims(nil)))
	// An unreachable issuer does not prevent startup.
	_, err := open().Authenticate(t.Context(), token)
	refused(t, err, "UNAVAILABLE", "keys are unavailable")
	jwks.Store(newIssuer(t, "k0").jwks)
	a := open()
	jwks.Store(id.jwks)
	if p, err := a.Authenticate(t.Context(), token); err != nil || p.Name != "alice" {
		t.Errorf("%v %v", p, err)
	}
	// Tokens with unknown keys do not each cause a fetch.
	before := asked.Load()
	for range 20 {
		_, err := a.Authenticate(t.Context(), bearer(sign(t, jwt.SigningMethodES256, "no such", id.key, claims(nil))))
		refused(t, err, "UNAUTHENTICATED", "not signed with a known key")
	}
	if n := asked.Load() - before; n > 1 {
		t.Errorf("asked %d times", n)
	}
}
