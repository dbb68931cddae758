package otelexport

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestProfilesAreOnlyForAdminsOnLoopback(t *testing.T) {
	cfg := Config{MetricsListen: "127.0.0.1:0", RequireAdmin: func(r *http.Request) error {
		if r.Header.Get("X-Api-Key") != "admin" {
			return errors.New("not an admin")
		}
		return nil
	}}
	p, err := Start(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = p.Close(t.Context()) }()
	defer http.DefaultClient.CloseIdleConnections()
	for _, c := range []struct {
		path, key string
		want      int
	}{
		{"heap", "admin", 200}, {"profile?seconds=1", "admin", 200},
		{"heap", "", 403}, {"profile?seconds=1", "viewer", 403},
		{"cmdline", "admin", 404}, {"profile?seconds=301", "admin", 400}, {"allocs?seconds=1", "admin", 400},
	} {
		r, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+p.Addr()+"/debug/pprof/"+c.path, nil)
		if err != nil {
			t.Fatal(err)
		}
		r.Header.Set("X-Api-Key", c.key)
		res, err := http.DefaultClient.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(res.Body)
		_ = res.Body.Close()
		if isProfile := strings.HasPrefix(string(body), "\x1f\x8b"); res.StatusCode != c.want || isProfile != (c.want == 200) {
			t.Errorf("%s with the key %q: %d %.80q, want %d", c.path, c.key, res.StatusCode, body, c.want)
		}
	}
	for from, host := range map[string]string{"192.0.2.1:1": "localhost", "127.0.0.1:1": "evil.example"} {
		r, w := httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/debug/pprof/heap", nil), httptest.NewRecorder()
		r.RemoteAddr, r.Host = from, host
		r.Header.Set("X-Api-Key", "admin")
		cfg.serveProfile(w, r)
		if w.Code != http.StatusForbidden {
			t.Errorf("a request from %s for %s: %d, want 403", from, host, w.Code)
		}
	}
}
