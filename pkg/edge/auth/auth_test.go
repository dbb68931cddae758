package auth_test

import (
	"bytes"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// put replaces a file atomically.
func put(t testing.TB, path, text string) {
	t.Helper()
	if err := os.WriteFile(path+".new", []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := os.Rename(path+".new", path); err != nil {
		t.Fatal(err)
	}
}

func newAuth(t testing.TB, cfg auth.Config) *auth.Authenticator {
	t.Helper()
	a, err := auth.New(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a
}

func newKey(t testing.TB, name string, role auth.Role) (key, line string) {
	t.Helper()
	key, line, err := auth.NewKey(name, role)
	if err != nil {
		t.Fatal(err)
	}
	return key, line + "\n"
}

func bearer(token string) auth.Credentials {
	return auth.Credentials{Authorization: []string{"Bearer " + token}}
}

func refused(t *testing.T, err error, code string, text string) {
	t.Helper()
	if err == nil || errcode.Name(txn.CodeOf(err)) != code || !strings.Contains(err.Error(), text) {
		t.Errorf("got %v, want %s %q", err, code, text)
	}
}

func TestKeys(t *testing.T) {
	file := filepath.Join(t.TempDir(), "keys")
	ci, line1 := newKey(t, "ci", auth.Submitter)
	ops, line2 := newKey(t, "ops", auth.Operator)
	put(t, file, "# who may come in\n\n"+line1+line2+"worker viewer cert:worker.example\nrobot admin cert:spiffe://example/robot\n")
	now := time.Unix(1e9, 0)
	var log bytes.Buffer
	a := newAuth(t, auth.Config{KeyFile: file, Clock: func() time.Time { return now }, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	for _, c := range []struct {
		with auth.Credentials
		want string
	}{
		{auth.Credentials{APIKey: []string{ci}}, "key:ci (submitter)"},
		{bearer(ops), "key:ops (operator)"},
		{auth.Credentials{Authorization: []string{"bearer  " + ops}}, "key:ops (operator)"},
		{auth.Credentials{
			Certificate: &x509.Certificate{Subject: pkix.Name{CommonName: "x"}, DNSNames: []string{"worker.example"}},
		}, "certificate:worker (viewer)"},
		{auth.Credentials{
			Certificate: &x509.Certificate{URIs: []*url.URL{{Scheme: "spiffe", Host: "example", Path: "/robot"}}},
		}, "certificate:robot (admin)"},
		// The certificate may belong to a proxy.
		{auth.Credentials{APIKey: []string{ci}, Certificate: &x509.Certificate{DNSNames: []string{"worker.example"}}},
			"key:ci (submitter)"},
	} {
		if p, err := a.Authenticate(t.Context(), c.with); err != nil || p.String() != c.want {
			t.Errorf("%v: got %v %v, want %s", c.with, p, err, c.want)
		}
	}
	for name, c := range map[string]struct {
		with auth.Credentials
		text string
	}{
		"nothing":         {auth.Credentials{}, "credentials are missing"},
		"other key":       {auth.Credentials{APIKey: []string{ci + "x"}}, "not known"},
		"the hash":        {auth.Credentials{APIKey: []string{strings.Fields(line1)[2]}}, "not known"},
		"empty key":       {auth.Credentials{APIKey: []string{""}}, "not known"},
		"two":             {auth.Credentials{APIKey: []string{ci}, Authorization: []string{"Bearer " + ops}}, "2 times"},
		"basic":           {auth.Credentials{Authorization: []string{"Basic abc"}}, "Bearer TOKEN"},
		"no token":        {auth.Credentials{Authorization: []string{"Bearer "}}, "Bearer TOKEN"},
		"jwt":             {bearer("a.b.c"), "tokens are not accepted"},
		"certificate":     {auth.Credentials{Certificate: &x509.Certificate{DNSNames: []string{"other.example"}}}, "is not known"},
		"certificate, ''": {auth.Credentials{Certificate: &x509.Certificate{}}, "is not known"},
	} {
		_, err := a.Authenticate(t.Context(), c.with)
		refused(t, err, "UNAUTHENTICATED", c.text)
		if t.Failed() {
			t.Fatal(name)
		}
		if strings.Contains(err.Error(), "rkcy_") {
			t.Errorf("%s: error reveals the credentials: %v", name, err)
		}
	}
	// Removing a key from the file revokes it.
	put(t, file, line2)
	now = now.Add(2 * time.Second)
	_, err := a.Authenticate(t.Context(), bearer(ci))
	refused(t, err, "UNAUTHENTICATED", "not known")
	// If the file becomes invalid, the previous keys stay valid.
	put(t, file, "ops boss sha256:00\n")
	now = now.Add(2 * time.Second)
	if _, err := a.Authenticate(t.Context(), bearer(ops)); err != nil {
		t.Error(err)
	}
	if !strings.Contains(log.String(), "boss") || strings.Contains(log.String(), "rkcy_") {
		t.Errorf("log %s", log.String())
	}
}

func TestInvalidKeyFileIsRejected(t *testing.T) {
	key, line := newKey(t, "ci", auth.Submitter)
	for name, c := range map[string]struct{ text, want string }{
		"nothing":           {"# nobody\n", "every caller would be rejected"},
		"plaintext API key": {"ci submitter " + key, "plaintext API key"},
		"role":              {strings.Replace(line, "submitter", "submiter", 1), `did you mean "submitter"`},
		"words":             {"ci submitter", "want NAME ROLE"},
		"hash":              {"ci submitter sha256:12", "hexadecimal"},
		"other":             {"ci submitter md5:12", "must start with sha256: or cert:"},
		"twice":             {line + strings.Replace(line, "ci", "di", 1), "di has the same key as ci"},
		"certificate":       {"a viewer cert:x\nb admin cert:x", "b has the same certificate as a"},
		"empty name":        {"a viewer cert:", "must start with sha256: or cert:"},
		"no file":           {"", "no such file"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "keys")
			if c.text != "" {
				put(t, file, c.text)
			}
			_, err := auth.New(auth.Config{KeyFile: file})
			refused(t, err, "INVALID_ARGUMENT", c.want)
			if err != nil && strings.Contains(err.Error(), key) {
				t.Errorf("reveals the key: %v", err)
			}
		})
	}
	for _, name := range []string{"", "a b", "#a", "a\n", strings.Repeat("x", 200)} {
		if _, _, err := auth.NewKey(name, auth.Admin); err == nil {
			t.Errorf("name %q", name)
		}
	}
	if _, _, err := auth.NewKey("a", auth.None); err == nil {
		t.Error("a key without a role")
	}
}

func TestInvalidConfigIsRejected(t *testing.T) {
	with := func(issuers ...auth.Issuer) auth.Config { return auth.Config{Issuers: issuers} }
	for name, c := range map[string]struct {
		cfg  auth.Config
		want string
	}{
		"nothing":           {auth.Config{}, "every caller would be rejected"},
		"no issuer":         {with(auth.Issuer{JWKS: "https://id.example/jwks", Audience: "rpg"}), "an issuer has no URL"},
		"audience":          {with(auth.Issuer{URL: idURL}), "audience is missing"},
		"http":              {with(auth.Issuer{URL: idURL, JWKS: "http://id.example/jwks", Audience: "a"}), "use https"},
		"http discovery":    {with(auth.Issuer{URL: "http://id.example", Audience: "a"}), "use https"},
		"no host":           {with(auth.Issuer{URL: idURL, JWKS: "https:jwks", Audience: "a"}), "not a URL"},
		"nothing to ask":    {with(auth.Issuer{URL: "game", Audience: "a"}), "not a URL"},
		"negative leeway":   {with(auth.Issuer{URL: idURL, Audience: "a", Leeway: -1}), "negative"},
		"no file":           {with(auth.Issuer{URL: idURL, JWKS: "/no/such", Audience: "a"}), "no such file"},
		"not a set of keys": {with(auth.Issuer{URL: idURL, JWKS: "auth_test.go", Audience: "a"}), "not a JWK set"},
		"twice": {with(auth.Issuer{URL: idURL, Audience: "a"}, auth.Issuer{URL: idURL, Name: "b", Audience: "b"}),
			"configured twice"},
		"same name": {with(auth.Issuer{URL: idURL, Audience: "a"}, auth.Issuer{URL: otherURL, Name: idURL, Audience: "a"}),
			"would not be distinct"},
		"bar in the name": {with(auth.Issuer{URL: idURL, Name: "a|b", Audience: "a"}), `without "|"`},
		"bar in the URL":  {with(auth.Issuer{URL: idURL + "/a|b", Audience: "a"}), `without "|"`},
	} {
		t.Run(name, func(t *testing.T) {
			_, err := auth.New(c.cfg)
			refused(t, err, "INVALID_ARGUMENT", c.want)
		})
	}
}

func TestParseRole(t *testing.T) {
	for _, name := range auth.RoleNames() {
		if r, err := auth.ParseRole(name); err != nil || r.String() != name {
			t.Errorf("%s: %v %v", name, r, err)
		}
	}
	_, err := auth.ParseRole("none")
	refused(t, err, "INVALID_ARGUMENT", "not a role")
	if auth.Role(99).String() != "none" {
		t.Error("a role that is not known")
	}
}
