package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/base/reload"
	"github.com/rocketcycle/rocketcycle/internal/cli/datadir"
	"github.com/rocketcycle/rocketcycle/internal/control/platformfile"
	"github.com/rocketcycle/rocketcycle/internal/edge/cluster"
	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
	"github.com/rocketcycle/rocketcycle/internal/testkit/devtls"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
)

func TestFilesFromWindowsEditorsAreRead(t *testing.T) {
	dir := t.TempDir()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	edited := func(text string) []byte { return []byte("\uFEFF" + strings.ReplaceAll(text, "\n", "\r\n")) }
	save := func(name, text string) string {
		t.Helper()
		path := filepath.Join(dir, name)
		must(os.WriteFile(path, edited(text), 0o600))
		return path
	}
	for name, text := range map[string]string{"platform.yaml": "name: game\n", "platform.json": "{\n\"name\": \"game\"}\n"} {
		if cfg, err := platformfile.Parse(edited(text), name); err != nil || cfg.GetName() != "game" {
			t.Errorf("%s: %v", name, err)
		}
	}
	pool, err := pgclient.ParseDSN("postgres://a@127.0.0.1/b?password_file=" + save("password", "s3cret\n"))
	must(err)
	if got := pool.ConnConfig.Password; got != "s3cret" {
		t.Errorf("the password is %q", got)
	}
	save(datadir.DSNFile, "postgres://a@127.0.0.1/b\n")
	if got, err := datadir.RecordedDatabase(dir); err != nil || got != "postgres://a@127.0.0.1/b" {
		t.Errorf("the recorded database is %q, %v", got, err)
	}
	_, err = (&clusterFlags{keyFile: save("gossip", cluster.NewKey()+"\n")}).config()
	must(err)
	_, err = auth.New(auth.Config{KeyFile: save("keys", "# name, role, key\nanna admin cert:anna\n")})
	must(err)

	ca, err := devtls.New(dir)
	must(err)
	pair, err := ca.Client("anna")
	must(err)
	for _, path := range []string{pair.Cert, pair.Key} {
		text, err := os.ReadFile(path)
		must(err)
		must(os.WriteFile(path, edited(string(text)), 0o600))
	}
	_, err = reload.OpenTLS(reload.TLSFiles{Cert: pair.Cert, Key: pair.Key}, nil)
	must(err)

	wide := filepath.Join(dir, "wide")
	must(os.WriteFile(wide, []byte("\xff\xfea\x00\r\x00\n\x00"), 0o600))
	pool, err = pgclient.ParseDSN("postgres://a@127.0.0.1/b?password_file=" + wide)
	must(err)
	if got := pool.ConnConfig.Password; got != "a" {
		t.Errorf("the password in UTF-16 is %q", got)
	}
}
