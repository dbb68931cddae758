package httpapi

import (
	"fmt"
	"net/http"
	"strings"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
)

// pagesPolicy returns the Content-Security-Policy that restricts static pages to their own origin. Their calls may
// also go to the allowed origins that are listed by name, so that a page can fail over to another edge.
func pagesPolicy(allowedOrigins []string) string {
	connect := []string{"'self'"}
	for _, origin := range allowedOrigins {
		if rest, ok := strings.CutPrefix(origin, "http"); ok {
			connect = append(connect, origin, "ws"+rest)
		}
	}
	return "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; connect-src " + strings.Join(connect, " ") +
		"; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
}

// withPages serves the services' static pages, which need no credentials, and passes other requests
// to next. If exactly one service has pages, / redirects to them.
func withPages(services []dispatch.Service, policy string, next http.Handler) (http.Handler, error) {
	mux := http.NewServeMux()
	mux.Handle("/", next)
	paths, last := map[string]bool{}, ""
	for i, service := range services {
		if service.Pages == nil {
			continue
		}
		path := service.PagesPath
		if !strings.HasPrefix(path, "/") || !strings.HasSuffix(path, "/") || len(path) < 3 ||
			strings.ContainsAny(path, "{} ") || strings.HasPrefix(path, "/v1/") || paths[path] {
			return nil, fmt.Errorf("pages of service %d: the path %q must have the form /name/, be outside /v1/ and be unique", i, path)
		}
		paths[path], last = true, path
		files := http.StripPrefix(strings.TrimSuffix(path, "/"), http.FileServerFS(service.Pages))
		mux.HandleFunc(path, func(w http.ResponseWriter, r *http.Request) {
			if r.Method != http.MethodGet && r.Method != http.MethodHead {
				notAllowed(w, r, []string{http.MethodGet, http.MethodHead})
				return
			}
			w.Header().Set("Content-Security-Policy", policy)
			w.Header().Set("X-Content-Type-Options", "nosniff")
			w.Header().Set("Referrer-Policy", "no-referrer")
			w.Header().Set("Cache-Control", "no-cache")
			files.ServeHTTP(w, r)
		})
	}
	if len(paths) == 0 {
		return next, nil
	}
	// Use the mux only for pages, because it would clean API paths and redirect them.
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/" && (r.Method == http.MethodGet || r.Method == http.MethodHead) && len(paths) == 1 {
			http.Redirect(w, r, last, http.StatusFound)
			return
		}
		for path := range paths {
			if strings.HasPrefix(r.URL.Path, path) || r.URL.Path+"/" == path {
				mux.ServeHTTP(w, r)
				return
			}
		}
		next.ServeHTTP(w, r)
	}), nil
}
