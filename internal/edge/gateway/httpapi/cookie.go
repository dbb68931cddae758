package httpapi

import (
	"cmp"
	"context"
	"net/http"
	"sync"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// maxCookieBytes limits the cookies of a response. See maxOwnHeaderBytes.
const maxCookieBytes = 1 << 10

// cookies holds what a method or a route has set. It belongs to one HTTP request, and is no part of the call's result,
// which the platform may store or share.
type cookies struct {
	// isPlain allows a cookie without TLS, which a development edge lacks.
	isPlain bool

	mu    sync.Mutex // the method may outlast its request
	lines []string
	bytes int
}

type cookiesKey struct{}

// withCookies returns a context in which SetCookie works.
func (g *Handler) withCookies(ctx context.Context) (context.Context, *cookies) {
	c := &cookies{isPlain: g.Config.Development() != nil}
	return context.WithValue(ctx, cookiesKey{}, c), c
}

// SetCookie implements edge.SetCookie.
//
//nolint:gosec // Secure is off only in development
func SetCookie(ctx context.Context, cookie http.Cookie) error {
	c, ok := ctx.Value(cookiesKey{}).(*cookies)
	if !ok {
		return txn.Errorf(errcode.FailedPrecondition, "this protocol cannot carry the method's cookie; call it at its HTTP path")
	}
	cookie.HttpOnly = true
	cookie.Secure = cookie.Secure || !c.isPlain
	cookie.Path = cmp.Or(cookie.Path, "/")
	if cookie.SameSite <= http.SameSiteDefaultMode {
		cookie.SameSite = http.SameSiteLaxMode
	}
	if err := cookie.Valid(); err != nil { // String would silently drop the offending part
		return txn.Errorf(errcode.Internal, "cookie %q: %w", cookie.Name, err)
	}
	line := cookie.String()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.bytes+len(line) > maxCookieBytes {
		return txn.Errorf(errcode.Internal, "cookie %q: the cookies of a response can have %d bytes in all", cookie.Name, maxCookieBytes)
	}
	c.bytes += len(line)
	c.lines = append(c.lines, line)
	return nil
}

// addTo adds the cookies to the header of a success, unless that repeats a stored result. Whoever knows an idempotency
// key would otherwise get its session, and a token that the retry has generated was never stored.
func (c *cookies) addTo(h http.Header) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.lines) > 0 && h.Get(dispatch.ReturnedHeaders[dispatch.ReplayedKey]) == "" {
		h["Set-Cookie"] = append(h["Set-Cookie"], c.lines...)
	}
}
