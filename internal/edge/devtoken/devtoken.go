// Package devtoken creates and verifies development tokens, which stand in for the tokens of an
// identity provider during development and in tests.
//
// A development token is a JWT signed with a shared secret (HS256). An auth.Authenticator accepts
// only asymmetric signatures, so an edge with real authentication never accepts one.
//
// The package must not depend on a server.
package devtoken

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

const (
	// Path is the HTTP path at which an edge in development mode issues tokens.
	Path = "/dev/token"
	// Lifetime is the default lifetime of a token.
	Lifetime = 24 * time.Hour

	audience = "rkcy-development"
	// minKey is the minimum length of a key, in bytes.
	minKey = 16
	// maxName is the maximum length of the name of a user or tenant, in bytes, as in other tokens.
	maxName = 256
)

// Issuer creates and verifies development tokens. It implements edge.Authenticator, and is safe for
// concurrent use.
type Issuer struct {
	key []byte
	// Mode must be set before the first use.
	Mode Mode
}

// Mode says who, besides the holders of tokens, is admitted.
type Mode int

const (
	// TokensOnly admits nobody else.
	TokensOnly Mode = iota
	// Development makes a caller with the key an admin, and lets the edge issue tokens at Path. Loopback cannot take the place of
	// the key, because a proxy opens it to everyone without leaving a trace in the requests.
	Development
	// Open is like Development, but needs no key. It is for test kits, and for those who have waived authentication.
	Open
)

// New returns an issuer with a random key.
func New() *Issuer { return &Issuer{key: []byte(rand.Text())} }

// Load returns an issuer with the key in a file.
func Load(file string) (*Issuer, error) {
	key, err := os.ReadFile(file)
	if err != nil {
		return nil, err
	}
	if key = bytes.TrimSpace(key); len(key) < minKey {
		return nil, fmt.Errorf("the key in %s is shorter than %d bytes; delete the file to get a new key", file, minKey)
	}
	return &Issuer{key: key}, nil
}

// LoadOrCreate is like Load, but writes a random key to the file if it does not exist. Processes
// that call it at the same time get the same key.
func LoadOrCreate(file string) (*Issuer, error) {
	if i, err := Load(file); !errors.Is(err, fs.ErrNotExist) {
		return i, err
	}
	tmp, err := os.CreateTemp(filepath.Dir(file), ".key-*")
	if err != nil {
		return nil, err
	}
	defer func() { _ = os.Remove(tmp.Name()) }()
	_, err = tmp.WriteString(rand.Text() + "\n")
	if err = errors.Join(err, tmp.Sync(), tmp.Close()); err != nil {
		return nil, err
	}
	// Unlike a rename, a link does not replace the key of a process that was faster.
	if err := os.Link(tmp.Name(), file); err != nil && !errors.Is(err, fs.ErrExist) {
		return nil, err
	}
	return Load(file)
}

type claims struct {
	jwt.RegisteredClaims
	Tenant string `json:"tenant,omitempty"`
	Role   string `json:"role,omitempty"`
}

// Token returns a token for the name, tenant, role and permissions of p. It expires at p.Expires or, if that
// is zero, after Lifetime.
func (i *Issuer) Token(p auth.Principal) (string, error) {
	if !usable(p.Name) {
		return "", txn.Errorf(errcode.InvalidArgument,
			"the user name %.300q is not valid; use 1 to %d bytes of printable characters", p.Name, maxName)
	}
	if p.Tenant != "" && !usable(p.Tenant) {
		return "", txn.Errorf(errcode.InvalidArgument,
			"the tenant %.300q is not valid; use at most %d bytes of printable characters", p.Tenant, maxName)
	}
	if p.Expires.IsZero() {
		p.Expires = i.Now().Add(Lifetime)
	}
	c := claims{Tenant: p.Tenant, RegisteredClaims: jwt.RegisteredClaims{
		Subject: p.Name, Audience: jwt.ClaimStrings{audience}, ExpiresAt: jwt.NewNumericDate(p.Expires),
	}}
	if p.Role != auth.None || p.Permissions != "" {
		c.Role = p.Grant()
		if _, _, err := auth.ParseGrant(c.Role); err != nil {
			return "", err
		}
	}
	return jwt.NewWithClaims(jwt.SigningMethodHS256, c).SignedString(i.key)
}

func usable(name string) bool {
	return name != "" && len(name) <= maxName && utf8.ValidString(name) &&
		!strings.ContainsFunc(name, func(r rune) bool { return !unicode.IsPrint(r) })
}

// Now returns the current time.
func (*Issuer) Now() time.Time { return time.Now() }

// Authenticate returns the principal of a development token. A caller whom the Mode admits without
// a token is an admin without a name. Invalid credentials are always an error, so that a user
// whose token has expired does not become an admin.
func (i *Issuer) Authenticate(_ context.Context, c auth.Credentials) (auth.Principal, error) {
	switch n := len(c.Authorization) + len(c.APIKey); {
	case n == 0 && i.Mode == Open, i.HasKey(c):
		return auth.Principal{Role: auth.Admin}, nil
	case n == 0 && i.Mode == Development:
		return reject("credentials are missing; give a token, as \"authorization: Bearer TOKEN\"; " + Remedy)
	case n == 0:
		return reject("credentials are missing; give a token, as \"authorization: Bearer TOKEN\"")
	case n > 1 || len(c.APIKey) > 0:
		return reject("this edge accepts no credentials other than one development token or its own dev.key; " +
			"other API keys require edge.auth.keys")
	}
	token, ok := bearerToken(c.Authorization[0])
	if !ok {
		return reject("the authorization is not \"Bearer TOKEN\"")
	}
	var own claims
	_, err := jwt.ParseWithClaims(token, &own, func(*jwt.Token) (any, error) { return i.key, nil },
		jwt.WithValidMethods([]string{jwt.SigningMethodHS256.Alg()}), jwt.WithAudience(audience), jwt.WithExpirationRequired())
	switch {
	case errors.Is(err, jwt.ErrTokenExpired):
		return reject("the token has expired")
	case err != nil || !usable(own.Subject):
		return reject("the token is not a development token that was signed with this edge's key; " +
			"get a new one, or name the token's issuer in edge.auth.issuers, which platformtest ignores")
	}
	p := auth.Principal{Kind: auth.KindJWT, Name: own.Subject, Tenant: own.Tenant, Expires: own.ExpiresAt.Time}
	p.Role, p.Permissions, _ = auth.ParseGrant(own.Role) // any other text grants no role
	return p, nil
}

func bearerToken(authorization string) (token string, ok bool) {
	scheme, token, _ := strings.Cut(strings.TrimSpace(authorization), " ")
	if !strings.EqualFold(scheme, "bearer") {
		return "", false
	}
	return strings.TrimSpace(token), true
}

func reject(text string) (auth.Principal, error) {
	return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "%s", text)
}
