package compose

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// domain gets its certificate from Caddy's own authority, because it is not public.
const domain = "shop.localhost"

// project is a project in which the test types commands as its README tells a user to.
type project struct {
	t   *testing.T
	dir string

	adminKey string
	tls      *tls.Config
	web      *http.Client
}

// openProject returns the project that check.sh has created under the given name.
func openProject(t *testing.T, name string) *project {
	t.Helper()
	work := os.Getenv("RKCY_TEST_WORK")
	if work == "" {
		t.Skip(`"make check-compose" runs this test`)
	}
	return &project{t: t, dir: filepath.Join(work, name)}
}

// run runs a command line in the project's directory, and returns its output.
func (p *project) run(line string) (string, error) {
	cmd := exec.CommandContext(p.t.Context(), "sh", "-c", line)
	cmd.Dir = p.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	return string(out), err
}

func (p *project) must(line string) string {
	p.t.Helper()
	start := time.Now()
	out, err := p.run(line)
	if err != nil {
		p.t.Fatal(err)
	}
	if took := time.Since(start); took > 10*time.Second {
		p.t.Logf("%s took %v", line, took.Round(time.Second))
	}
	return out
}

// refuses requires a command line to fail, and to print a text.
func (p *project) refuses(line, want string) {
	p.t.Helper()
	if out, err := p.run(line); err == nil || !strings.Contains(out, want) {
		p.t.Fatalf("%s must fail and say %q; got %v:\n%s", line, want, err, out)
	}
}

// cli runs a command of the project's program on the first server.
func (p *project) cli(args string) string {
	p.t.Helper()
	return p.must("go tool rkcy compose run --rm -T cli " + args)
}

func (p *project) commit() {
	p.t.Helper()
	p.must("git init --quiet && git config user.name test && git config user.email test@example.com && " +
		"git add --all && git commit --quiet --allow-empty --message change")
}

// destroy removes the containers and volumes of the server with the given number. The servers share the images, so those
// go only with the last container.
func (p *project) destroy(server int) {
	p.t.Helper()
	name := []string{"shop", "two", "three"}[server-1] // see stand-ins/docker
	p.must("podman ps --all --quiet --filter label=com.docker.compose.project=" + name + " | xargs -r podman rm --force --time 0")
	p.must("podman volume ls --quiet | grep ^" + name + "_ | xargs -r podman volume rm")
	if p.must("podman ps --all --quiet") == "" {
		p.must("podman image ls --format '{{.Repository}}:{{.Tag}}' | grep /shop: | xargs -r -I {} podman untag {} {}")
	}
}

func (p *project) sql(query string) string {
	p.t.Helper()
	return strings.TrimSpace(p.must(`go tool rkcy compose exec -T postgres psql -U app -At -c "` + query + `"`))
}

func (p *project) read(name string) string {
	p.t.Helper()
	text, err := os.ReadFile(filepath.Join(p.dir, name))
	if err != nil {
		p.t.Fatal(err)
	}
	return string(text)
}

func (p *project) write(name, text string) {
	p.t.Helper()
	if err := os.WriteFile(filepath.Join(p.dir, name), []byte(text), 0o600); err != nil {
		p.t.Fatal(err)
	}
}

func (p *project) edit(name, old, replacement string) {
	p.t.Helper()
	text := p.read(name)
	if !strings.Contains(text, old) {
		p.t.Fatalf("%s does not contain %q", name, old)
	}
	p.write(name, strings.Replace(text, old, replacement, 1))
}

// connect makes a client that trusts the authority of the running Caddy.
func (p *project) connect() {
	p.t.Helper()
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM([]byte(p.must("go tool rkcy compose exec -T caddy cat /data/caddy/pki/authorities/local/root.crt"))) {
		p.t.Fatal("Caddy has no root certificate")
	}
	p.adminKey = strings.TrimSpace(p.read("admin.key"))
	p.tls = &tls.Config{RootCAs: roots, ServerName: domain}
	p.web = &http.Client{Timeout: time.Minute, Transport: &http.Transport{
		TLSClientConfig: p.tls.Clone(), ForceAttemptHTTP2: true,
		DialContext: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, "127.0.0.1:443")
		},
	}}
}
