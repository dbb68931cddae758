package deploy

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// fakeDocker logs its calls. It finds a container on the servers in $DEPLOYED, fails the call that matches $FAIL, and reports a
// restart to the one that matches $CRASH.
const fakeDocker = `#!/bin/sh
call="${DOCKER_HOST#ssh://root@} $IMAGE $*"
echo "$call" >>calls
case $call in
$FAIL) exit 1 ;;
*" ps "*) case $DEPLOYED in *"$DOCKER_HOST"*) echo 1234 ;; esac ;;
*" inspect "*) case $call in $CRASH) echo 1 running starting ;; *) echo 0 running healthy ;; esac ;;
*" build "*) find build -type f >context 2>/dev/null || true ;;
*"tar -x"*) tar -t >uploaded ;;
esac
`

const threeServers = `domain: one
servers:
  - {docker: "ssh://root@one", address: 10.0.0.1}
  - {docker: "ssh://root@two", address: 10.0.0.2}
  - {docker: "ssh://root@three", address: 10.0.0.3}
`

func write(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o750); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o700); err != nil {
		t.Fatal(err)
	}
}

func read(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}

// enterProject makes a new project the working directory.
func enterProject(t *testing.T, settings string) {
	t.Helper()
	bin := t.TempDir()
	write(t, filepath.Join(bin, "docker"), fakeDocker)
	t.Setenv("PATH", bin+":"+os.Getenv("PATH"))
	t.Chdir(t.TempDir())
	write(t, "go.mod", "module shop\n")
	write(t, platformFile, "name: shop\n")
	write(t, settingsFile, settings)
}

// runDeploy runs "rkcy deploy", and returns its calls of docker.
func runDeploy(t *testing.T, args ...string) (string, error) {
	t.Helper()
	write(t, "calls", "")
	cmd := newDeploy()
	cmd.SetArgs(append([]string{}, args...))
	cmd.SetOut(new(bytes.Buffer))
	cmd.SetErr(new(bytes.Buffer))
	err := cmd.ExecuteContext(t.Context())
	return read("calls"), err
}

func TestSettingsAreChecked(t *testing.T) {
	for settings, want := range map[string]string{
		`domain: ""`:                                   "the domain is not set",
		"domain: https://example.com":                  "not a host name",
		"domain: a\nserver: b":                         "unknown field",
		"domain: a\nservers: [{address: 203.0.113.7}]": "private network",
		"domain: a\nservers: [{address: 0.0.0.0}]":     "private network",
		"domain: a\nservers: [{}, {}]":                 "two servers",

		strings.Replace(threeServers, "10.0.0.2", "127.0.0.2", 1): "private network",
		strings.Replace(threeServers, "@three", "@one", 1):        "same engine",
		threeServers: "only the first server",
	} {
		enterProject(t, settings)
		calls, err := runDeploy(t)
		if err == nil || !strings.Contains(err.Error(), want) || strings.Contains(calls, "build") {
			t.Errorf("%s: got %v, want %q; calls:\n%s", settings, err, want, calls)
		}
	}
}

func TestSecretsAreCreatedOnceAndAdminKeyStaysHere(t *testing.T) {
	enterProject(t, "domain: one")
	if _, err := runDeploy(t); err != nil {
		t.Fatal(err)
	}
	uploaded := strings.Fields(read("uploaded"))
	if !slices.Contains(uploaded, "postgres.password") || slices.Contains(uploaded, adminKeyFile) {
		t.Errorf("uploaded %q", uploaded)
	}
	all := func() (text string) {
		for _, name := range uploaded {
			text += read(filepath.Join(secretsDir, name))
		}
		return text
	}
	first, key := all(), read(adminKeyFile)
	if key == "" || strings.Contains(first, strings.TrimSpace(key)) {
		t.Errorf("the admin's key %q is missing, or among the secrets of the server", key)
	}
	if _, err := runDeploy(t); err != nil || all() != first || read(adminKeyFile) != key {
		t.Errorf("the second deployment has failed or changed a secret: %v", err)
	}

	pair, err := tls.LoadX509KeyPair("secrets/tunnel.pem", "secrets/tunnel.pem")
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{Roots: roots, DNSName: "shop.prod"}); err != nil {
		t.Error(err)
	}
}

func TestDeploymentRemovesWhatOlderBuildsHaveLeft(t *testing.T) {
	enterProject(t, "domain: one")
	calls, err := runDeploy(t)
	if err != nil || !strings.Contains(calls, " image prune ") || !strings.Contains(calls, " builder prune ") {
		t.Errorf("got %v; calls:\n%s", err, calls)
	}
}

func TestFailureBeforeReplacementLeavesProgramAlone(t *testing.T) {
	for _, step := range []string{
		"* build *", "*tar -x*", "* kafka postgres", "* caddy adapt", "* --dry-run", "* db migrate", "* --reason *",
	} {
		enterProject(t, "domain: one")
		t.Setenv("DEPLOYED", "ssh://root@one")
		t.Setenv("FAIL", step)
		calls, err := runDeploy(t)
		replaced := strings.Contains(calls, "--force-recreate") || strings.Contains(calls, " tag ")
		if err == nil || !strings.Contains(err.Error(), "was not replaced") || replaced {
			t.Errorf("%s: got %v; calls:\n%s", step, err, calls)
		}
	}
}

func TestVersionThatFailsOnOneServerIsRolledBackOnAll(t *testing.T) {
	enterProject(t, threeServers)
	t.Setenv("DEPLOYED", "ssh://root@one ssh://root@two ssh://root@three")
	t.Setenv("CRASH", "two shop:next *")
	calls, err := runDeploy(t)
	var started []string
	for call := range strings.Lines(calls) {
		if strings.Contains(call, " up ") && strings.HasSuffix(call, " app\n") {
			started = append(started, strings.Join(strings.Fields(call)[:2], " "))
		}
	}
	want := []string{"one shop:next", "two shop:next", "two shop:current", "one shop:current"}
	if err == nil || !slices.Equal(started, want) || strings.Contains(calls, " tag ") {
		t.Errorf("got %v, and started %q; calls:\n%s", err, started, calls)
	}
}

func TestRestoreRefusesServerThatIsInUse(t *testing.T) {
	enterProject(t, "domain: one")
	write(t, "backups/monday/manifest.json", "{}")
	if calls, err := runDeploy(t, "--restore", "backups"); err == nil || strings.Contains(calls, "build") {
		t.Errorf("a directory without a manifest: got %v; calls:\n%s", err, calls)
	}
	if calls, err := runDeploy(t, "--restore", "backups/monday"); err != nil || !strings.Contains(calls, "log recover") {
		t.Errorf("a new server: got %v; calls:\n%s", err, calls)
	}
	t.Setenv("DEPLOYED", "ssh://root@one")
	if calls, err := runDeploy(t, "--restore", "backups/monday"); err == nil || strings.Contains(calls, "log recover") {
		t.Errorf("a server in use: got %v; calls:\n%s", err, calls)
	}
}

func TestCheckoutIsInBuildContextOnlyDuringBuild(t *testing.T) {
	checkout := t.TempDir()
	want := []string{"clients/a.ts", "cmd/a.go", "go.mod", "go.sum", "internal/a.go", "pkg/a.go", "proto/a.proto"}
	for _, name := range append([]string{"pkg/a_test.go", "pkg/testdata/a", "clients/node_modules/a", ".rpg/dev.key"}, want...) {
		write(t, filepath.Join(checkout, name), "")
	}
	for replacement, want := range map[string][]string{checkout: want, "example.com/fork v0.1.0": nil} {
		enterProject(t, "domain: one")
		write(t, "go.mod", "module shop\nreplace "+modulePath+" => "+replacement+"\n")
		write(t, vendorDir+"/stale.go", "")
		if _, err := runDeploy(t); err != nil {
			t.Fatal(err)
		}
		got := strings.Fields(strings.ReplaceAll(read("context"), vendorDir+"/", ""))
		slices.Sort(got)
		if _, err := os.Stat(vendorDir); err == nil || !slices.Equal(got, want) {
			t.Errorf("%s: the context had %q, want %q; afterwards: %v", replacement, got, want, err)
		}
	}
}
