package cli_test

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/cli"
)

// request sends an HTTP request, and returns its status code and body as one string.
func request(t *testing.T, method, url, body string, header ...string) string {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), method, "http://"+url, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	r.Close = true
	for field := range slices.Chunk(header, 2) {
		r.Header.Set(field[0], field[1])
	}
	response, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = response.Body.Close() }()
	text, err := io.ReadAll(response.Body)
	if err != nil {
		t.Fatal(err)
	}
	return fmt.Sprint(response.StatusCode, " ", string(text))
}

// An edge serves the admin API and development tokens only on request. Edges with one key accept the same tokens.
func TestEdgeServesAdminAPIAndTokensOnlyOnRequest(t *testing.T) {
	if testing.Short() {
		t.Skip("starts three processes")
	}
	t.Parallel()
	s, dir := newServers(t), t.TempDir()
	key := filepath.Join(dir, "dev.key")
	free := []string{"-f", s.file, "--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0"}
	public := start(t, append([]string{"run", "--update", "--portal", "off"}, free...)...).awaitReady()
	portal := start(t, "run", "--role", "portal", "-f", s.file, "--portal", "127.0.0.1:0").awaitReady()
	dev := start(t, append([]string{"run", "--role", "edge", "--dev-key", key, "--set", "edge.admin_api=true"}, free...)...).awaitReady()
	run := func(want string, args ...string) string {
		t.Helper()
		out, _ := command(t, args...).CombinedOutput()
		if !strings.Contains(string(out), want) {
			t.Errorf("%v printed %s; want %q", args, out, want)
		}
		return string(out)
	}

	const id = "0192a1b2-c3d4-7e5f-8a6b-7c8d9e0f1a2b"
	document := request(t, http.MethodGet, public.at.HTTP+"/openapi.json", "")
	for _, call := range []string{
		"GET /v1/platform", "GET /v1/platform/audit", "GET /v1/platform/instances/player", "GET /v1/cluster/nodes",
		"POST /v1/transactions/{id}:cancel", "POST /v1/transactions/{id}:retry",
	} {
		method, template, _ := strings.Cut(call, " ")
		for addr, serves := range map[string]bool{public.at.HTTP: false, portal.at.Portal: true, dev.at.HTTP: true} {
			got := request(t, method, addr+strings.Replace(template, "{id}", "x", 1), "", "X-Api-Key", dev.at.APIKey)
			if missing := strings.Contains(got, "nothing is served") || strings.Contains(got, "is not served"); missing == serves {
				t.Errorf("%s at %s: %s", call, addr, got)
			}
		}
		if strings.Contains(document, `"`+template+`"`) {
			t.Errorf("the public OpenAPI document has %s", template)
		}
	}
	if !strings.Contains(document, `"/v1/txns/{id}"`) {
		t.Error("the public OpenAPI document lacks the status of a transaction")
	}
	run("not found (it may have expired, or have only read)", "txn", "show", "--status", id, "--edge", public.at.GRPC)
	run("Give the portal's gRPC address", "txn", "cancel", id, "--edge", public.at.GRPC)
	run("Give the portal's gRPC address", "status", "--nodes", "--edge", public.at.GRPC)
	run("ROLES", "status", "--nodes", "--edge", portal.at.PortalGRPC)
	requests := filepath.Join(dir, "requests.jsonl")
	const line = `{"method": "CreatePlayer", "idempotency_key": "k", "body": {"player": {"id": "p1", "username": "anna"}}}`
	if err := os.WriteFile(requests, []byte(line), 0o600); err != nil {
		t.Fatal(err)
	}
	var created struct{ Headers map[string]string }
	out, err := command(t, "edge", "batch", "-f", requests, "--edge", public.at.GRPC).Output()
	if err = errors.Join(err, json.Unmarshal(out, &created)); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	run("COMMITTED", "txn", "cancel", created.Headers["rkcy-txn-id"], "--edge", portal.at.PortalGRPC)

	for addr, want := range map[string]string{public.at.HTTP: "404 ", portal.at.Portal: "40", dev.at.HTTP: `200 {"token":"ey`} {
		if got := request(t, http.MethodPost, addr+"/dev/token", `{"user":"alice"}`); !strings.HasPrefix(got, want) {
			t.Errorf("a token from %s: %s", addr, got)
		}
	}
	token := filepath.Join(dir, "alice.token")
	if err := os.WriteFile(token, []byte(run("ey", "platform", "token", "alice", "--dev-key", key)), 0o600); err != nil {
		t.Fatal(err)
	}
	run("is not open to end users", "status", "--nodes", "--edge", dev.at.GRPC, "--token-file", token)
	run("run --embedded", "platform", "token", "alice", "--dev-key", key+".missing")
	run("cannot be combined with authentication",
		append([]string{"run", "--role", "edge", "--dev-key", key, "--set", "edge.auth.keys=" + token}, free...)...)
}

// behindProxy returns the address of a proxy that leaves no trace in its requests, like a bare proxy_pass of nginx.
func behindProxy(t *testing.T, addr string) string {
	t.Helper()
	proxy := httptest.NewServer(&httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) { r.SetURL(&url.URL{Scheme: "http", Host: addr}) },
	})
	t.Cleanup(proxy.Close)
	return proxy.Listener.Addr().String()
}

func TestVisitorOfADevelopmentRunIsNotStaff(t *testing.T) {
	t.Parallel()
	s, keyFile := newServers(t), filepath.Join(t.TempDir(), "dev.key")
	at := start(t, "run", "--update", "--dev-key", keyFile, "--portal", "127.0.0.1:0", "--metrics-listen", "127.0.0.1:0", "-f", s.file,
		"--set", "edge.http=127.0.0.1:0", "--set", "edge.grpc=127.0.0.1:0", "--set", "edge.admin_api=true").awaitReady().at
	edge, portal := behindProxy(t, at.HTTP), behindProxy(t, at.Portal)

	jar, _ := cookiejar.New(nil)
	link, err := (&http.Client{Jar: jar}).Get("http://" + portal + "/?dev_key=" + at.APIKey)
	if err != nil || link.Body.Close() != nil || link.StatusCode != http.StatusOK || link.Request.URL.RawQuery != "" {
		t.Fatalf("the link leads to %v, %v", link, err)
	}
	cookie := jar.Cookies(link.Request.URL)[0].String()
	if strings.Contains(cookie, at.APIKey) {
		t.Errorf("the cookie %s has the key", cookie)
	}

	const staffToken = `{"user":"mallory","role":"admin"}`
	for _, call := range [][3]string{
		{http.MethodGet, edge + "/v1/instances/player"}, {http.MethodGet, edge + "/v1/platform"},
		{http.MethodGet, portal + "/v1/platform"}, {http.MethodPost, edge + "/dev/token", staffToken},
	} {
		for _, c := range []struct {
			header []string
			want   string
		}{
			{nil, "401 "},
			{[]string{"X-Api-Key", at.APIKey + "x"}, "401 "},
			{[]string{"Cookie", cookie + "0"}, "401 "},
			{[]string{"Cookie", cookie, "Sec-Fetch-Site", "cross-site"}, "401 "},
			{[]string{"X-Api-Key", at.APIKey}, "200 "},
			{[]string{"Authorization", "Bearer " + at.APIKey}, "200 "},
			{[]string{"Cookie", cookie}, "200 "},
		} {
			got := request(t, call[0], call[1], call[2], c.header...)
			if !strings.HasPrefix(got, c.want) || strings.Contains(got, at.APIKey) {
				t.Errorf("%v with %v: %.300s; want %s", call, c.header, got, c.want)
			}
		}
	}
	for url, want := range map[string]string{
		edge + "/v1/platform": "dev.key", edge + "/?dev_key=wrong": "401 ", at.Metrics + "/debug/pprof/goroutine": "dev.key",
	} {
		if got := request(t, http.MethodGet, url, ""); !strings.Contains(got, want) {
			t.Errorf("%s: %.300s; want %s", url, got, want)
		}
	}
	if got := request(t, http.MethodPost, portal+"/dev/token", `{"user":"alice"}`); strings.HasPrefix(got, "200 ") {
		t.Errorf("the portal issues tokens: %s", got)
	}
}

func TestKeyIsOnlyForTheRunsOwnAddresses(t *testing.T) {
	at := cli.Addresses{GRPC: "127.0.0.1:11371", PortalGRPC: "127.0.0.1:11374", APIKey: "key"}
	for addr, want := range map[string]string{
		"127.0.0.1:11371": "key", "localhost:11374": "key", "127.0.0.1:1371": "", "edge.example:11371": "", "": "",
	} {
		if got := at.KeyFor(addr); got != want {
			t.Errorf("%q gets %q, want %q", addr, got, want)
		}
	}
}
