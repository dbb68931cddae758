package portal_test

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/rocketcycle/rocketcycle/internal/ops/portal"
)

func serve(cfg portal.Config, method, target, host, tag string) *httptest.ResponseRecorder {
	api := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { _, _ = w.Write([]byte("api " + r.URL.Path)) })
	r := httptest.NewRequest(method, target, nil)
	r.Host = host
	if tag != "" {
		r.Header.Set("If-None-Match", tag)
	}
	w := httptest.NewRecorder()
	cfg.Wrap(api).ServeHTTP(w, r)
	return w
}

func TestWrap(t *testing.T) {
	local := portal.Config{Local: true, Hosts: []string{"ops.example"}}
	for name, c := range map[string]struct {
		cfg                  portal.Config
		method, target, host string
		code                 int
		kind, body           string
	}{
		"the page":              {local, "GET", "/", "127.0.0.1:1", 200, "text/html; charset=utf-8", "<!doctype html>"},
		"its name":              {local, "GET", "/index.html", "localhost", 200, "text/html; charset=utf-8", "<!doctype html>"},
		"a module":              {local, "GET", "/assets/js/main.js", "[::1]:1", 200, "text/javascript; charset=utf-8", "import"},
		"the style":             {local, "GET", "/assets/app.css", "ops.example:80", 200, "text/css; charset=utf-8", "--bg"},
		"the icon":              {local, "GET", "/assets/icon.svg", "OPS.example", 200, "image/svg+xml", "<svg"},
		"head":                  {local, "HEAD", "/", "localhost", 200, "text/html; charset=utf-8", ""},
		"the API":               {local, "GET", "/v1/portal", "localhost", 200, "", "api /v1/portal"},
		"a missing file":        {local, "GET", "/assets/js/gone.js", "localhost", 200, "", "api /assets/js/gone.js"},
		"path traversal":        {local, "GET", "/assets/../portal.go", "localhost", 200, "", "api"},
		"a post to the page":    {local, "POST", "/", "localhost", 200, "", "api /"},
		"another name":          {local, "GET", "/", "evil.example", 421, "application/json", "--portal-host"},
		"another name, the API": {local, "POST", "/v1/x", "evil.example:1", 421, "application/json", "evil.example"},
		"another address":       {local, "GET", "/", "192.0.2.1", 421, "application/json", ""},
		"any name":              {portal.Config{}, "GET", "/", "evil.example", 200, "text/html; charset=utf-8", "<!doctype html>"},
	} {
		t.Run(name, func(t *testing.T) {
			w := serve(c.cfg, c.method, c.target, c.host, "")
			if w.Code != c.code || !strings.Contains(w.Body.String(), c.body) || c.kind != "" && w.Header().Get("Content-Type") != c.kind {
				t.Errorf("%d %q %.80q", w.Code, w.Header().Get("Content-Type"), w.Body.String())
			}
			if w.Header().Get("X-Content-Type-Options") != "nosniff" {
				t.Error("X-Content-Type-Options is not nosniff")
			}
		})
	}
	first := serve(local, "GET", "/", "localhost", "")
	if again := serve(local, "GET", "/", "localhost", first.Header().Get("Etag")); again.Code != http.StatusNotModified ||
		again.Body.Len() > 0 {
		t.Errorf("an unchanged file was sent again: %d", again.Code)
	}
	if other := serve(local, "GET", "/assets/app.css", "localhost", first.Header().Get("Etag")); other.Code != http.StatusOK {
		t.Errorf("another file has the same tag: %d", other.Code)
	}
}

// The pages reference no other host, use nothing that the Content-Security-Policy forbids, and
// import only modules that exist.
func TestAssets(t *testing.T) {
	elsewhere := regexp.MustCompile(`(https?:)?//[a-z0-9-]+\.[a-z]`)
	forbidden := regexp.MustCompile(
		`innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(|new Function|setAttribute\('style'|\son[a-z]+="`)
	imports := regexp.MustCompile(`from '(\.[^']+)'`)
	n := 0
	err := filepath.WalkDir("assets", func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		n++
		raw, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		text := strings.ReplaceAll(strings.ReplaceAll(string(raw), "http://www.w3.org/2000/svg", ""), "'//", "")
		if m := elsewhere.FindString(text); m != "" {
			t.Errorf("%s names another host: %s", path, m)
		}
		if m := forbidden.FindString(text); m != "" {
			t.Errorf("%s has %s", path, m)
		}
		for _, m := range imports.FindAllStringSubmatch(text, -1) {
			if _, err := os.Stat(filepath.Join(filepath.Dir(path), m[1])); err != nil {
				t.Errorf("%s imports a missing module: %v", path, err)
			}
		}
		return nil
	})
	if err != nil || n < 15 {
		t.Errorf("%d files, %v", n, err)
	}
}
