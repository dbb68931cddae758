package kafka

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/confluentinc/confluent-kafka-go/v2/kafka"
	"github.com/golang-jwt/jwt/v5"
)

// tokenHolder keeps the last token or failure that it was given.
type tokenHolder struct{ atomic.Value }

func (h *tokenHolder) SetOAuthBearerToken(t kafka.OAuthBearerToken) error {
	h.Store(t.TokenValue)
	return nil
}

func (h *tokenHolder) SetOAuthBearerTokenFailure(text string) error {
	h.Store(text)
	return nil
}

func (h *tokenHolder) SetSaslCredentials(_, password string) error {
	h.Store(password)
	return nil
}

func TestClientsShareTokensThroughAnOutageOfTheIssuer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var down atomic.Bool
		issued := 0
		fetch := func(ctx context.Context) (string, time.Time, error) {
			if down.Load() {
				<-ctx.Done()
				return "", time.Time{}, errors.New("down")
			}
			issued++
			return fmt.Sprint(issued), time.Now().Add(2 * time.Minute), nil
		}
		cfg := Config{Security: Security{Mechanism: mechanismOAuth, Token: fetch, Tokens: &TokenCache{}}}.WithDefaults()
		var clients []*tokenHolder
		for _, step := range []struct {
			down    bool
			seconds time.Duration
			want    string
		}{{false, 0, "1"}, {false, 70, "2"}, {true, 50, "2"}, {true, 90, "down"}, {false, 20, "3"}} {
			down.Store(step.down)
			time.Sleep(step.seconds * time.Second)
			for range 2 {
				clients = append(clients, &tokenHolder{})
				t.Cleanup(cfg.renewCredentials(clients[len(clients)-1]))
			}
			time.Sleep(time.Second)
			for i, c := range clients {
				if got := c.Load(); got != step.want {
					t.Errorf("%+v: client %d has %v", step, i, got)
				}
			}
		}
	})
}

func TestRejectedTokensAreReplacedWithGrowingPauses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var issued atomic.Int32
		fetch := func(context.Context) (string, time.Time, error) {
			return fmt.Sprint(issued.Add(1)), time.Now().Add(time.Hour), nil
		}
		cfg := Config{Security: Security{Mechanism: mechanismOAuth, Token: fetch}}.WithDefaults()
		t.Cleanup(cfg.renewCredentials(&tokenHolder{}))
		reject := func(d time.Duration) int32 {
			before := issued.Load()
			for start := time.Now(); time.Since(start) < d; time.Sleep(100 * time.Millisecond) {
				cfg.Security.Tokens.observe(kafka.NewError(kafka.ErrAuthentication, "invalid_token", false))
			}
			return issued.Load() - before
		}
		time.Sleep(time.Minute)
		if n := reject(10 * time.Minute); n < 10 || n > 15 {
			t.Errorf("%d tokens were requested in 10 minutes", n)
		}
		time.Sleep(time.Hour)
		if n := reject(10 * time.Second); n != 2 {
			t.Errorf("after a token that was accepted, %d were requested in 10 s, want 2", n)
		}
	})
}

func TestLifetimeOfTokenIsNotAssumed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		now := time.Now()
		short, err := jwt.NewWithClaims(jwt.SigningMethodHS256, jwt.MapClaims{"exp": now.Unix() + 60}).SignedString([]byte("key"))
		if err != nil {
			t.Fatal(err)
		}
		for _, stated := range []time.Time{{}, now.Add(time.Hour)} {
			var cache TokenCache
			err := cache.refresh(t.Context(), func(context.Context) (string, time.Time, error) { return short, stated, nil })
			if got := cache.load().due.Sub(now); err != nil || got != 30*time.Second {
				t.Errorf("with the stated expiry %v, the token is replaced after %v (%v)", stated, got, err)
			}
		}

		fetch := func(context.Context) (string, time.Time, error) {
			if time.Since(now) > 0 {
				return "", time.Time{}, errors.New("down")
			}
			return "opaque", time.Time{}, nil
		}
		client := &tokenHolder{}
		t.Cleanup(Config{Security: Security{Mechanism: mechanismOAuth, Token: fetch}}.WithDefaults().renewCredentials(client))
		time.Sleep(2 * assumedLifetime)
		if got := client.Load(); got != "opaque" {
			t.Errorf("a token that may still be valid was replaced with %q", got)
		}
	})
}

func TestRunningClientGetsChangedPassword(t *testing.T) {
	file := filepath.Join(t.TempDir(), "password")
	synctest.Test(t, func(t *testing.T) {
		client := &tokenHolder{}
		t.Cleanup(Config{Security: Security{Username: "me", PasswordFile: file}}.renewCredentials(client))
		for _, step := range [][2]string{{"old", "old"}, {"", "old"}, {"new\n", "new"}} {
			if err := os.WriteFile(file, []byte(step[0]), 0o600); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * credentialPoll)
			if got := client.Load(); got != step[1] {
				t.Errorf("the file has %q, and the client %q", step[0], got)
			}
		}
	})
}
