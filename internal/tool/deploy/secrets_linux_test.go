package deploy

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/storage/pgclient"
)

func TestSecretsAreCreatedOnceAndAdminKeyStaysHere(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	first, _ := readSecrets()
	key := read(adminKeyFile)
	for name, content := range first {
		if read(f.path("one", "secrets/"+name)) != string(content) || strings.Contains(string(content), strings.TrimSpace(key)) {
			t.Errorf("%s is not on the server, or has the admin's key", name)
		}
	}
	f.deploy("v2")
	if second, _ := readSecrets(); !reflect.DeepEqual(first, second) || read(adminKeyFile) != key {
		t.Error("the second deployment has changed a secret")
	}
}

func TestCertificatesFitTheirServers(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.grow("v1")
	for _, c := range []struct{ file, authority, name string }{
		{"secrets/tunnel.pem", "secrets/tunnel.pem", "shop.prod"},
		{f.path("three", "tls/server.pem"), f.path("one", "tls/ca.pem"), "10.0.0.3"},
	} {
		pair, err := tls.LoadX509KeyPair(c.file, c.file)
		if err != nil {
			t.Fatal(err)
		}
		roots := x509.NewCertPool()
		roots.AppendCertsFromPEM([]byte(read(c.authority)))
		if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: c.name}); err != nil {
			t.Error(err)
		}
		if _, err := pgclient.ParseDSN("postgres://10.0.0.3/app?sslmode=require&sslcert=" + c.file + "&sslkey=" + c.file); err != nil {
			t.Error(err)
		}
	}
}

func TestOlderSecretsAreRefused(t *testing.T) {
	f := enterProject(t, "domain: one")
	write(t, "secrets/old.token", "revoked later")
	f.deploy("v1")
	colleague := t.TempDir()
	if err := os.CopyFS(colleague, os.DirFS(".")); err != nil {
		t.Fatal(err)
	}
	write(t, "secrets/api-keys.txt", "# revoked\n")
	_ = os.Remove("secrets/old.token")
	f.deploy("v1")

	t.Chdir(colleague)
	write(t, "secrets/mine", "a change of the colleague's own")
	f.refuses("deploy", "secrets/api-keys.txt is different on the server\nsecrets/old.token has been removed from the server")
	if got := read(f.path("one", "secrets/api-keys.txt")); got != "# revoked\n" {
		t.Fatalf("the server has the keys %q", got)
	}
	_ = os.Remove("secrets/old.token")
	_ = os.Remove("secrets/" + deployedFile) // as in a copy from version 0.1.0
	f.refuses("deploy", "secrets/api-keys.txt is different")
	write(t, "secrets/api-keys.txt", "# revoked\n")
	f.deploy("v1")

	_ = os.Remove("secrets/" + backupsPasswordFile)
	f.refuses("deploy", "must be the same as on the server")
}

func TestSecretsMayHaveDirectories(t *testing.T) {
	f := enterProject(t, "domain: one")
	for _, path := range []string{"secrets/pay/live/a key", "secrets/pay/live/a key", "secrets/pay", "secrets/pay/key"} {
		_ = os.RemoveAll("secrets/pay")
		write(t, path, path)
		f.deploy("v1")
		if got := read(f.path("one", path)); got != path {
			t.Errorf("%s has %q", path, got)
		}
	}
}

func TestTruncatedUploadChangesNoSecret(t *testing.T) {
	f := enterProject(t, "domain: one")
	f.deploy("v1")
	secrets := map[string][]byte{"a": []byte("a"), "b": []byte("b")}
	secrets[deployedFile] = checksumsOf(secrets).text()
	archive, _ := archiveOf(secrets, 0o600)
	e := engine{run: f.run, env: []string{"DOCKER_HOST=ssh://root@one"}}
	err := e.reading(bytes.NewReader(archive[:2048])).script(t.Context(), "secrets.sh", "install")
	if err == nil || read(f.path("one", "secrets/"+postgresPasswordFile)) == "" {
		t.Errorf("got %v, or the password is gone", err)
	}
}
