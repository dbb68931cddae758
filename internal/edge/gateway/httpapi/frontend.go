package httpapi

import (
	"net/http"
	"strings"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
)

// withFrontend passes the requests that the API claims to api, and all others to Config.Frontend. The API claims whole
// first segments, such as /v1, so that a mistyped path gets its error and not a web page.
func (g *Handler) withFrontend(api http.Handler) http.Handler {
	if g.Config.Frontend == nil {
		return api
	}
	claimed := map[string]bool{firstSegment(dispatch.SocketPath): true}
	for name, m := range g.Methods {
		claimed[firstSegment(name)] = true
		for _, rule := range m.Rules {
			claimed[firstSegment(rule.Path)] = true
		}
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, isConnect := w.(*connectCall)
		switch {
		case isConnect, claimed[firstSegment(r.URL.Path)], r.URL.Path == devtoken.Path:
			api.ServeHTTP(w, r)
		case len(g.Methods.Verbs(r.URL.EscapedPath())) > 0: // a method's path can begin with a variable
			api.ServeHTTP(w, r)
		default:
			g.serveFrontend(w, r)
		}
	})
}

func firstSegment(path string) string {
	segment, _, _ := strings.Cut(strings.TrimPrefix(path, "/"), "/")
	return segment
}

func (g *Handler) serveFrontend(w http.ResponseWriter, r *http.Request) {
	// Anyone can send a body, and the server waits for its end even if the handler ignores it.
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(g.Config.DefaultTimeout))
		r.Body = http.MaxBytesReader(w, r.Body, int64(g.Config.MaxRequestBytes))
	}
	g.Config.Frontend.ServeHTTP(w, r)
}
