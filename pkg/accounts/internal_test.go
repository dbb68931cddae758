package accounts

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
	"unicode/utf8"

	"github.com/golang-jwt/jwt/v5"
	"github.com/trustelem/zxcvbn/frequency"

	"github.com/rocketcycle/rocketcycle/pkg/mail"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func openInProduction(cfg Config) (service.Opened, error) {
	return open(service.Host{Now: time.Now}, cfg, "app", mail.New(mail.Config{}))
}

func TestSettingsAreCheckedAtStartup(t *testing.T) {
	key, empty := filepath.Join(t.TempDir(), "key"), filepath.Join(t.TempDir(), "empty")
	if err := errors.Join(createKey(key), os.WriteFile(empty, nil, 0o600)); err != nil {
		t.Fatal(err)
	}
	send, google := func(context.Context, Mail) error { return nil }, Google("id", key)
	for _, c := range []struct {
		cfg             Config
		publicURL, want string
	}{
		{Config{}, "https://app.example", "NamesOnly"},
		{Config{NamesOnly: true}, "", ""},
		{Config{Send: send}, "", "set PUBLIC_URL"},
		{Config{Send: send}, "app.example", "not an absolute address"},
		{Config{Send: send}, "https://app.example", ""},
		{Config{Send: send, LinkURL: "http://localhost:11370/"}, "", "no user can open"},
		{Config{Send: send}, "http://localhost:11370", ""},
		{Config{NamesOnly: true, MaxLoginAge: 30}, "", "MaxLoginAge"},
		{Config{NamesOnly: true, Providers: []Provider{google}}, "", "set PUBLIC_URL"},
		{Config{NamesOnly: true, Providers: []Provider{google}}, "https://app.example", ""},
		{Config{Providers: []Provider{google, google}}, "", "two providers"},
		{Config{Providers: []Provider{Google("id", "")}}, "", "a file with the client's secret"},
		{Config{Providers: []Provider{Google("id", key+".missing")}}, "", "reading the client's secret"},
		{Config{Providers: []Provider{Google("id", empty)}}, "", "must have the client's secret"},
		{Config{Providers: []Provider{{Name: "plain", Issuer: "http://id.example"}}}, "", "https"},
	} {
		t.Setenv(envPublicURL, c.publicURL)
		c.cfg.KeyFile = key
		if _, err := openInProduction(c.cfg); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%+v with %q: got %v, want %q", c.cfg, c.publicURL, err, c.want)
		}
	}
}

func TestTokenIsMeantForOneAudience(t *testing.T) {
	keys, now := [][]byte{[]byte("shared")}, time.Now()
	production := &accessTokens{keys: keys, now: time.Now, audience: "production", started: now}
	token, _ := (&accessTokens{keys: keys, audience: "staging"}).issue("ann", "1", now.Add(accessLifetime))
	if _, err := production.parse(token); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("a token of another environment: %v", err)
	}
	old, _ := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"sub": "ann", "exp": now.Add(accessLifetime).Unix()}).
		SignedString(keys[0])
	if _, err := production.parse(old); err != nil {
		t.Errorf("a token without an audience during an upgrade: %v", err)
	}
	production.started = now.Add(-upgradeTime)
	if _, err := production.parse(old); err == nil {
		t.Error("a token without an audience is accepted for good")
	}
}

func TestProviderIsAuthoritativeOnlyAsConfigured(t *testing.T) {
	google := &provider{Provider: Google("id", "")}
	other := &provider{Provider: Provider{Issuer: "https://id.example", Authoritative: []string{"Müller.example"}}}
	for _, c := range []struct {
		p    *provider
		c    claims
		want bool
	}{
		{google, claims{Email: "ann@GMail.com", EmailVerified: true}, true},
		{google, claims{Email: "ann@gmail.com", EmailVerified: false}, false},
		{google, claims{Email: "ann@example.com", EmailVerified: true}, false},
		{google, claims{Email: "ann@example.com", EmailVerified: true, HostedDomain: "example.com"}, true},
		{other, claims{Email: "ann@example.com", EmailVerified: true, HostedDomain: "example.com"}, false},
		{other, claims{Email: "ann@xn--mller-kva.example", EmailVerified: "true"}, true},
		{other, claims{Email: "ann@müller.example", EmailVerified: "false"}, false},
		{other, claims{Email: "ann@sub.müller.example", EmailVerified: true}, false},
		{other, claims{Email: "ａnn@müller.example", EmailVerified: true}, false},
	} {
		if got := c.p.inputOf("1", c.c).GetAuthoritative(); got != c.want {
			t.Errorf("%s with %+v: %t", c.p.Issuer, c.c, got)
		}
	}
}

func TestDevelopmentFollowsThePortAndTheProject(t *testing.T) {
	s := &server{host: service.Host{DevelopmentDir: "."}, project: "1"}
	r := httptest.NewRequest(http.MethodPost, "http://localhost:4711/auth/signup", nil)
	if got := s.pageFor(r); got != "http://localhost:4711/" {
		t.Errorf("the page is %s", got)
	}
	r.AddCookie(&http.Cookie{Name: (&server{host: s.host, project: "2"}).cookieName(refreshCookie), Value: "of another project"})
	r.AddCookie(&http.Cookie{Name: refreshCookie, Value: "of version 0.1.0"})
	if got := s.cookie(r, refreshCookie); got != "of version 0.1.0" {
		t.Errorf("the cookie is that %s", got)
	}
	if got := (&server{}).pageFor(r); got != "" {
		t.Errorf("in production, the request has chosen the page %s", got)
	}
}

func TestProductionNeedsKeys(t *testing.T) {
	t.Setenv(EnvKeyFile, "")
	file, key := filepath.Join(t.TempDir(), "accounts.key"), strings.Repeat("k", minKeyLength)
	for _, cfg := range []Config{{}, {KeyFile: file}} {
		if _, err := openInProduction(cfg); err == nil || !strings.Contains(err.Error(), "openssl rand") {
			t.Errorf("%+v: %v", cfg, err)
		}
	}
	t.Setenv(EnvKeyFile, file)
	for text, valid := range map[string]bool{
		"": false, "short\n": false, key + "\n# this is the key of last year's release\n": false, key + "\r\n\r\n" + key: true,
	} {
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := openInProduction(Config{NamesOnly: true}); (err == nil) != valid || err != nil && strings.Contains(err.Error(), key) {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestKeysCanBeRotated(t *testing.T) {
	tokensWith := func(keys ...[]byte) *accessTokens { return &accessTokens{keys: keys, now: time.Now} }
	old, next := []byte("old"), []byte("next")
	token, err := tokensWith(old, next).issue("ann", "1", time.Now().Add(time.Hour))
	if err != nil || !strings.HasPrefix(token, accessPrefix()) {
		t.Fatal(token, err)
	}
	if got, err := tokensWith(next, old).parse(token); err != nil || got.account != "ann" {
		t.Errorf("after the keys have changed places: %v, %v", got, err)
	}
	if _, err := tokensWith(next).parse(token); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("after the old key has been removed: %v", err)
	}
}

func TestCommonPasswordsAreRefused(t *testing.T) {
	n := 0
	for _, password := range frequency.FrequencyLists["passwords"] {
		if utf8.RuneCountInString(password) < minPasswordLength {
			continue
		}
		n++
		if n%100 == 0 && checkNewPassword("password", password) == nil {
			t.Errorf("%q is accepted", password)
		}
	}
	if n < 3000 {
		t.Errorf("the list has only %d passwords that are long enough", n)
	}
	// These are common too, but on none of the lists.
	for _, password := range []string{
		"987654321", "0987654321", "123123123", "12341234", "12121212", "19871987", "abcdefgh", "lkjhgfdsa", "PasswordPassword",
		"29021996", "12251990", "19901225",
	} {
		if checkNewPassword("password", password) == nil {
			t.Errorf("%q is accepted", password)
		}
	}
}

func TestHashNamesItsParameters(t *testing.T) {
	want := fmt.Sprintf("$argon2id$v=19$m=%d,t=%d,p=1$", argonMemoryKiB, argonPasses)
	if hash := hashPassword("a"); !strings.HasPrefix(hash, want) || hash == hashPassword("a") || passwordMatches("", "") {
		t.Errorf("the hash is %s", hash)
	}
}

func TestFloodDelaysOtherLanesLittle(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const took = 40 * time.Millisecond
		q := newHashQueue(2)
		run := func(l lane) (time.Duration, error) {
			began := time.Now()
			err := q.run(t.Context(), l, func() error { return nil }, func() { time.Sleep(took) })
			return time.Since(began), err
		}
		var flood sync.WaitGroup
		began := time.Now()
		for range 2 * crowded {
			flood.Go(func() { _, _ = run(lane{address: "attacker"}) })
		}
		synctest.Wait()
		if wait, err := run(lane{address: "user"}); err != nil || wait > 4*took {
			t.Errorf("during a flood from one address: %v, %v", wait, err)
		}
		flood.Wait()
		if total := time.Since(began); total < 2*crowded*took || total > 3*crowded*took {
			t.Errorf("%d hashes, and as many rests, have taken %v", crowded, total)
		}
		for n := range 2 * full {
			flood.Go(func() { _, _ = run(lane{address: fmt.Sprint(n)}) })
		}
		synctest.Wait()
		if wait, err := run(lane{address: "user", known: true}); err != nil || wait > 6*took {
			t.Errorf("a known device during a flood from many addresses: %v, %v", wait, err)
		}
		flood.Wait()
		time.Sleep(took)
		if q.waiting != 0 || len(q.lanes) != 0 {
			t.Errorf("%d requests and %d lanes are left", q.waiting, len(q.lanes))
		}
	})
}

func TestTagsCannotFloodAMailbox(t *testing.T) {
	m := newMailer(service.Host{Now: time.Now, DevelopmentDir: "."}, mail.New(mail.Config{}), nil)
	admitted := 0
	for n := range 100 {
		if m.admit(fmt.Sprintf("Ann+%d@example.com", n)) == nil {
			admitted++
		}
	}
	if admitted != floodRate().burst || m.admit("ann@example.com") != nil || m.admit("bob+1@example.com") != nil {
		t.Errorf("%d mails are admitted, or other mailboxes are affected", admitted)
	}
}

func TestRequestDoesNotWaitUntilItsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, admit := newHashQueue(2), func() error { return nil }
		go func() { _ = q.run(t.Context(), lane{}, admit, func() { time.Sleep(20 * time.Second) }) }()
		synctest.Wait()
		if err := q.run(t.Context(), lane{}, admit, func() {}); err == nil {
			t.Error("a request has begun to hash after 20 of its 30 seconds")
		}
		time.Sleep(time.Minute)
	})
}

func TestRefreshTokensAreRandom(t *testing.T) {
	seen := map[string]bool{}
	for range 100 {
		token := newRefreshToken()
		for _, secret := range []string{token.family, token.secret} {
			if bits := 5 * len(secret); bits < 128 || seen[secret] { // it is in base32
				t.Fatalf("%q is too short, or has been generated before", secret)
			}
			seen[secret] = true
		}
	}
}
