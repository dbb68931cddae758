package childproc

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
)

// Nginx describes a proxy with the configuration in deploy/nginx.
type Nginx struct {
	// Dir is nginx's working directory.
	Dir string
	// HTTPPort and GRPCPort are the loopback ports of the proxy.
	HTTPPort, GRPCPort int
	// EdgeHTTP and EdgeGRPC are the addresses of the edge.
	EdgeHTTP, EdgeGRPC string
	// Twice lists the edge as two servers, because nginx treats a single one differently.
	Twice bool
	// CertFile and KeyFile are empty for a proxy without TLS.
	CertFile, KeyFile string
	// Locations is added to the server for HTTP.
	Locations string
}

// Args writes the configuration, and returns the command line that runs nginx as a single process. It changes only
// addresses and paths.
func (n Nginx) Args(t testing.TB) []string {
	t.Helper()
	program := Need(t, "nginx", "/usr/sbin/nginx")
	ssl, cert, key := " ssl", "ssl_certificate "+n.CertFile+";", "ssl_certificate_key "+n.KeyFile+";"
	web := " ssl http2"
	if n.CertFile == "" { // without TLS, a port serves either HTTP/1 or HTTP/2
		ssl, cert, key, web = "", "", "", ""
	}
	const temporary = "client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;"
	n.install(t, "edges.conf", map[string]string{"127.0.0.1:11421": n.EdgeHTTP, "127.0.0.1:11431": n.EdgeGRPC})
	config := n.install(t, "nginx.conf", map[string]string{
		"listen 443 ssl http2;":        fmt.Sprintf("listen 127.0.0.1:%d%s;\n%s", n.HTTPPort, web, n.Locations),
		"listen 8443 ssl http2;":       fmt.Sprintf("listen 127.0.0.1:%d%s http2;", n.GRPCPort, ssl),
		"ssl_certificate tls.crt;":     cert,
		"ssl_certificate_key tls.key;": key,
		"include edges.conf;":          "include edges.conf;\n" + temporary,
	})
	// A single process ignores worker_rlimit_nofile.
	return []string{
		"sh", "-c", `ulimit -n "$(ulimit -Hn)"; exec "$@"`, "sh",
		program, "-p", n.Dir, "-e", "stderr", "-c", config, "-g", "daemon off; master_process off; pid nginx.pid;",
	}
}

var upstreamServer = regexp.MustCompile(`(?m)^ +server .*;$`)

// install copies a file from deploy/nginx with some replacements, and returns its new path.
func (n Nginx) install(t testing.TB, name string, replacements map[string]string) string {
	t.Helper()
	shipped, err := os.ReadFile(filepath.Join(moduleDir(t), "deploy", "nginx", name))
	if err != nil {
		t.Fatal(err)
	}
	text := string(shipped)
	for from, to := range replacements {
		if strings.Count(text, from) != 1 {
			t.Fatalf("%s must contain %q once", name, from)
		}
		text = strings.Replace(text, from, to, 1)
	}
	if n.Twice {
		text = upstreamServer.ReplaceAllString(text, "$0\n$0")
	}
	path := filepath.Join(n.Dir, name)
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil { //nolint:gosec // the test chooses the path
		t.Fatal(err)
	}
	return path
}
