package edge

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/node"
	"github.com/rocketcycle/rocketcycle/pkg/service"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/test/internal/nodetest"
	"github.com/rocketcycle/rocketcycle/test/internal/rpgtest"
)

// The players serve as sessions.
func TestOwnTokensAloneAuthenticate(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	cfg := node.Config{
		Application: rpgtest.Application(), Platform: w.Config, Roles: node.AllRoles(), Portal: node.PortalConfig{HTTP: "127.0.0.1:0"},
		ErrWithoutTokens: errors.New("nobody is authenticated"),
	}
	cfg.Roles.Portal = true
	if _, err := node.New(cfg); !errors.Is(err, cfg.ErrWithoutTokens) {
		t.Fatalf("without tokens: %v", err)
	}

	var runner txn.Runner
	cfg.Application.Services[0].Open = func(host service.Host) (service.Opened, error) {
		runner = host.Runner
		verify := func(ctx context.Context, token string) (string, time.Time, error) {
			result, err := host.Runner.Run(ctx, rpgv1.PlayerRead(token).Step)
			if err == nil && result.ID != (txn.ID{}) {
				t.Errorf("the session was read in transaction %v", result.ID)
			}
			return token, host.Now().Add(time.Hour), err
		}
		return service.Opened{Tokens: &service.Tokens{Issuer: "own", Prefix: "s_", Verify: verify}}, nil
	}
	log, err := os.Create(filepath.Join(t.TempDir(), "log"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = log.Close() })
	cfg.Logger = slog.New(slog.NewTextHandler(io.MultiWriter(t.Output(), log), nil))
	n, _ := nodetest.StartNode(t, cfg)
	if text, _ := os.ReadFile(log.Name()); !strings.Contains(string(text), "the portal and the admin API refuse everyone") {
		t.Error("the log does not say that nobody is staff")
	}
	check := func(addr, path, token string, want int) {
		t.Helper()
		request, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+addr+path, strings.NewReader("{}"))
		request.Header.Set("Content-Type", "application/json")
		if token != "" {
			request.Header.Set("Authorization", "Bearer "+token)
		}
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			t.Fatal(err)
		}
		defer response.Body.Close()
		if response.StatusCode != want {
			t.Errorf("%s with the token %q: got %s, want %d", path, token, response.Status, want)
		}
	}
	change := func(step txn.TypedStep[*rpgv1.Player]) {
		t.Helper()
		if _, err := txn.Do(t.Context(), runner, step); err != nil {
			t.Fatal(err)
		}
	}
	const api, portal = "/rkcy.admin.v1.ClusterService/ListNodes", "/rkcy.admin.v1.PortalService/GetPortal"
	change(rpgv1.PlayerCreate(&rpgv1.Player{Id: "s_ann", Username: "annabel"}))
	check(n.HTTPAddr(), api, "", http.StatusUnauthorized)
	check(n.HTTPAddr(), api, "s_ann", http.StatusForbidden)
	check(n.PortalAddr(), portal, "", http.StatusUnauthorized)
	check(n.PortalAddr(), portal, "s_ann", http.StatusUnauthorized)
	change(rpgv1.PlayerDelete("s_ann"))
	check(n.HTTPAddr(), api, "s_ann", http.StatusUnauthorized)
}

// A tunnel without a certificate would let any local process bypass the tokens.
func TestSeparateProcessorAssumesOwnTokens(t *testing.T) {
	t.Parallel()
	w := rpgtest.NewPlatform(t)
	app := rpgtest.Application()
	app.Services[0].Open = func(service.Host) (service.Opened, error) {
		return service.Opened{}, errors.New("only an edge may open a service")
	}
	for _, development := range []*devtoken.Issuer{nil, devtoken.New()} {
		n, stop := nodetest.StartNode(t, node.Config{
			Application: app, Platform: w.Config, Roles: node.Roles{Processor: true}, DevTokens: development,
		})
		if addr := n.Peers().TunnelAddr(); (addr != "") != (development != nil) {
			t.Errorf("with development mode %t, the tunnel is at %q", development != nil, addr)
		}
		stop()
	}
}
