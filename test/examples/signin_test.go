package examples

import (
	"context"
	"crypto/ed25519"
	"encoding/base64"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/golang-jwt/jwt/v5"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/tool/devpostgres"
	"github.com/rocketcycle/rocketcycle/test/internal/programtest"
)

// One provider hosts two issuers, /a and /b, with a common key set. It is down when the platform starts.
func TestSignInWithTwoIssuers(t *testing.T) {
	public, private, err := ed25519.GenerateKey(nil)
	if err != nil {
		t.Fatal(err)
	}
	var up atomic.Bool
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch issuer, discovery := strings.CutSuffix(r.URL.Path, "/.well-known/openid-configuration"); {
		case !up.Load():
			w.WriteHeader(http.StatusBadGateway)
		case discovery:
			_, _ = fmt.Fprintf(w, `{"issuer": %q, "jwks_uri": %q}`, "http://"+r.Host+issuer, "http://"+r.Host+"/keys")
		default:
			_, _ = fmt.Fprintf(w, `{"keys": [{"kty": "OKP", "crv": "Ed25519", "x": %q}]}`, base64.RawURLEncoding.EncodeToString(public))
		}
	}))
	t.Cleanup(provider.Close)
	a, b := provider.URL+"/a", provider.URL+"/b"

	s := programtest.NewBareServers(t)
	s.Configure(fmt.Sprintf(`edge:
  auth:
    issuers: [{url: %q}, {url: %q, name: b, roles: {sre: viewer}}]
  callers: [{caller: "user:b|limited", rate: 1}]
`, a, b))
	s.DSN = devpostgres.Test(t).NewDatabase(t)
	s.Prepare()
	programtest.RPG(t, s.Env(), "run", "--role", "edge", "-f", s.File, "--set", "edge.auth.issuers.url="+a).
		Want(t, 2, `has no element "url"`)
	p := s.Start()
	c := p.Client()
	as := func(issuer, subject, role string) context.Context {
		token, err := jwt.NewWithClaims(jwt.SigningMethodEdDSA, jwt.MapClaims{
			"iss": issuer, "sub": subject, "role": role, "aud": s.Name + ".dev", "exp": time.Now().Add(time.Hour).Unix(),
		}).SignedString(private)
		if err != nil {
			t.Fatal(err)
		}
		return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
	}
	read := func(ctx context.Context) codes.Code {
		_, err := c.ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "first"})
		return status.Code(err)
	}
	first, second := as(a, "1001", ""), as(b, "1001", "")

	if code := read(first); code != codes.Unavailable {
		t.Errorf("while the issuer is down: %v, want Unavailable", code)
	}
	awaitStatus := func(code int, text string) {
		t.Helper()
		testkit.Eventually(t, "status shows "+text, func() error {
			r := programtest.RPG(t, s.Env(), "status", "-f", s.File)
			if r.Code != code || !strings.Contains(strings.Join(strings.Fields(r.Stdout), " "), text) {
				return errors.New(r.Stdout + r.Stderr)
			}
			return nil
		})
	}
	awaitStatus(1, "cannot fetch the keys of the issuer "+a)
	if log := p.Log(); !strings.Contains(log, "HTTP status 502") {
		t.Errorf("the failed fetch is not in the log:\n%s", log)
	}
	up.Store(true)
	awaitStatus(0, "")

	// Both users send the same idempotency key.
	for id, user := range map[string]struct {
		ctx  context.Context
		name string
	}{"first": {first, a + "|1001"}, "second": {second, "b|1001"}} {
		ctx := metadata.AppendToOutgoingContext(user.ctx, "idempotency-key", "create")
		player, err := c.CreatePlayer(ctx, &rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: id, Username: id + "01"}})
		if err != nil || player.GetId() != id || player.GetOwner() != user.name {
			t.Fatalf("got %v, %v; want the player %s of %s", player, err, id, user.name)
		}
	}
	if _, err := c.DeletePlayer(second, &rpgv1.DeletePlayerRequest{Id: "first"}); status.Code(err) != codes.NotFound {
		t.Errorf("a user deletes the player of its namesake: %v, want NotFound", err)
	}
	for who, c := range map[string]struct {
		got, want codes.Code
	}{
		"the owner":                    {read(first), codes.OK},
		"its namesake":                 {read(second), codes.NotFound},
		"a crafted subject":            {read(as(b, a+"|1001", "")), codes.NotFound},
		"staff of b":                   {read(as(b, "2", "sre")), codes.OK},
		"a role of b in a token of a":  {read(as(a, "2", "sre")), codes.NotFound},
		"an issuer that is not listed": {read(as(provider.URL+"/c", "1001", "")), codes.Unauthenticated},
	} {
		if c.got != c.want {
			t.Errorf("%s reads the player: %v, want %v", who, c.got, c.want)
		}
	}
	testkit.Eventually(t, "a user reaches its limit", func() error {
		if code := read(as(a, "limited", "")); code != codes.NotFound {
			t.Fatalf("its namesake gets %v", code)
		}
		// On a busy machine, the pause between two checks alone would keep the user below its rate.
		for range 20 {
			if read(as(b, "limited", "")) == codes.ResourceExhausted {
				return nil
			}
		}
		return errors.New("no request was refused")
	})
}
