package dispatch

import (
	"context"
	"net/http"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// ServeWeb serves the unary call of an HTTP request that is admitted, and returns its results. ctx must have a
// deadline, or come from NewTransfer. If the method has not returned when ctx ends, ServeWeb gives up after the grace period.
func (c *Calls) ServeWeb(
	ctx context.Context, request *http.Request, m *Method, codec frame.Codec, body []byte, decode func(any) error,
) *RequestCtx {
	conn := webConn(ctx, codec, request)
	conn.webHeader, conn.written, conn.Enclosed = request.Header, request.Context(), true
	r := &RequestCtx{Target: m, Body: body, Decode: decode}
	r.Deadline, _ = ctx.Deadline()
	c.Call(conn, r)
	return r.Wait()
}
