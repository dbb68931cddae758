package frontend_test

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/pkg/edge/frontend"
)

const (
	script     = "/assets/index-B1x_9kQz.js"
	navigation = "text/html,application/xhtml+xml,*/*;q=0.8"
)

func send(hashed, method, path string, header ...string) *httptest.ResponseRecorder {
	r := httptest.NewRequest(method, path, nil)
	for pair := range slices.Chunk(header, 2) {
		r.Header.Set(pair[0], pair[1])
	}
	w := httptest.NewRecorder()
	frontend.New(frontend.Config{Files: dist, Dir: "testdata/dist", Hashed: hashed}).ServeHTTP(w, r)
	return w
}

func get(path string, header ...string) *httptest.ResponseRecorder {
	return send("assets", http.MethodGet, path, header...)
}

func TestOnlyNavigationsFallBackToIndex(t *testing.T) {
	for _, c := range []struct {
		path, accept      string
		code              int
		contentType, body string
	}{
		{"/", "*/*", 200, "text/html", "<p>app"},
		{"/about", navigation, 200, "text/html", "<p>about"},
		{"/about/", navigation, 200, "text/html", "<p>about"},
		{"/robots.txt", navigation, 200, "text/plain", "User-agent"},
		{"/users/ann.lee", navigation, 200, "text/html", "<p>app"},
		{"/assets/", navigation, 200, "text/html", "<p>app"},
		{"/assets/index-old.js", "*/*", 404, "application/json", "nothing is served"},
		{"/v2/players", "application/json", 404, "application/json", "nothing is served"},
		{"/../dist/index.html", "*/*", 404, "application/json", "nothing is served"},
	} {
		w := get(c.path, "Accept", c.accept)
		if w.Code != c.code || !strings.HasPrefix(w.Header().Get("Content-Type"), c.contentType) ||
			!strings.Contains(w.Body.String(), c.body) || w.Header().Get("Cache-Control") != "no-cache" {
			t.Errorf("%s: %d %v %s", c.path, w.Code, w.Header(), w.Body)
		}
	}
	if vary := get("/users/ann", "Accept", navigation).Header().Values("Vary"); !slices.Contains(vary, "Accept") {
		t.Errorf("a cache would give the fallback to any request: Vary is %q", vary)
	}
	if w := send("", http.MethodPost, "/"); w.Code != http.StatusMethodNotAllowed {
		t.Errorf("POST: %d", w.Code)
	}
}

func TestOnlyHashedFilesAreKeptWithoutRevalidation(t *testing.T) {
	for hashed, want := range map[string]bool{"assets": true, "assets/": true, "asset": false, "": false} {
		if got := send(hashed, http.MethodGet, script).Header().Get("Cache-Control"); strings.Contains(got, "immutable") != want {
			t.Errorf("with Hashed %q, Cache-Control is %q", hashed, got)
		}
	}
	tag := get("/").Header().Get("ETag")
	if w := get("/", "If-None-Match", tag); w.Code != http.StatusNotModified || w.Body.Len() > 0 {
		t.Errorf("the same file: %d %s", w.Code, w.Body)
	}
	if w := get("/about/", "If-None-Match", tag); w.Code != http.StatusOK {
		t.Errorf("another file: %d", w.Code)
	}
}

func TestCompressionIsNegotiated(t *testing.T) {
	plain := get(script)
	for accept, want := range map[string]string{"br, gzip, zstd": "gzip", "GZIP; q=0.5": "gzip", "gzip;q=0": "", "br": ""} {
		if got := get(script, "Accept-Encoding", accept).Header().Get("Content-Encoding"); got != want {
			t.Errorf("%q: the encoding is %q, want %q", accept, got, want)
		}
	}
	w := get(script, "Accept-Encoding", "gzip")
	if w.Body.Len() >= plain.Body.Len() || w.Header().Get("ETag") == plain.Header().Get("ETag") ||
		w.Header().Get("Vary") != "Accept-Encoding" || !strings.Contains(w.Header().Get("Content-Type"), "javascript") {
		t.Errorf("%d of %d bytes, with %v", w.Body.Len(), plain.Body.Len(), w.Header())
	}
	r, err := gzip.NewReader(w.Body)
	if err != nil {
		t.Fatal(err)
	}
	if got, err := io.ReadAll(r); err != nil || string(got) != plain.Body.String() {
		t.Errorf("%q, %v", got, err)
	}
	if w := get(script, "Accept-Encoding", "gzip", "Range", "bytes=0-6"); w.Body.String() != "console" {
		t.Errorf("a range: %q", w.Body)
	}
}

func TestMissingDirectoryPanics(t *testing.T) {
	defer func() {
		if recover() == nil {
			t.Error("New has returned a handler without files")
		}
	}()
	frontend.New(frontend.Config{Files: dist, Dir: "dist"})
}

func TestOtherSitesCannotFrameThePageUnlessAllowed(t *testing.T) {
	for _, c := range []struct {
		ancestors, wrapper, want []string
	}{
		{nil, nil, []string{"frame-ancestors 'self'"}},
		{[]string{"https://a.example"}, nil, []string{"frame-ancestors 'self' https://a.example"}},
		{nil, []string{"script-src 'self'"}, []string{"script-src 'self'", "frame-ancestors 'self'"}},
		{nil, []string{"frame-ancestors *"}, []string{"frame-ancestors *"}},
	} {
		w := httptest.NewRecorder()
		w.Header()["Content-Security-Policy"] = c.wrapper
		h := frontend.New(frontend.Config{Files: dist, Dir: "testdata/dist", FrameAncestors: c.ancestors})
		h.ServeHTTP(w, httptest.NewRequest(http.MethodGet, "/", nil))
		if got := w.Header().Values("Content-Security-Policy"); !slices.Equal(got, c.want) {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
