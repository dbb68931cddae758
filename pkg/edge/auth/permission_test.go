package auth_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

func TestGrantIsARoleAndPermissions(t *testing.T) {
	for text, want := range map[string]string{
		"viewer": "viewer", "viewer+refund": "viewer+refund", "submitter+refund+ban+refund": "submitter+ban+refund",
		"refund": "", "+refund": "", "none+refund": "", "viewer+": "", "viewer+Refund": "", "viewer +refund": "", "viewer+a b": "",
	} {
		role, permissions, err := auth.ParseGrant(text)
		got := auth.Principal{Role: role, Permissions: permissions}.Grant()
		if (err != nil) != (want == "") || err == nil && got != want {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
}

func TestWhoHasAPermission(t *testing.T) {
	for p, want := range map[auth.Principal]bool{
		{Role: auth.Viewer, Permissions: "ban+refund"}: true,
		{Role: auth.Admin}: true,
		{Role: auth.Submitter, Kind: auth.KindSchedule}:     true,
		{Role: auth.Operator}:                               false,
		{Role: auth.Viewer, Permissions: "refund.all+fund"}: false,
		{Name: "an end user", Permissions: "refund"}:        false,
	} {
		if p.HasPermission("refund") != want {
			t.Errorf("%v: want %v", p, want)
		}
	}
}

func TestKeyGrantsPermissions(t *testing.T) {
	key, line, err := auth.NewKeyWithGrant("sam", "viewer+refund+ban")
	file := filepath.Join(t.TempDir(), "keys")
	if err == nil {
		err = os.WriteFile(file, []byte(line), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	a, err := auth.New(auth.Config{KeyFile: file})
	if err != nil {
		t.Fatal(err)
	}
	defer a.Close()
	if p, err := a.Authenticate(t.Context(), auth.Credentials{APIKey: []string{key}}); err != nil || p.Grant() != "viewer+ban+refund" {
		t.Errorf("got %v, %v", p, err)
	}
	if _, _, err := auth.NewKeyWithGrant("sam", "viewer+x\nmallory admin"); err == nil {
		t.Error("a permission can add a line to the key file")
	}
}
