package edge_test

import (
	"net/http"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
)

// Static pages are served without credentials, and are restricted to their own origin.
func TestPages(t *testing.T) {
	a, _, _ := guarded(t)
	service := (&fake{}).service(t)
	service.Pages = fstest.MapFS{"index.html": {Data: []byte("<p>hello</p>")}, "a.js": {Data: []byte("1")}}
	service.PagesPath = "/play/"
	s := startServices(t, edge.Config{Authenticator: a}, service)
	for path, want := range map[string]string{"/play/": "<p>hello</p>", "/play": "<p>hello</p>", "/play/a.js": "1"} {
		a := s.do(http.MethodGet, path, "")
		if a.Code != http.StatusOK || a.Body != want || !strings.Contains(a.Header.Get("Content-Security-Policy"), "default-src 'none'") {
			t.Errorf("%s: %v", path, a)
		}
	}
	if a := s.do(http.MethodGet, "/", ""); a.Body != "<p>hello</p>" {
		t.Errorf("/ does not lead to the only pages: %v", a)
	}
	if a := s.do(http.MethodPost, "/play/", "x"); a.Code != http.StatusMethodNotAllowed {
		t.Errorf("POST: %v", a)
	}
	if a := s.do(http.MethodGet, "/v1/players/p", ""); a.Code != http.StatusUnauthorized {
		t.Errorf("the API: %v", a)
	}
	for _, path := range []string{"", "/", "play", "/play", "/v1/play/", "/{x}/"} {
		service.PagesPath = path
		if _, err := newServer(edge.Config{}, service); err == nil {
			t.Errorf("path %q is accepted", path)
		}
	}
}

// A page may call the allowed origins, which can be other edges, but "*" does not let it call any server.
func TestPagesMayCallAllowedOrigins(t *testing.T) {
	service := (&fake{}).service(t)
	service.Pages, service.PagesPath = fstest.MapFS{"index.html": {}}, "/play/"
	s := startServices(t, edge.Config{AllowedOrigins: []string{"*", "https://b.example:8443"}}, service)
	policy := s.do(http.MethodGet, "/play/", "").Header.Get("Content-Security-Policy")
	for _, want := range []string{"script-src 'self';", "connect-src 'self' https://b.example:8443 wss://b.example:8443;"} {
		if !strings.Contains(policy, want) {
			t.Errorf("the policy %q lacks %q", policy, want)
		}
	}
}
