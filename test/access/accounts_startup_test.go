package access

import (
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/server"
	"github.com/rocketcycle/rocketcycle/pkg/accounts"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
)

func TestAccountsAreCheckedAtStartup(t *testing.T) {
	t.Setenv(accounts.EnvKeyFile, "")
	var app platform.Application
	accounts.Add(&app, accounts.Config{NamesOnly: true})
	authenticating := dispatch.Config{Authenticator: devtoken.New()}
	for want, cfg := range map[string]server.Config{
		"there is no key":              {Config: authenticating},
		"another issuer has that name": {Config: authenticating, DevelopmentDir: t.TempDir(), IssuerNames: []string{"account"}},
	} {
		s, err := server.New(cfg, app.Services...)
		if err == nil {
			s.Close()
		}
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	s, err := server.New(server.Config{DevelopmentDir: t.TempDir()}, app.Services...)
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()
	if !s.HasOnlyTokens() {
		t.Error("without edge.auth, the accounts' tokens do not make the edge authenticate")
	}
}
