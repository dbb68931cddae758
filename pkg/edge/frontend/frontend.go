package frontend

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"fmt"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Config describes a built web application.
type Config struct {
	// Files holds the application. Embed it with the prefix "all:", or Go omits the files whose names begin with an
	// underscore.
	Files embed.FS
	// Dir is the directory in Files that has index.html, such as "web/dist". It is served at /.
	Dir string
	// Hashed, if set, is a subdirectory of Dir in which each file's name changes with its content. For Vite, it is
	// "assets". Browsers keep those files for a year. They revalidate all others by their ETags on each use.
	Hashed string
	// FrameAncestors lists the other origins that may show the application in a frame, such as "https://partner.example".
	// By default none may, because a hidden frame could make a user click a button unawares.
	FrameAncestors []string
}

// New returns a handler for the application. It compresses each file once, when that is first requested.
//
// A browser that navigates to a path without a file gets index.html, so that the links of a client-side router work.
// Other requests for such a path, which do not ask for text/html, get the edge's 404 in JSON.
//
// New panics if Dir is not in Files.
func New(cfg Config) http.Handler {
	root := path.Clean(cfg.Dir)
	files, err := fs.Sub(cfg.Files, root)
	if err != nil {
		panic(fmt.Errorf("frontend: %w", err))
	}
	h := handler{}
	hashed := path.Clean(cfg.Hashed) + "/"
	if err := fs.WalkDir(files, ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			h["/"+name] = sync.OnceValue(func() file { return load(files, name, strings.HasPrefix(name, hashed)) })
		}
		return err
	}); err != nil {
		panic(fmt.Errorf("frontend: %w", err))
	}
	return limitFraming(h, cfg.FrameAncestors)
}

// limitFraming adds a policy to any that a wrapper has set. Browsers enforce them all.
func limitFraming(next http.Handler, ancestors []string) http.Handler {
	policy := strings.TrimSpace("frame-ancestors 'self' " + strings.Join(ancestors, " "))
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		const name = "Content-Security-Policy"
		decidedByWrapper := strings.Contains(strings.Join(w.Header().Values(name), ";"), "frame-ancestors")
		if !decidedByWrapper {
			w.Header().Add(name, policy)
		}
		next.ServeHTTP(w, r)
	})
}

// handler has a function that returns the file, for each URL path. No request reaches the file system.
type handler map[string]func() file

func (h handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "no-cache") // also for a 404, since the file may arrive with a rolling release
	found := h[r.URL.Path]
	if found == nil {
		found = h[strings.TrimSuffix(r.URL.Path, "/")+"/index.html"]
	}
	if found == nil {
		// A script that an old page asks for, or a mistyped call, must fail instead of getting HTML.
		w.Header().Add("Vary", "Accept")
		if strings.Contains(r.Header.Get("Accept"), "text/html") {
			found = h["/index.html"]
		}
	}
	switch {
	case found == nil && r.URL.Path == "/":
		edge.WriteError(w, r, txn.Errorf(errcode.NotFound, "this program was built without its page, which needs Node.js"))
	case found == nil:
		edge.WriteError(w, r, txn.Errorf(errcode.NotFound, "nothing is served at %q", r.URL.EscapedPath()))
	case r.Method != http.MethodGet && r.Method != http.MethodHead:
		w.Header().Set("Allow", "GET, HEAD")
		w.WriteHeader(http.StatusMethodNotAllowed)
	default:
		found().serve(w, r)
	}
}

// file is a file that is ready to be sent.
type file struct {
	contentType, hash string
	immutable         bool
	plain             []byte
	gzipped           []byte // nil if compression saves little
}

func load(files fs.FS, name string, immutable bool) file {
	plain, _ := fs.ReadFile(files, name) // an embedded file can always be read
	sum := sha256.Sum256(plain)
	f := file{
		contentType: cmp.Or(mime.TypeByExtension(path.Ext(name)), http.DetectContentType(plain)),
		hash:        fmt.Sprintf("%x", sum[:16]), immutable: immutable, plain: plain,
	}
	var gzipped bytes.Buffer
	w := gzip.NewWriter(&gzipped)
	_, _ = w.Write(plain) // writing to memory cannot fail
	_ = w.Close()
	if gzipped.Len() < len(plain)*9/10 {
		f.gzipped = gzipped.Bytes()
	}
	return f
}

func (f file) serve(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("Content-Type", f.contentType)
	header.Set("X-Content-Type-Options", "nosniff")
	header.Add("Vary", "Accept-Encoding")
	if f.immutable {
		header.Set("Cache-Control", "public, max-age=31536000, immutable")
	}
	content, tag := f.plain, f.hash
	if f.gzipped != nil && acceptsGzip(r) && r.Header.Get("Range") == "" { // a part of a gzip stream is useless
		content, tag = f.gzipped, f.hash+"-gzip"
		header.Set("Content-Encoding", "gzip")
	}
	header.Set("ETag", `"`+tag+`"`)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(content))
}

func acceptsGzip(r *http.Request) bool {
	for entry := range strings.SplitSeq(r.Header.Get("Accept-Encoding"), ",") {
		if coding, params, err := mime.ParseMediaType(entry); err == nil && coding == "gzip" {
			weight, err := strconv.ParseFloat(cmp.Or(params["q"], "1"), 64)
			return err == nil && weight > 0
		}
	}
	return false
}
