package kafka

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"sync"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/golang-jwt/jwt/v5"
	"golang.org/x/oauth2/clientcredentials"

	"github.com/rocketcycle/rocketcycle/internal/base/supervise"
)

// TokenFunc returns a token for SASL OAUTHBEARER, and the time at which it expires, or zero if that is unknown.
type TokenFunc = func(context.Context) (token string, expires time.Time, err error)

const (
	// tokenTimeout limits one request for a token.
	tokenTimeout = 10 * time.Second
	// tokenRetry is the shortest time between two requests. While the new tokens are rejected too, that time doubles up
	// to maxTokenRetry, because issuers limit their requests or charge for them.
	tokenRetry, maxTokenRetry = 2 * time.Second, time.Minute
	// tokenPoll is the interval at which a client checks whether another one's request has ended.
	tokenPoll = 20 * time.Millisecond
	// credentialPoll is the interval at which a client checks for a rejected token or a changed password file.
	credentialPoll = time.Second
	// assumedLifetime decides when to replace a token whose expiry is unknown.
	assumedLifetime = 5 * time.Minute
)

// TokenCache lets the clients of a process share one token. The zero value is empty. It is safe for concurrent use.
type TokenCache struct {
	fetching sync.Mutex // held during a request
	mu       sync.Mutex
	state    tokenState
}

type tokenState struct {
	value   string
	expires time.Time // zero if unknown
	// due is the time of the next request, and err is the error of the last one.
	due time.Time
	err error
	// earliest is the time to which a rejection brings the next request forward. pauses yields its distance from the last.
	earliest time.Time
	pauses   supervise.Backoff
}

func (c *TokenCache) load() tokenState {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state
}

// reject has the token replaced, because the brokers may have rejected it. They can do so at any time, for example
// after its issuer has changed its signing key. c may be nil.
func (c *TokenCache) reject() {
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.state.earliest.Before(c.state.due) {
		c.state.due = c.state.earliest
	}
}

// observe must get the events of every client that is polled. The library reports a failed authentication only as an
// event, and keeps trying with the same token.
func (c *TokenCache) observe(event kafka.Event) {
	if e, ok := event.(kafka.Error); ok && e.Code() == kafka.ErrAuthentication {
		c.reject()
	}
}

// refresh requests a token if one is due, unless another client is already doing so. A token is replaced after half of
// its lifetime, so the other half can bridge an outage of its issuer.
func (c *TokenCache) refresh(ctx context.Context, fetch TokenFunc) error {
	if !c.fetching.TryLock() {
		_ = supervise.Sleep(ctx, tokenPoll) // the caller checks ctx
		return nil
	}
	defer c.fetching.Unlock()
	s := c.load()
	if time.Now().Before(s.due) {
		return nil
	}
	limited, cancel := context.WithTimeout(ctx, tokenTimeout)
	defer cancel()
	value, expires, err := fetch(limited)
	now := time.Now()
	expires = earlierExpiry(value, expires, now)
	lifetime := cmp.Or(expires, now.Add(assumedLifetime)).Sub(now)
	switch {
	case ctx.Err() != nil: // this client is closing, so leave the request to another
		return nil
	case err != nil || value == "" || lifetime <= 0:
		s.err = cmp.Or(err, errors.New("the new token is empty or has expired"))
		s.due = now.Add(tokenRetry)
		s.earliest = s.due
	default:
		pauses := s.pauses
		if rejected := s.value != "" && s.due.Equal(s.earliest); !rejected {
			pauses = supervise.Backoff{Min: tokenRetry, Max: maxTokenRetry}
		}
		earliest := now.Add(pauses.Next())
		s = tokenState{value: value, expires: expires, due: now.Add(max(lifetime/2, tokenRetry)), earliest: earliest, pauses: pauses}
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.state = s
	return s.err
}

// earlierExpiry returns the expiry in a token if that is a JWT and precedes the stated one, which may be zero. The
// brokers see only the former.
func earlierExpiry(token string, stated, now time.Time) time.Time {
	var claims jwt.RegisteredClaims
	_, _, err := jwt.NewParser().ParseUnverified(token, &claims)
	if err != nil || claims.ExpiresAt == nil || !claims.ExpiresAt.After(now) { // in the last case, our clock may be wrong
		return stated
	}
	if stated.IsZero() || claims.ExpiresAt.Before(stated) {
		return claims.ExpiresAt.Time
	}
	return stated
}

// fetchToken is the TokenFunc for s. It reads the secret each time, so that it can be rotated without a restart.
func (s Security) fetchToken(ctx context.Context) (string, time.Time, error) {
	if s.TokenURL == "" {
		return s.Token(ctx)
	}
	secret, err := s.password()
	if err != nil {
		return "", time.Time{}, err
	}
	client := clientcredentials.Config{
		ClientID: s.Username, ClientSecret: secret, TokenURL: s.TokenURL, EndpointParams: url.Values{},
	}
	for name, value := range s.TokenParameters {
		client.EndpointParams.Set(name, value)
	}
	token, err := client.Token(ctx)
	if err != nil {
		return "", time.Time{}, err
	}
	return token.AccessToken, token.Expiry, nil
}

// saslClient is a librdkafka client of any kind.
type saslClient interface {
	SetOAuthBearerToken(kafka.OAuthBearerToken) error
	SetOAuthBearerTokenFailure(string) error
	SetSaslCredentials(username, password string) error
}

// renewCredentials keeps a client's token or password up to date, until stop is called.
func (c Config) renewCredentials(client saslClient) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	if c.Security.Mechanism == mechanismOAuth {
		wg.Go(func() { c.supplyTokens(ctx, client) })
	} else if c.Security.PasswordFile != "" {
		wg.Go(func() { c.Security.supplyPasswords(ctx, client) })
	}
	return func() { cancel(); wg.Wait() }
}

func (s Security) supplyPasswords(ctx context.Context, client saslClient) {
	var supplied string
	for supervise.Sleep(ctx, credentialPoll) == nil {
		if password, err := s.password(); err == nil && password != supplied { // an error may mean that the file is being replaced
			_ = client.SetSaslCredentials(s.Username, password) // fails only if the client is closed
			supplied = password
		}
	}
}

// supplyTokens does not wait for the library's refresh events, because some clients are polled rarely or never. The
// library's own OIDC support would request a token for each of a process's many clients.
func (c Config) supplyTokens(ctx context.Context, client saslClient) {
	var supplied time.Time // the due time of the state that the client has
	for ctx.Err() == nil {
		s := c.Security.Tokens.load()
		if !s.due.Equal(supplied) {
			s.supply(client, c.Security.Extensions)
			supplied = s.due
		}
		if wait := time.Until(s.due); wait > 0 {
			_ = supervise.Sleep(ctx, min(wait, credentialPoll))
		} else if err := c.Security.Tokens.refresh(ctx, c.Security.fetchToken); err != nil {
			c.Logger.Warn("cannot get a token for the brokers; retrying", "error", err)
		}
	}
}

// supply gives a client the token or, if there is no valid one, the reason. The client reports that as an
// authentication error.
func (s tokenState) supply(client saslClient, extensions map[string]string) {
	err := s.err
	// The library needs an expiry. If it is unknown, leave it to the brokers to refuse the token.
	expires := cmp.Or(s.expires, time.Now().Add(assumedLifetime))
	if s.value != "" && time.Now().Before(expires) {
		// The library requires a principal, but the brokers take theirs from the token.
		err = client.SetOAuthBearerToken(kafka.OAuthBearerToken{
			TokenValue: s.value, Expiration: expires, Principal: "rocketcycle", Extensions: extensions,
		})
	}
	if err != nil {
		_ = client.SetOAuthBearerTokenFailure(err.Error()) // fails only if kafka.extra has selected another mechanism
	}
}
