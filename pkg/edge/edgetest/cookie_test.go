package edgetest_test

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func exchange(t *testing.T, method, url, body string, headers ...string) (status int, _ http.Header) {
	t.Helper()
	request, _ := http.NewRequestWithContext(t.Context(), method, url, strings.NewReader(body))
	for i := 0; i < len(headers); i += 2 {
		request.Header.Set(headers[i], headers[i+1])
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		t.Fatal(err)
	}
	defer response.Body.Close()
	return response.StatusCode, response.Header
}

func TestCookieIsSentOnlyWithFreshSuccess(t *testing.T) {
	setCookie := func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
		if err := edge.SetCookie(ctx, &http.Cookie{Name: "s", Value: "1"}); err != nil {
			return nil, err
		}
		return next(ctx, in)
	}
	shared := func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Cache-Control", "public, max-age=60")
			w.Header().Set("Cdn-Cache-Control", "max-age=60")
			if err := edge.SetCookie(r.Context(), &http.Cookie{Name: "s", Value: r.FormValue("v")}); err != nil {
				edge.WriteError(w, r, err)
			}
		})
	}
	e := edgetest.Start(t, edgetest.Config{
		Runner: newGame(t), Edge: edge.Config{Interceptors: []grpc.UnaryServerInterceptor{setCookie}},
		Services: withRoutes(service.Route{Pattern: "GET /shared", Public: true, Handler: shared}),
	})
	const cookie, player = "[s=1; Path=/; HttpOnly; Secure; SameSite=Lax]", `{"id":"a","username":"ann"}`
	for _, c := range []struct{ method, path, body, key, want string }{
		{"POST", "/v1/players", player, "first", "200 " + cookie},
		{"POST", "/v1/players", player, "first", "200 []"},
		{"POST", "/v1/players", player, "second", "409 []"},
		{"GET", "/v1/players/a", "", "read", "200 " + cookie},
		{"GET", "/shared?v=1", "", "read", "200 " + cookie},
		{"GET", "/shared?v=" + url.QueryEscape("1; Domain=example.com"), "", "read", "500 []"},
		{"GET", "/shared?v=" + strings.Repeat("1", 1<<10), "", "read", "500 []"},
	} {
		status, h := exchange(t, c.method, e.URL()+c.path, c.body, "Idempotency-Key", c.key)
		isStored := !strings.Contains(h.Get("Cache-Control"), "no-store") || h.Get("Cdn-Cache-Control") != ""
		if got := fmt.Sprint(status, " ", h["Set-Cookie"]); got != c.want || h["Set-Cookie"] != nil && isStored {
			t.Errorf("%s %.40s with the key %s: got %s and %v, want %s", c.method, c.path, c.key, got, h, c.want)
		}
	}
	for _, conn := range []grpc.ClientConnInterface{e.GRPC(), e.WebSocket(), e.Connect()} {
		_, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "a"})
		if err == nil || !strings.Contains(err.Error(), "cannot carry") {
			t.Errorf("%T: %v", conn, err)
		}
	}
}

// The edge has no Authenticator, and allows every origin and one by name.
func TestCookieIdentifiesOnlyOwnAndListedPages(t *testing.T) {
	whoami := func(txn.Runner) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			user, _ := auth.PrincipalFrom(r.Context())
			w.Header().Set("User", user.Name)
		})
	}
	services := withRoutes(service.Route{Pattern: "/me", EndUsers: true, Handler: whoami},
		service.Route{Pattern: "/login", Anonymous: true, Handler: whoami}, service.Route{Pattern: "/staff", Handler: whoami})
	services[0].Open = func(service.Host) (service.Opened, error) {
		verify := func(_ context.Context, token string) (string, time.Time, error) {
			codes := map[string]errcode.Code{"revoked": errcode.NotFound, "outage": errcode.Unavailable}
			if code := codes[token]; code != 0 {
				return "", time.Time{}, txn.Errorf(code, "on purpose")
			}
			return token, time.Now().Add(time.Hour), nil
		}
		return service.Opened{Tokens: &service.Tokens{Issuer: "own", Cookies: []string{"s"}, Verify: verify}}, nil
	}
	const listed, other = "https://page.example", "https://other.example"
	server, err := edge.NewServer(edge.Config{AllowedOrigins: []string{"*", listed}}, newPlayers(t), services...)
	if err != nil {
		t.Fatal(err)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- server.Run(t.Context()) }()
	t.Cleanup(func() { <-stopped })
	<-server.Ready()
	own := "http://" + server.HTTPAddr()

	for _, c := range []struct{ path, cookie, origin, site, want string }{
		{"/me", `bad"=; s=ann`, "", "", "200 own|ann"},
		{"/me", "s=ann", own, "", "200 own|ann"},
		{"/me", "s=ann", own, "same-origin", "200 own|ann"},
		{"/me", "s=ann", "", "none", "200 own|ann"},
		{"/me", "s=ann", listed, "cross-site", "200 own|ann"},
		{"/me", "s=ann", other, "", "401 "},
		{"/me", "s=ann", "null", "", "401 "},
		{"/me", "s=ann", "", "cross-site", "401 "},
		{"/me", "s=ann", own, "same-site", "401 "},
		{"/me", "t=ann", "", "", "401 "},
		{"/me", "s=revoked", "", "", "401 "},
		{"/login", "s=revoked", "", "", "200 "},
		{"/login", "s=outage", "", "", "503 "},
		{"/staff", "s=ann", "", "", "403 "},
		{"/staff", "", "", "", "401 "},
	} {
		for _, method := range []string{http.MethodGet, http.MethodPost} {
			status, h := exchange(t, method, own+c.path, "", "Cookie", c.cookie, "Origin", c.origin, "Sec-Fetch-Site", c.site)
			if got := fmt.Sprint(status, " ", h.Get("User")); got != c.want {
				t.Errorf("%s %+v: got %s", method, c, got)
			}
		}
	}
	if status, _ := exchange(t, http.MethodGet, own+"/login", "", "Cookie", "s=ann", "Authorization", "Bearer ann"); status != 401 {
		t.Errorf("a bearer token of an issuer without a prefix got %d", status)
	}
	for origin, opens := range map[string]bool{own: true, other: false} {
		ws, _, err := websocket.Dial(t.Context(), own+edge.SocketPath, &websocket.DialOptions{ //nolint:bodyclose // Dial closes it
			Subprotocols: []string{"rkcy.edge.v1.json"}, HTTPHeader: http.Header{"Cookie": {"s=ann"}, "Origin": {origin}},
		})
		if err == nil {
			_ = ws.CloseNow()
		}
		if (err == nil) != opens {
			t.Errorf("a WebSocket from %s: %v", origin, err)
		}
	}
}

func TestDevelopmentTokenNeedsTheKeyIfAServiceHasItsOwn(t *testing.T) {
	services := withRoutes()
	services[0].Open = func(service.Host) (service.Opened, error) {
		verify := func(context.Context, string) (string, time.Time, error) { return "", time.Time{}, nil }
		return service.Opened{Tokens: &service.Tokens{Issuer: "own", Prefix: "own_", Verify: verify}}, nil
	}
	issuer := devtoken.New()
	issuer.Mode = devtoken.Development
	server, err := edge.NewServer(edge.Config{Authenticator: issuer}, newPlayers(t), services...)
	if err != nil {
		t.Fatal(err)
	}
	stopped := make(chan error, 1)
	go func() { stopped <- server.Run(t.Context()) }()
	t.Cleanup(func() { <-stopped })
	<-server.Ready()
	for key, want := range map[string]int{"": http.StatusUnauthorized, issuer.Key(): http.StatusOK} {
		status, _ := exchange(t, http.MethodPost, "http://"+server.HTTPAddr()+devtoken.Path, `{"user":"own|ann"}`, "X-Api-Key", key)
		if status != want {
			t.Errorf("with the key %q: status %d, want %d", key, status, want)
		}
	}
}
