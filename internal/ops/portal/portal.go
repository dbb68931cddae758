package portal

import (
	"crypto/sha256"
	"embed"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/base/weborigin"
)

//go:embed assets
var assets embed.FS

// Config configures the pages.
type Config struct {
	// Local rejects requests whose Host header does not name this machine. It protects an
	// unauthenticated server on loopback from DNS rebinding, in which another site points its own
	// name at 127.0.0.1 to send requests through the user's browser.
	Local bool
	// Hosts lists additional host names to accept if Local is set.
	Hosts []string
}

// policy is the Content-Security-Policy. Pages may load from and connect to only their own origin,
// and Trusted Types prevent text from being parsed as markup.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// file is an embedded asset.
type file struct {
	body []byte
	kind string
	tag  string
}

// Wrap returns a handler that serves the pages and passes all other requests to api.
func (c Config) Wrap(api http.Handler) http.Handler {
	files, err := load()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "no-referrer")
		if c.Local && !weborigin.Local(r.Host, c.Hosts...) {
			refuse(w, http.StatusMisdirectedRequest,
				fmt.Sprintf("%q is not a name of this server; to allow it, add it with --portal-host", r.Host))
			return
		}
		f, found := files[strings.TrimPrefix(r.URL.Path, "/")]
		switch {
		case err != nil:
			refuse(w, http.StatusInternalServerError, err.Error())
		case !found || r.Method != http.MethodGet && r.Method != http.MethodHead:
			h.Set("Cache-Control", "no-store")
			api.ServeHTTP(w, r)
		default:
			f.serve(w, r)
		}
	})
}

// refuse writes an error in the API's JSON format.
func refuse(w http.ResponseWriter, code int, message string) {
	body, _ := json.Marshal(map[string]any{"code": 9, "message": message}) // 9 is FAILED_PRECONDITION; encoding cannot fail
	w.Header().Set("Content-Type", "application/json")
	w.WriteHeader(code)
	_, _ = w.Write(append(body, '\n'))
}

func (f file) serve(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Cross-Origin-Resource-Policy", "same-origin")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Content-Type", f.kind)
	h.Set("Cache-Control", "no-cache") // always revalidate
	h.Set("Etag", f.tag)
	if r.Header.Get("If-None-Match") == f.tag {
		w.WriteHeader(http.StatusNotModified)
		return
	}
	w.WriteHeader(http.StatusOK)
	if r.Method == http.MethodGet {
		_, _ = w.Write(f.body)
	}
}

// load returns the assets by URL path. index.html is also served at the empty path.
func load() (map[string]file, error) {
	// Use fixed types, since the system's MIME table varies between machines.
	kinds := map[string]string{
		".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8",
		".svg": "image/svg+xml",
	}
	files := map[string]file{}
	err := fs.WalkDir(assets, "assets", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		body, err := assets.ReadFile(name)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(body)
		f := file{body: body, kind: kinds[path.Ext(name)], tag: `"` + base64.RawURLEncoding.EncodeToString(sum[:12]) + `"`}
		if f.kind == "" {
			f.kind = mime.TypeByExtension(path.Ext(name))
		}
		if name = strings.TrimPrefix(name, "assets/"); name == "index.html" {
			files[""] = f
		} else {
			name = "assets/" + name
		}
		files[name] = f
		return nil
	})
	return files, err
}
