package accounts

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/base64"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/golang-jwt/jwt/v5"

	pb "github.com/rocketcycle/rocketcycle/pkg/accounts/internal/proto/rkcy/accounts/v1"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// hashOf returns what is stored in place of a secret. A secret has 130 random bits, so a fast hash suffices.
func hashOf(secret string) []byte {
	sum := sha256.Sum256([]byte(secret))
	return sum[:16]
}

// These are the forms of the tokens that are made of the result of encodeKey and of secrets from rand.Text.
var (
	keyForm     = regexp.MustCompile(`^[\w-]{1,64}$`)
	refreshForm = regexp.MustCompile(`^(~?[\w-]+)\.([A-Z2-7]{26,64})\.([A-Z2-7]{26,64})$`)
	linkForm    = regexp.MustCompile(`^(new\.)?(~?[\w-]+)\.([A-Z2-7]{26,64})$`)
	deviceForm  = regexp.MustCompile(`^[A-Z2-7]{26,64}$`)
)

// maxKeyBytes is the size of the longest key that a token can name.
const maxKeyBytes = 512

// encodeKey makes a key fit for a cookie and a URL. Version 0.1.0 has let staff create accounts with any key.
func encodeKey(key string) string {
	if keyForm.MatchString(key) {
		return key
	}
	return "~" + base64.RawURLEncoding.EncodeToString([]byte(key))
}

func decodeKey(text string) (key string, ok bool) {
	encoded, isEncoded := strings.CutPrefix(text, "~")
	if !isEncoded {
		return text, keyForm.MatchString(text)
	}
	decoded, err := base64.RawURLEncoding.DecodeString(encoded)
	key = string(decoded)
	return key, err == nil && len(key) <= maxKeyBytes && utf8.ValidString(key) && !strings.ContainsFunc(key, unicode.IsControl)
}

// refreshToken is a parsed refresh token.
type refreshToken struct {
	account string
	// family is the same in all tokens of a login. It proves that an unknown secret is an old one, and not a guess with
	// which a stranger tries to end the login.
	family string
	secret string
}

func newRefreshToken() refreshToken { return refreshToken{family: rand.Text(), secret: rand.Text()} }

func parseRefreshToken(text string) (_ refreshToken, ok bool) {
	parts := refreshForm.FindStringSubmatch(text)
	if parts == nil {
		return refreshToken{}, false
	}
	account, ok := decodeKey(parts[1])
	return refreshToken{account: account, family: parts[2], secret: parts[3]}, ok
}

func (t refreshToken) text() string { return encodeKey(t.account) + "." + t.family + "." + t.secret }

// login returns the ID of the token's login, which is not secret.
func (t refreshToken) login() string { return base64.RawURLEncoding.EncodeToString(hashOf(t.family)) }

func (t refreshToken) presented() *pb.PresentedToken {
	return &pb.PresentedToken{Account: t.account, Login: t.login(), Refresh: hashOf(t.secret)}
}

const (
	accessType = "rkcy-account+jwt"
	// maxCachedTokens bounds the cache of verified tokens, to about 20 MB.
	maxCachedTokens = 100_000
	// upgradeTime is how long after its start an edge accepts tokens without an audience.
	upgradeTime = 30 * time.Minute
)

// accessPrefix returns the header of every access token, by which an edge tells them from those of other issuers.
func accessPrefix() string {
	return base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"HS256","typ":"`+accessType+`"}`)) + "."
}

type accessClaims struct {
	jwt.RegisteredClaims
	Login string `json:"sid"`
}

// verified is what an access token says.
type verified struct {
	account, login string
	expires        time.Time
}

// accessTokens issues and verifies access tokens. It is safe for concurrent use.
type accessTokens struct {
	keys    [][]byte
	now     func() time.Time
	revoked *revocations
	// audience keeps out the tokens of another application or environment that has been given the same key.
	audience string
	// started is when the edge has started.
	started time.Time

	mu sync.RWMutex
	// cache saves parsing a token for each request. It has only valid tokens, under their hashes.
	cache map[[sha256.Size]byte]verified
}

func (t *accessTokens) issue(account, login string, expires time.Time) (string, error) {
	token := jwt.NewWithClaims(jwt.SigningMethodHS256, accessClaims{
		Login: login,
		RegisteredClaims: jwt.RegisteredClaims{
			Subject: account, Audience: jwt.ClaimStrings{t.audience}, ExpiresAt: jwt.NewNumericDate(expires),
		},
	})
	token.Header["typ"] = accessType
	return token.SignedString(t.keys[0])
}

// verify implements service.Tokens.Verify.
func (t *accessTokens) verify(ctx context.Context, token string) (account string, expires time.Time, err error) {
	digest := sha256.Sum256([]byte(token))
	t.mu.RLock()
	v, cached := t.cache[digest]
	t.mu.RUnlock()
	if !cached || !t.now().Before(v.expires) {
		v, err = t.parse(token)
		if err != nil {
			return "", time.Time{}, err
		}
		t.remember(digest, v)
	}
	if err := t.revoked.check(ctx, v.login); err != nil {
		return "", time.Time{}, err
	}
	return v.account, v.expires, nil
}

func (t *accessTokens) parse(token string) (verified, error) {
	var keys jwt.VerificationKeySet
	for _, key := range t.keys {
		keys.Keys = append(keys.Keys, key)
	}
	var claims accessClaims
	_, err := jwt.ParseWithClaims(token, &claims, func(*jwt.Token) (any, error) { return keys, nil },
		jwt.WithValidMethods([]string{jwt.SigningMethodHS256.Alg()}), jwt.WithExpirationRequired(), jwt.WithTimeFunc(t.now),
		jwt.WithStrictDecoding())
	switch {
	case errors.Is(err, jwt.ErrTokenExpired):
		return verified{}, txn.Errorf(errcode.Unauthenticated, "the token has expired")
	case err != nil || !t.isMeantForUs(claims):
		return verified{}, txn.Errorf(errcode.Unauthenticated, "the token is not valid; refresh it")
	}
	return verified{account: claims.Subject, login: claims.Login, expires: claims.ExpiresAt.Time}, nil
}

func (t *accessTokens) isMeantForUs(claims accessClaims) bool {
	if len(claims.Audience) == 0 { // the edges of version 0.1.0 issue such tokens until an upgrade has replaced the last one
		return claims.ExpiresAt.Before(t.started.Add(upgradeTime))
	}
	return slices.Contains(claims.Audience, t.audience)
}

func (t *accessTokens) remember(digest [sha256.Size]byte, v verified) {
	t.mu.Lock()
	defer t.mu.Unlock()
	// Most entries have expired by then, and the others take microseconds to verify again.
	if t.cache == nil || len(t.cache) >= maxCachedTokens {
		t.cache = map[[sha256.Size]byte]verified{}
	}
	t.cache[digest] = v
}
