package devtoken_test

import (
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func bearer(t *testing.T, i *devtoken.Issuer, p auth.Principal) auth.Credentials {
	t.Helper()
	token, err := i.Token(p)
	if err != nil {
		t.Fatal(err)
	}
	return auth.Credentials{Authorization: []string{"Bearer " + token}}
}

func TestTokenIdentifiesItsPrincipal(t *testing.T) {
	i := devtoken.New()
	for _, want := range []auth.Principal{{Name: "alice"}, {Name: "jürgen", Tenant: "acme", Role: auth.Operator}} {
		want.Kind, want.Expires = auth.KindJWT, time.Unix(time.Now().Unix()+3600, 0)
		if got, err := i.Authenticate(t.Context(), bearer(t, i, want)); err != nil || got != want {
			t.Errorf("got %+v, %v; want %+v", got, err, want)
		}
	}
	for _, bad := range []auth.Principal{
		{}, {Name: "a\nb"}, {Name: "\xff"}, {Name: strings.Repeat("a", 257)}, {Name: "a", Tenant: "\x00"},
	} {
		if _, err := i.Token(bad); txn.CodeOf(err) != errcode.InvalidArgument {
			t.Errorf("%+v: %v", bad, err)
		}
	}
}

func TestOnlyMissingCredentialsMakeAnAdmin(t *testing.T) {
	i := devtoken.New()
	if p, err := i.Authenticate(t.Context(), auth.Credentials{}); txn.CodeOf(err) != errcode.Unauthenticated {
		t.Errorf("outside development mode: %v, %v", p, err)
	}
	i.Mode = devtoken.Open
	if p, err := i.Authenticate(t.Context(), auth.Credentials{}); err != nil || p != (auth.Principal{Role: auth.Admin}) {
		t.Errorf("in development mode: %v, %v", p, err)
	}
	for name, c := range map[string]auth.Credentials{
		"expired":     bearer(t, i, auth.Principal{Name: "alice", Expires: time.Now().Add(-time.Minute)}),
		"another key": bearer(t, devtoken.New(), auth.Principal{Name: "alice"}),
		"empty":       {Authorization: []string{""}},
		"no token":    {Authorization: []string{"Bearer "}},
		"API key":     {APIKey: []string{"rkcy_x"}},
	} {
		if p, err := i.Authenticate(t.Context(), c); txn.CodeOf(err) != errcode.Unauthenticated {
			t.Errorf("%s: %v, %v", name, p, err)
		}
	}
}

func TestForeignCredentialsNameTheirSetting(t *testing.T) {
	for setting, c := range map[string]auth.Credentials{
		"edge.auth.issuers": bearer(t, devtoken.New(), auth.Principal{Name: "alice"}),
		"edge.auth.keys":    {APIKey: []string{"rkcy_x"}},
	} {
		if _, err := devtoken.New().Authenticate(t.Context(), c); err == nil || !strings.Contains(err.Error(), setting) {
			t.Errorf("got %v, want an error that names %s", err, setting)
		}
	}
}

func TestConcurrentProcessesCreateOneKey(t *testing.T) {
	file := filepath.Join(t.TempDir(), "dev.key")
	issuers := make([]*devtoken.Issuer, 8)
	var all sync.WaitGroup
	for n := range issuers {
		all.Go(func() {
			var err error
			issuers[n], err = devtoken.LoadOrCreate(file)
			if err != nil {
				t.Error(err)
			}
		})
	}
	all.Wait()
	if t.Failed() {
		return
	}
	alice := bearer(t, issuers[0], auth.Principal{Name: "alice"})
	for _, i := range issuers {
		if _, err := i.Authenticate(t.Context(), alice); err != nil {
			t.Error(err)
		}
	}
	if info, err := os.Stat(file); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v, %v", info, err)
	}
	if err := os.WriteFile(file, []byte("\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := devtoken.LoadOrCreate(file); err == nil {
		t.Error("an empty key was accepted")
	}
}
