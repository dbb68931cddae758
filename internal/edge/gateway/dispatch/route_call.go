package dispatch

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"

	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// ErrorWriter writes an error response in the application's format. See edge.WithErrorWriter.
type ErrorWriter = func(w http.ResponseWriter, status int, err *txn.Error)

// RouteCall is a call of a route. A route runs as a unary method, so that it has the same caller, limits, idempotency
// and interceptors. To the rest of the gateway, its request and response are empty messages.
//
// A RouteCall is the handler's ResponseWriter. It holds the response back, because the call can still fail after the
// handler has returned. Of a streamed response, it holds back the last piece. It belongs to the handler's goroutine
// until the call has finished. See docs/design/edge.md#routes.
type RouteCall struct {
	Route   *Route
	Request *http.Request
	// Body is the body of the request, or its beginning if it is streamed.
	Body []byte
	// Transfer is nil unless the route streams its request or its response.
	Transfer *Transfer
	// Preset has the response headers that the edge and the middleware have set.
	Preset http.Header
	// MaxResponse limits a response that is not streamed.
	MaxResponse int
	// SendHeader begins a streamed response. returned has the headers that the edge has set for the call.
	SendHeader func(returned []Field)

	ResponseHeader http.Header
	Code           int   // 0 until the handler has chosen one
	Err            error // given to WriteError
	response       []byte
	written        int64

	// upload is nil unless the request is streamed.
	upload *upload
	// target is what the fingerprint has besides the body. It is nil if the fingerprint does not depend on the request.
	target []byte
	// keyed is nil unless the request has an idempotency key.
	keyed *txnctx.Request
	// begin sends the header of a streamed response, unless the call must fail. It is nil once it has been called.
	begin func() error
	// The handler may run its transactions on other goroutines, which use these fields.
	responding, wrote atomic.Bool
}

// MethodOf returns the method that stands for a route.
func (c *Calls) MethodOf(route *Route) *Method {
	verb, _, _ := strings.Cut(route.Pattern, " ")
	empty := (*emptypb.Empty)(nil).ProtoReflect().Type()
	m := &Method{
		Name: "/" + route.Pattern, ShortName: route.Pattern, Route: true, Role: auth.Submitter, Input: empty, Output: empty,
		ReadOnly: verb == http.MethodGet || verb == http.MethodHead, Anonymous: route.Public || route.Anonymous,
		TakesPassword: route.Password, Transfers: route.MaxRequestBytes > 0 || route.MaxResponseBytes > 0, notes: c.ErrorMapper.Notes,
	}
	m.EndUsers = m.Anonymous || route.EndUsers
	if m.EndUsers && m.ReadOnly { // a viewer may read whatever an end user may
		m.Role = auth.Viewer
	}
	info := &grpc.UnaryServerInfo{Server: route.Handler, FullMethod: m.Name}
	serve := func(ctx context.Context, _ any) (any, error) { return &emptypb.Empty{}, RouteCallOf(ctx).serve(ctx) }
	m.Unary = func(_ any, ctx context.Context, _ func(any) error, around grpc.UnaryServerInterceptor) (any, error) {
		if route.Public { // its handler authenticates the request itself, and its transactions are independent of the request
			return serve(txn.WithCaller(ctx, txn.Caller{}), nil)
		}
		return around(ctx, &emptypb.Empty{}, info, serve)
	}
	c.Observer.Prepare(m)
	return m
}

type RouteCallKey struct{}

// RouteCallOf returns the RouteCall to which ctx belongs, or nil.
func RouteCallOf(ctx context.Context) *RouteCall {
	c, _ := ctx.Value(RouteCallKey{}).(*RouteCall)
	return c
}

// fingerprint returns the fingerprint of the request. The edge does not know its format, so it hashes the bytes.
// It includes the headers that give the body its meaning, or one stored write could vouch for several requests.
//
// For a streamed request, endRequest replaces it before it is used.
func (c *RouteCall) fingerprint(m *Method) []byte {
	r := c.Request
	target := []string{m.Name, r.Method, r.URL.RequestURI()}
	for _, name := range []string{"Content-Type", "Content-Encoding", IfMatchKey, IfNoneMatchKey} {
		target = append(target, strings.Join(r.Header.Values(name), ","))
	}
	c.target = []byte(strings.Join(target, "\n"))
	sum := fingerprint("", c.target, c.Body)
	return sum[:]
}

// serve calls the route's handler, and returns the error of the call.
func (c *RouteCall) serve(ctx context.Context) error {
	if c.Transfer != nil && c.ResponseHeader != nil {
		return txn.Errorf(errcode.Internal, "an interceptor has called a route again, but its stream cannot be repeated")
	}
	c.ResponseHeader = c.Preset.Clone()
	c.Code = 0
	c.response = nil
	c.Err = nil
	r := c.Request.WithContext(ctx)
	r.Body = io.NopCloser(bytes.NewReader(c.Body))
	if c.Transfer == nil {
		c.Route.Handler.ServeHTTP(c, r)
		return c.Err
	}
	c.Err = c.serveStream(ctx, r)
	return c.Err
}

func (c *RouteCall) serveStream(ctx context.Context, r *http.Request) error {
	c.keyed = txnctx.RequestOf(ctx)
	c.begin = func() error { return c.beginResponse(ctx) }
	c.Transfer.attach(ctx)
	if c.Route.MaxRequestBytes > 0 {
		c.upload = newUpload(c.Body, c.Transfer, c.target != nil)
		r.Body = io.NopCloser(c.upload)
	}
	c.Route.Handler.ServeHTTP(c, r.WithContext(txnctx.WithQueryHook(ctx, c.Transfer.holdConnection)))
	c.endRequest()
	// The handler may have ignored the failure, or have taken it for the end of its data.
	failure := c.Transfer.failure(ctx)
	switch {
	case failure == nil:
		return c.Err
	case c.wrote.Load(), c.Route.Public && c.Request.Method != http.MethodGet: // nothing tracks the writes of the latter
		return rpcstatus.UnfinishedError{Err: failure}
	case c.keyed != nil:
		// The fingerprint may be incomplete. Like a refusal at admission, the failure says nothing about earlier attempts.
		c.keyed.MarkChecked()
	}
	return failure
}

// abandon leaves the idempotency key as serveStream would have, if the handler had not panicked. c may be nil.
func (c *RouteCall) abandon(ctx context.Context) {
	if c == nil || c.keyed == nil {
		return
	}
	c.endRequest()
	if c.Transfer.failure(ctx) != nil {
		c.keyed.MarkChecked()
	}
}

// endRequest ends the handler's access to a streamed request, and completes its fingerprint. That takes the whole body,
// even if the handler has ignored it.
func (c *RouteCall) endRequest() {
	if c.upload == nil {
		return
	}
	if digest := c.upload.end(); digest != nil && c.keyed != nil {
		sum := fingerprint("", c.target, digest)
		c.keyed.SetFingerprint(sum[:])
	}
}

// checkWrite returns an error if step writes, but the streams of its route are not ready for that. c may be nil.
func (c *RouteCall) checkWrite(step txn.Step) error {
	if c == nil || c.Transfer == nil || step.ReadOnly() {
		return nil
	}
	// A client that has seen the status must be able to rely on it.
	if c.responding.Load() {
		return txn.Errorf(errcode.Internal, "%s was not submitted: the route has begun its response; run the transaction first", step)
	}
	// The rest of the body may never arrive, or differ in a retry.
	if c.Route.MaxRequestBytes > 0 && (c.upload == nil || !c.upload.isConsumed()) {
		return c.Transfer.fail(txn.Errorf(errcode.Internal,
			"%s was not submitted: the route has not read its whole request; read the body to its end first", step))
	}
	c.endRequest()
	if err := c.Transfer.Err(); err != nil {
		return err
	}
	c.wrote.Store(true)
	return nil
}

// beginResponse makes the checks that otherwise follow the handler, and sends the header.
func (c *RouteCall) beginResponse(ctx context.Context) error {
	c.endRequest()
	if err := c.Transfer.Err(); err != nil {
		return err
	}
	if err := checkResponse(ctx, nil); err != nil {
		return err
	}
	if IsEventStream(c.ResponseHeader.Get("Content-Type")) {
		c.ResponseHeader.Set("X-Accel-Buffering", "no") // stop proxies from buffering the stream
		if err := c.Transfer.becomeSubscription(ctx); err != nil {
			return c.Transfer.fail(err)
		}
	}
	var returned []Field
	if call, ok := grpc.ServerTransportStreamFromContext(ctx).(transportStream); ok {
		call.r.mu.Lock()
		returned = slices.Clone(call.r.ResponseHeader)
		call.r.mu.Unlock()
	}
	return c.Transfer.begin(func() { c.SendHeader(returned) })
}

// Header implements http.ResponseWriter.
func (c *RouteCall) Header() http.Header { return c.ResponseHeader }

// WriteHeader implements http.ResponseWriter. It drops informational responses.
func (c *RouteCall) WriteHeader(code int) {
	switch {
	case code < http.StatusOK:
	case c.Code == 0:
		c.Code = code
		if c.Route.MaxResponseBytes > 0 {
			c.responding.Store(true)
			c.upload.forbid() // whatever the size of the response, so that the mistake shows in the first test
		}
	case c.Code < http.StatusBadRequest && code >= http.StatusBadRequest && c.Err == nil:
		// This is http.Error after a part of the response. Its text must not pass for the end of a success.
		c.Err = txn.Errorf(errcode.Internal, "the route has failed with the status %d after it had begun its response", code)
	}
}

// Write implements http.ResponseWriter.
func (c *RouteCall) Write(p []byte) (int, error) {
	c.WriteHeader(http.StatusOK)
	if c.Err != nil {
		return 0, c.Err
	}
	if c.Route.MaxResponseBytes > 0 {
		return c.stream(p)
	}
	if len(c.response) > c.MaxResponse { // memory.admitResponse will refuse it, so the client never gets a part
		return 0, responseTooLarge(int64(c.MaxResponse)).Err()
	}
	c.response = append(c.response, p...)
	return len(p), nil
}

// stream is Write for a streamed response. It sends a piece only when more follows, so that even a response with a
// Content-Length is incomplete until the call has succeeded.
func (c *RouteCall) stream(p []byte) (n int, _ error) {
	c.written += int64(len(p))
	if limit := c.Route.MaxResponseBytes; c.written > limit {
		return 0, c.Transfer.fail(responseTooLarge(limit).Err())
	}
	for n < len(p) {
		if len(c.response) == SmallBytes {
			if err := c.send(false); err != nil {
				return n, err
			}
		}
		size := min(len(p)-n, SmallBytes-len(c.response))
		c.response = append(c.response, p[n:n+size]...)
		n += size
	}
	return n, nil
}

// send passes on what has been held back. After an error, the call fails.
func (c *RouteCall) send(flush bool) error {
	if begin := c.begin; begin != nil {
		c.begin = nil
		c.Err = begin()
	}
	if c.Err == nil {
		c.Err = c.Transfer.write(c.response, flush)
		c.response = c.response[:0]
	}
	return c.Err
}

// Flush implements http.Flusher.
func (c *RouteCall) Flush() { _ = c.FlushError() }

// FlushError is the method that http.ResponseController prefers to Flush.
func (c *RouteCall) FlushError() error {
	if c.Route.MaxResponseBytes == 0 {
		return http.ErrNotSupported
	}
	c.WriteHeader(http.StatusOK)
	if c.Err != nil {
		return c.Err
	}
	return c.send(true)
}
