package dispatch

import (
	"context"
	"net/http"
	"strings"

	"github.com/rocketcycle/rocketcycle/pkg/txn"
)

// ErrorWriter writes an error response in the application's format. See edge.WithErrorWriter.
type ErrorWriter = func(w http.ResponseWriter, status int, err *txn.Error)

// RouteCall is a call of a route that is not public. Such a route runs as a unary method, so that it has the same
// caller, limits, idempotency and interceptors. To the rest of the gateway, its request and response are empty messages.
//
// A RouteCall is the handler's ResponseWriter. It holds the response back, because the call can still fail after the
// handler has returned. It belongs to the handler's goroutine until the call has finished.
type RouteCall struct {
	Request *http.Request
	Body    []byte // of the request
	// Preset has the response headers that the edge and the middleware have set.
	Preset      http.Header
	MaxResponse int

	ResponseHeader http.Header
	Code           int // 0 until the handler has chosen one
	response       []byte
	Err            error // given to WriteError
}

type RouteCallKey struct{}

// RouteCallOf returns the RouteCall to which ctx belongs, or nil.
func RouteCallOf(ctx context.Context) *RouteCall {
	c, _ := ctx.Value(RouteCallKey{}).(*RouteCall)
	return c
}

// fingerprint returns the fingerprint of the request. The edge does not know its format, so it hashes the bytes.
// It includes the headers that give the body its meaning, or one stored write could vouch for several requests.
func (c *RouteCall) fingerprint(m *Method) []byte {
	r := c.Request
	target := []string{r.Method, r.URL.RequestURI()}
	for _, name := range []string{"Content-Type", "Content-Encoding", IfMatchKey, IfNoneMatchKey} {
		target = append(target, strings.Join(r.Header.Values(name), ","))
	}
	sum := fingerprint(m.Name, []byte(strings.Join(target, "\n")), c.Body)
	return sum[:]
}

func (c *RouteCall) Reset() {
	c.ResponseHeader = c.Preset.Clone()
	c.Code = 0
	c.response = nil
	c.Err = nil
}

// Header implements http.ResponseWriter.
func (c *RouteCall) Header() http.Header { return c.ResponseHeader }

// WriteHeader implements http.ResponseWriter. It drops informational responses.
func (c *RouteCall) WriteHeader(code int) {
	if c.Code == 0 && code >= http.StatusOK {
		c.Code = code
	}
}

// Write implements http.ResponseWriter.
func (c *RouteCall) Write(p []byte) (int, error) {
	c.WriteHeader(http.StatusOK)
	if len(c.response) > c.MaxResponse { // memory.admitResponse will refuse it, so the client never gets a part
		return 0, responseTooLarge(c.MaxResponse).Err()
	}
	c.response = append(c.response, p...)
	return len(p), nil
}
