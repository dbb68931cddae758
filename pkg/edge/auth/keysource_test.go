package auth_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/golang-jwt/jwt/v5"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

// The tests in this file run on the clock of a synctest bubble, so their durations are exact and take no time.

const discoveryURL, keysURL = idURL + "/.well-known/openid-configuration", "https://keys.example/set"

// provider is the web server of an issuer, without a network.
type provider struct {
	mu      sync.Mutex
	pages   map[string]string // by URL. A page that is itself a URL is a redirect
	delay   time.Duration     // of the response for keysURL
	down    bool
	fetches int // of keysURL
	log     bytes.Buffer
}

func newProvider(keys ...string) *provider {
	return &provider{pages: map[string]string{
		discoveryURL: fmt.Sprintf(`{"issuer": %q, "jwks_uri": %q}`, idURL, keysURL), keysURL: keySet(keys...),
	}}
}

func (p *provider) locked(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	f()
}

func (p *provider) publish(keys ...string) { p.locked(func() { p.pages[keysURL] = keySet(keys...) }) }

func (p *provider) fetched() (n int) {
	p.locked(func() { n = p.fetches })
	return n
}

// RoundTrip responds with the page as it was when the request arrived.
func (p *provider) RoundTrip(r *http.Request) (*http.Response, error) {
	p.mu.Lock()
	page, down, delay := p.pages[r.URL.String()], p.down, time.Duration(0)
	if r.URL.String() == keysURL {
		p.fetches++
		delay = p.delay
	}
	p.mu.Unlock()
	select {
	case <-time.After(delay):
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
	w := httptest.NewRecorder()
	switch {
	case down:
		return nil, errors.New("connection refused")
	case page == "":
		http.NotFound(w, r)
	case strings.HasPrefix(page, "http"):
		http.Redirect(w, r, page, http.StatusFound)
	default:
		_, _ = w.WriteString(page)
	}
	return w.Result(), nil
}

// open returns an authenticator that knows only the provider's URL, and whose first fetch has started.
func (p *provider) open(t *testing.T) *auth.Authenticator {
	t.Helper()
	a := newAuth(t, auth.Config{
		Issuers: []auth.Issuer{{URL: idURL, Audience: "rpg"}}, Transport: p, Logger: slog.New(slog.NewTextHandler(&p.log, nil)),
	})
	synctest.Wait()
	return a
}

// token returns a token that is valid for an hour.
func (i *issuer) token() auth.Credentials {
	return bearer(i.sign(claims(jwt.MapClaims{"exp": time.Now().Add(time.Hour).Unix()})))
}

func accepted(t *testing.T, a *auth.Authenticator, c auth.Credentials) {
	t.Helper()
	if p, err := a.Authenticate(t.Context(), c); err != nil || p.Name != idURL+"|alice" {
		t.Errorf("got %v, %v; want alice", p, err)
	}
}

func TestRotatedKeyIsAcceptedAfterOneFetch(t *testing.T) {
	for name, kids := range map[string][2]string{"new kid": {"k1", "k2"}, "same kid": {"k1", "k1"}, "no kid": {"", ""}} {
		for _, delay := range []time.Duration{150 * time.Millisecond, 4 * time.Second} {
			t.Run(fmt.Sprint(name, " ", delay), func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					old, next := newIssuer(t, kids[0]), newIssuer(t, kids[1])
					p := newProvider(old.jwk)
					p.delay = delay
					a := p.open(t)
					accepted(t, a, old.token()) // arrives during the first fetch
					p.publish(next.jwk)
					// The request that causes the fetch gives up, and others arrive before and during the fetch.
					impatient, cancel := context.WithTimeout(t.Context(), time.Millisecond)
					defer cancel()
					_, err := a.Authenticate(impatient, next.token())
					refused(t, err, "UNAVAILABLE", "try again")
					var requests sync.WaitGroup
					for range 50 {
						requests.Go(func() { accepted(t, a, next.token()) })
						time.Sleep(70 * time.Millisecond)
					}
					requests.Wait()
					time.Sleep(10 * time.Second)
					if n := p.fetched(); n != 2 {
						t.Errorf("%d fetches, want one at the start and one for the new key", n)
					}
				})
			})
		}
	}
}

func TestFetchThatPredatesATokenDoesNotRejectIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		old, next := newIssuer(t, "k1"), newIssuer(t, "k2")
		p := newProvider(old.jwk)
		p.delay = time.Second
		a := p.open(t)
		p.publish(old.jwk, next.jwk) // too late for the response that is on its way
		accepted(t, a, next.token())
	})
}

func TestForgedTokensNeitherFloodTheIssuerNorDelayOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, next, forger := newIssuer(t, "k1"), newIssuer(t, "k2"), newIssuer(t, "k3")
		p := newProvider(id.jwk)
		p.delay = 150 * time.Millisecond
		a := p.open(t)
		accepted(t, a, id.token())
		forged := forger.token()
		var requests sync.WaitGroup
		for i := range 200 {
			requests.Go(func() {
				_, err := a.Authenticate(t.Context(), forged)
				refused(t, err, "UNAUTHENTICATED", "not signed with a known key")
			})
			if i == 100 {
				p.publish(id.jwk, next.jwk)
				requests.Go(func() { accepted(t, a, next.token()) })
			}
			start := time.Now()
			accepted(t, a, id.token())
			if waited := time.Since(start); waited > 0 {
				t.Fatalf("a token with a known key waited for %v", waited)
			}
			time.Sleep(50 * time.Millisecond)
		}
		requests.Wait()
		if n := p.fetched(); n > 7 {
			t.Errorf("%d fetches in 12 s, want at most one in 2 s", n)
		}
	})
}

func TestForgedTokensCannotPileUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, next := newIssuer(t, "k1"), newIssuer(t, "k2")
		p := newProvider(id.jwk)
		a, forged := p.open(t), newIssuer(t, "k3").token()
		var waiting atomic.Int32
		for range 1000 {
			waiting.Add(1)
			go func() {
				defer waiting.Add(-1)
				_, _ = a.Authenticate(t.Context(), forged)
			}()
		}
		synctest.Wait()
		if n := waiting.Load(); n > 256 {
			t.Errorf("%d requests without valid credentials are held", n)
		}
		p.publish(id.jwk, next.jwk)
		accepted(t, a, id.token())
		_, err := a.Authenticate(t.Context(), next.token())
		refused(t, err, "UNAVAILABLE", "try again")
		time.Sleep(3 * time.Second)
		accepted(t, a, next.token())
		_, err = a.Authenticate(t.Context(), forged)
		refused(t, err, "UNAUTHENTICATED", "not signed with a known key")
	})
}

func TestIssuerIsDownAtTheStart(t *testing.T) {
	for name, fault := range map[string]func(*provider){
		"refuses": func(p *provider) { p.down = true },
		"hangs":   func(p *provider) { p.delay = time.Hour },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				id := newIssuer(t, "k1")
				p := newProvider(id.jwk)
				fault(p)
				a := p.open(t)
				_, err := a.Authenticate(t.Context(), id.token())
				refused(t, err, "UNAVAILABLE", "keys are unavailable")
				since := time.Now()
				time.Sleep(10*time.Minute + time.Millisecond)
				if f := a.Failures(); len(f) != 1 || f[0].Issuer != idURL || !f[0].Since.Equal(since) {
					t.Errorf("failures: %+v, want one since %v", f, since)
				}
				p.locked(func() { p.down, p.delay = false, 0 })
				time.Sleep(6 * time.Second) // no request is needed to recover
				if f := a.Failures(); len(f) != 0 {
					t.Errorf("failures after the recovery: %+v", f)
				}
				accepted(t, a, id.token())
				a.Close()
				log := p.log.String()
				if n := strings.Count(log, "level=ERROR"); n < 10 || n > 11 || !strings.Contains(log, "issuer="+idURL) {
					t.Errorf("want an error that names the issuer each minute, got:\n%s", log)
				}
			})
		})
	}
}

func TestKnownKeysOutlastAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id, next := newIssuer(t, "k1"), newIssuer(t, "k2")
		p := newProvider(id.jwk)
		a := p.open(t)
		p.locked(func() { p.down = true })
		_, err := a.Authenticate(t.Context(), next.token())
		refused(t, err, "UNAVAILABLE", "keys are unavailable")
		accepted(t, a, id.token())
	})
}

func TestFaultyProviderIsReported(t *testing.T) {
	id := newIssuer(t, "k1")
	for want, page := range map[string][2]string{
		"HTTP status 404":                 {discoveryURL, ""},
		"discovery document is not valid": {discoveryURL, "<html>"},
		"exactly the configured URL":      {discoveryURL, fmt.Sprintf(`{"issuer": %q, "jwks_uri": %q}`, idURL+"/", keysURL)},
		"document: keys from":             {discoveryURL, fmt.Sprintf(`{"issuer": %q, "jwks_uri": "http://keys.example/set"}`, idURL)},
		"GET keys.example/none: HTTP": {discoveryURL,
			fmt.Sprintf(`{"issuer": %q, "jwks_uri": "https://keys.example/none?secret"}`, idURL)},
		"use https":          {keysURL, "http://keys.example/set"},
		"document: an https": {discoveryURL, fmt.Sprintf(`{"issuer": %q, "jwks_uri": "http://127.0.0.1:9/stop"}`, idURL)},
		"set: an https":      {keysURL, "http://localhost:9/stop"},
		"redirects":          {keysURL, keysURL},
		"not a JWK set":      {keysURL, `{"error": "busy"}`},
		"no public key":      {keysURL, keySet(strings.Replace(id.jwk, `"sig"`, `"enc"`, 1), `{"kty": "oct", "k": "AAAA"}`)},
		"larger than":        {keysURL, keySet(id.jwk) + strings.Repeat(" ", 1<<20)},
	} {
		synctest.Test(t, func(t *testing.T) {
			p := newProvider(id.jwk)
			p.pages[page[0]] = page[1]
			a := p.open(t)
			_, err := a.Authenticate(t.Context(), id.token())
			refused(t, err, "UNAVAILABLE", "keys are unavailable")
			if f := a.Failures(); len(f) != 1 || !strings.Contains(f[0].Err.Error(), want) {
				t.Errorf("got %+v, want %q", f, want)
			}
		})
	}
}

func TestUnusableKeyDoesNotSpoilItsSet(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := newIssuer(t, "k1")
		accepted(t, newProvider(`{"kty": "AKP", "kid": "k1"}`, `7`, id.jwk).open(t), id.token())
	})
}

func TestCloseReleasesWaitingRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := newProvider()
		p.delay = time.Hour
		a := p.open(t)
		time.AfterFunc(time.Second, a.Close)
		_, err := a.Authenticate(t.Context(), newIssuer(t, "k1").token())
		refused(t, err, "UNAVAILABLE", "try again")
	})
}

func TestVerifiedTokenEndsWithItsKey(t *testing.T) {
	id := newIssuer(t, "k1")
	for name, c := range map[string]struct {
		keys []string
		down bool
	}{
		"withdrawn":                 {keys: []string{newIssuer(t, "k2").jwk}},
		"replaced under its kid":    {keys: []string{newIssuer(t, "k1").jwk}},
		"all withdrawn":             {},
		"withdrawn, then an outage": {keys: []string{newIssuer(t, "k2").jwk}, down: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := newProvider(id.jwk)
				a, token := p.open(t), id.token()
				accepted(t, a, token)
				p.publish(c.keys...)
				time.Sleep(time.Minute + time.Second)
				p.locked(func() { p.down = c.down })
				_, err := a.Authenticate(t.Context(), token)
				refused(t, err, "UNAUTHENTICATED", "sign")
			})
		})
	}
}

func TestTokenIsVerifiedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		id := newIssuer(t, "k1")
		p := newProvider(id.jwk)
		a, token := p.open(t), id.token()
		accepted(t, a, token)
		p.publish(newIssuer(t, "k2").jwk, id.jwk)
		time.Sleep(time.Minute + time.Second)
		// Parsing a token allocates over 70 objects. AllocsPerRun does not count its first call, so that does nothing.
		warm := false
		n := testing.AllocsPerRun(1, func() {
			if warm {
				_, _ = a.Authenticate(t.Context(), token)
			}
			warm = true
		})
		if n > 10 {
			t.Errorf("%v allocations for a known token after a fetch", n)
		}
	})
}
