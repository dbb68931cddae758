package dispatch

import (
	"context"
	"net/http"
	"time"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
)

// WebCall is the unary call of an HTTP request that is admitted.
type WebCall struct {
	Request *http.Request
	Client  *Client
	Method  *Method
	Codec   frame.Codec
	Body    []byte
	// Decode, if not nil, decodes the request in place of Body.
	Decode func(any) error
	// Timeout is 0 only if the context comes from NewTransfer.
	Timeout time.Duration
}

// ServeWeb serves a call, and returns its results. If the method has not returned by the timeout or the end of ctx,
// ServeWeb gives up after the grace period.
func (c *Calls) ServeWeb(ctx context.Context, call WebCall) *RequestCtx {
	conn := webConn(ctx, call.Codec, call.Request, call.Client)
	conn.webHeader, conn.written, conn.Enclosed = call.Request.Header, call.Request.Context(), true
	r := &RequestCtx{Target: call.Method, Body: call.Body, Decode: call.Decode}
	if call.Timeout > 0 {
		r.Deadline = time.Now().Add(call.Timeout)
	}
	c.Call(conn, r)
	return r.Wait()
}
