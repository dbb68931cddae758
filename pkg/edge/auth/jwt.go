package auth

import (
	"context"
	"crypto/sha256"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// maxToken is the maximum length of a token, in bytes.
const maxToken = 16 << 10

// methods lists the accepted signing algorithms. All are asymmetric: accepting HMAC would let an
// attacker forge a token by using the public key as the shared secret.
var methods = []string{"RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA"}

// tokens validates the JWTs of all issuers.
type tokens struct {
	issuers []*issuer
	parser  *jwt.Parser
	now     func() time.Time
	cache   tokenCache

	stop     context.CancelFunc
	fetching sync.WaitGroup
}

// newTokens returns a validator, which keeps the issuers' keys up to date until it is closed.
func newTokens(cfg Config) (*tokens, error) {
	// As float64, different tenant IDs above 2^53 would be equal.
	t := &tokens{parser: jwt.NewParser(jwt.WithJSONNumber()), now: cfg.Clock}
	web := newWebClient(cfg.Transport)
	for _, c := range cfg.Issuers {
		i, err := newIssuer(c, web, cfg.Clock, cfg.Logger)
		if err != nil {
			return nil, err
		}
		t.issuers = append(t.issuers, i)
	}
	ctx, stop := context.WithCancel(context.Background())
	t.stop = stop
	for _, i := range t.issuers {
		t.fetching.Go(func() { i.keys.run(ctx) })
	}
	return t, nil
}

func (t *tokens) close() {
	t.stop()
	t.fetching.Wait()
}

// The "of" method returns the principal that a JWT identifies. It verifies each token only once.
func (t *tokens) of(ctx context.Context, token string) (Principal, error) {
	if len(token) > maxToken {
		return Principal{}, unauthenticated("the token is longer than %d bytes", maxToken)
	}
	d := sha256.Sum256([]byte(token))
	cached := t.cache.get(d)
	if cached != nil && t.now().Before(cached.principal.Expires) && cached.source.latest.Load().keys.contains(cached.key) {
		return cached.principal, nil
	}
	v, err := t.verify(ctx, token)
	if cached != nil && txn.CodeOf(err) == errcode.Unavailable { // that code would let the token's streams continue
		err = unauthenticated("the token is signed with a key that its issuer has withdrawn")
	}
	if err != nil {
		return Principal{}, err
	}
	t.cache.put(d, v)
	return v.principal, nil
}

// verify checks a token. The signature comes last, because that check may have to wait for the issuer.
func (t *tokens) verify(ctx context.Context, text string) (*verified, error) {
	claims := jwt.MapClaims{}
	token, _, err := t.parser.ParseUnverified(text, claims)
	switch {
	case err != nil:
		return nil, unauthenticated("the token is not a valid JWT")
	case token.Method == jwt.SigningMethodHS256:
		return nil, unauthenticated("the token has an HS256 signature, as development tokens do, " +
			"but this edge accepts only public-key signatures; get a token from the identity provider")
	case !slices.Contains(methods, token.Method.Alg()):
		return nil, unauthenticated("the token's signature uses an unsupported algorithm; supported: %s", strings.Join(methods, ", "))
	}
	// RFC 7515, section 4.1.11, requires rejecting critical extensions that we don't support, and
	// we support none. The library does not check this.
	if crit, ok := token.Header["crit"]; ok {
		return nil, unauthenticated("the token has critical extensions that are not known here: %.100v", crit)
	}
	// The token names its issuer, and only that issuer's keys and settings apply to it.
	iss, _ := claims["iss"].(string)
	at := slices.IndexFunc(t.issuers, func(i *issuer) bool { return i.cfg.URL == iss })
	if at < 0 {
		return nil, unauthenticated("the token is from another issuer: its iss claim, %.200q, is not the URL of a configured issuer", iss)
	}
	v := &verified{source: t.issuers[at].keys}
	v.principal, err = t.issuers[at].principal(claims)
	if err != nil {
		return nil, err
	}
	v.key, err = v.source.verify(ctx, token)
	if err != nil {
		return nil, err
	}
	return v, nil
}
