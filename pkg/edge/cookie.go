package edge

import (
	"context"
	"net/http"

	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/httpapi"
)

// SetCookie adds a cookie to the response of a route, or of a unary method that was called at its HTTP path. It fails
// on any other protocol, so call it before the method writes.
//
// The cookie is HttpOnly and, except in development mode, Secure. Path defaults to "/", and SameSite to Lax. The edge
// does not store the cookie, and forbids caching its response. It leaves the cookie out if the request fails, or if a
// retry gets the stored result of an earlier attempt.
func SetCookie(ctx context.Context, cookie *http.Cookie) error {
	return httpapi.SetCookie(ctx, *cookie)
}
