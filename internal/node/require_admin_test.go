package node

import (
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
)

func TestRequireAdminRejectsLowerRolesAndMissingKeys(t *testing.T) {
	admin, adminLine, _ := auth.NewKey("ada", auth.Admin)
	operator, operatorLine, _ := auth.NewKey("otto", auth.Operator)
	keys := filepath.Join(t.TempDir(), "keys")
	if err := os.WriteFile(keys, []byte(adminLine+"\n"+operatorLine+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		file, key string
		allowed   bool
	}{{keys, admin, true}, {keys, operator, false}, {keys, "", false}, {keys + ".missing", admin, false}, {"", "", true}} {
		r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
		if c.key != "" {
			r.Header.Set("X-Api-Key", c.key)
		}
		file := &platformv1.File{Edge: &platformv1.Edge{Auth: &platformv1.Auth{Keys: &c.file}}}
		err := Config{Platform: platformfile.Config{File: file}}.RequireAdmin(r)
		if (err == nil) != c.allowed {
			t.Errorf("%+v: got the error %v", c, err)
		}
	}
}

func TestRequireAdminWantsTheDevelopmentKey(t *testing.T) {
	issuer := devtoken.New()
	issuer.Mode = devtoken.Development
	cfg := Config{Platform: platformfile.Config{File: &platformv1.File{}}, DevTokens: issuer}
	r := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/", nil)
	if cfg.RequireAdmin(r) == nil {
		t.Error("a caller without credentials is an admin")
	}
	r.Header.Set("X-Api-Key", issuer.Key())
	if err := cfg.RequireAdmin(r); err != nil {
		t.Error(err)
	}
}
