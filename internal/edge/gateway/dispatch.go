package gateway

import (
	"cmp"
	"context"
	"net/http"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnsubmit"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/members"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// maxTimeout is the maximum timeout that a client may request.
const maxTimeout = frame.MaxTimeout

// calls runs the services' methods for all protocols. Each call is a RequestCtx, which passes through begin,
// authenticate, admit, its method, and finish. See docs/design/edge.md#the-path-of-a-call.
type calls struct {
	cfg           Config
	methods       methodTable
	errorMapper   errorMapper
	identity      *identity
	members       *members.Cache // nil unless the rules follow memberships
	admission     *admission.Table
	memory        *memory
	subscriptions *subscriptions
	proxies       proxies
	observer      observer
	access        *accessLog
	failures      failures
	// directOnly is set if only loopback protects the server, so that it must refuse what a proxy forwards. Gateway.Serve
	// sets it before serving.
	directOnly bool
	// warned is the set of warnings that warnOnce has logged.
	warned sync.Map
}

// dispatchFrame starts the calls of a frame, and returns without waiting for anything. It does not keep d.
func (c *calls) dispatchFrame(d *DispatchCtx) {
	now := time.Now()
	var previous *client
	var queued *txnsubmit.Client // has transactions to flush
	hint := true                 // only the first invalid call of a frame can get one
	var shared *message          // nil until a call needs it
	for _, r := range d.Requests {
		r.conn, r.start = d.Conn, now
		if st := c.resolve(r); st != nil {
			c.finish(r, c.chargeInvalid(r, previous, st, hint))
			previous, hint = cmp.Or(r.client, previous), false
			continue
		}
		if r.method.fastPath == nil { // the call runs the application's code, which can ask for its message
			if shared == nil {
				shared = newMessage(d.Conn)
			}
			r.message = shared.retain()
		}
		c.observer.begin(r)
		r.client = c.identity.recognize(r, previous)
		if r.client != nil {
			previous = r.client
			queued = c.launch(r, queued)
			continue
		}
		go func() {
			if st := c.authenticate(r); st != nil {
				c.finish(r, st)
				return
			}
			flush(c.launch(r, nil))
		}()
	}
	shared.release()
	flush(queued)
}

// chargeInvalid counts a call that has failed with st in resolve against the rate of its client, or else of its
// connection's client, and returns its final status. Only a call that was counted can get a spelling hint.
func (c *calls) chargeInvalid(r *RequestCtx, previous *client, st *status.Status, hint bool) *status.Status {
	r.client = c.identity.recognize(r, previous)
	who := cmp.Or(r.client, r.conn.client)
	if who == nil {
		return st
	}
	var refused *status.Status
	r.reservation, refused = c.admission.Reserve(who.account, admission.Cost{admission.Requests: 1})
	if refused != nil {
		return refused
	}
	if hint && r.method == nil {
		_, st = c.methods.find(r.Method, true)
	}
	return st
}

// launch admits an authenticated call of a frame and starts its method. The last argument and the result are the
// client that has transactions to flush, or nil.
func (c *calls) launch(r *RequestCtx, queued *txnsubmit.Client) *txnsubmit.Client {
	if st := c.admit(r); st != nil {
		c.finish(r, st)
		return queued
	}
	client := c.startFastPath(r)
	if client == nil {
		go c.runHandler(r)
		return queued
	}
	if client != queued {
		flush(queued)
	}
	return client
}

func flush(client *txnsubmit.Client) {
	if client != nil {
		client.Flush()
	}
}

// resolve validates the request of a call in a frame, finds its method and sets its deadline.
func (c *calls) resolve(r *RequestCtx) (st *status.Status) {
	r.method = c.methods[r.Method]
	if r.method == nil || r.method.unary == nil {
		r.method, st = c.methods.find(r.Method, false)
		if st != nil {
			return st
		}
	}
	timeout := r.Timeout
	switch {
	case len(r.Body) > c.cfg.MaxRequestBytes:
		return tooLarge(int64(c.cfg.MaxRequestBytes))
	case timeout < 0:
		return newStatus(codes.InvalidArgument, "", nil, "timeout is not valid; it must be greater than 0")
	case timeout > maxTimeout:
		return newStatus(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", timeout, maxTimeout)
	case timeout == 0:
		timeout = c.cfg.DefaultTimeout
	case !r.conn.web:
		timeout = beforeClient(timeout)
	}
	r.deadline = r.start.Add(timeout)
	return checkHeader(r)
}

// checkHeader validates r.Header, and converts its names to lower case.
func checkHeader(r *RequestCtx) *status.Status {
	if slices.ContainsFunc(r.Header, func(f Field) bool { return f.Name != strings.ToLower(f.Name) }) {
		r.Header = slices.Clone(r.Header)
		for i := range r.Header {
			r.Header[i].Name = strings.ToLower(r.Header[i].Name)
		}
	}
	size := 0
	for _, f := range r.Header {
		size += len(f.Name) + len(f.Value)
		switch {
		case size > maxHeaderBytes:
			return newStatus(codes.InvalidArgument, "", nil, "the headers have more than %d bytes, the limit of a request", maxHeaderBytes)
		case f.Name == IdempotencyKey:
			return newStatus(codes.InvalidArgument, "", nil,
				"the header %q is not allowed in an envelope; use the field idempotency_key", f.Name)
		case !frame.IsCredential(f.Name) && !frame.IsRequestHeader(f.Name): // a proxy cannot remove it from a frame
			return newStatus(codes.InvalidArgument, "", nil, "the header %q cannot be set by an envelope", f.Name)
		case !printable(f.Value):
			return notPrintable(f.Name)
		}
	}
	return nil
}

// enter is the counterpart of dispatchFrame for a call that has a goroutine of its own. It reports whether the method
// may run. If not, the call has finished.
func (c *calls) enter(r *RequestCtx) bool {
	r.start = time.Now()
	if !r.method.subscription {
		c.observer.begin(r)
	}
	st := c.authenticate(r)
	if st == nil {
		st = c.admit(r)
	}
	if st != nil {
		c.finish(r, st)
	}
	return st == nil
}

// authenticate sets r.client. It may block.
func (c *calls) authenticate(r *RequestCtx) (st *status.Status) {
	defer c.guard(r, &st)
	var err error
	r.client, err = c.identity.identifyCall(r.conn.ctx, r)
	if err != nil {
		return c.errorMapper.clientStatus(r.conn.ctx, r.method.name, err)
	}
	return nil
}

// permit checks that the client of an authenticated call may call its method.
func (c *calls) permit(r *RequestCtx) *status.Status {
	if st := c.checkProxy(r.conn.header[forwardedFor]); st != nil { // ServeHTTP does this itself, and removes the header
		return st
	}
	if !r.conn.tunneled { // otherwise the application has chosen the method, after the other edge authorized its client
		if st := c.identity.authorize(r.method, r.client); st != nil {
			return st
		}
		if r.method.internal {
			return r.method.internalError()
		}
		c.applyDevelopment(r)
	}
	return nil
}

// admit checks the role and the limits of an authenticated call, and makes its reservation. A subscription makes its own.
func (c *calls) admit(r *RequestCtx) (st *status.Status) {
	if st := c.permit(r); st != nil {
		return st
	}
	if st := c.chargePassword(r); st != nil || r.method.subscription {
		return st
	}
	cost := admission.Cost{admission.Methods: 1}
	if !r.conn.enclosed {
		cost[admission.Requests] = 1
	}
	if r.client.untrusted {
		cost[admission.Bytes] = requestBytes(r.method, r.conn.codec, r.Body)
	}
	r.reservation, st = c.admission.Reserve(r.client.account, cost)
	if st != nil {
		return st
	}
	// An end user gets at most the default timeout, because a request keeps its reservation, and its transaction may hold locks.
	if latest := r.start.Add(c.cfg.DefaultTimeout); r.client.caller.EndUser && (r.deadline.IsZero() || r.deadline.After(latest)) {
		r.deadline = latest
	}
	return nil
}

// finish ends a call with st, which is nil or safe to send to the client. It is called exactly once for each call.
func (c *calls) finish(r *RequestCtx, st *status.Status) {
	r.mu.Lock()
	r.ended = true
	r.mu.Unlock()
	if r.client != nil && r.client.caller.EndUser {
		c.admission.Budget(r.client.account).Charge(budget.Bytes(len(r.Body) + len(r.Response)))
	}
	r.Body = nil // a send queue may keep r, but must not keep its whole frame
	if st == nil {
		st = c.memory.admitResponse(r)
	}
	r.Status = st
	if st != nil {
		r.Response = nil
	}
	r.message.release()
	c.observer.end(r)
	c.access.call(r)
	r.reservation.Release()
	if r.finished != nil {
		close(r.finished)
	} else if r.conn.done != nil {
		r.conn.done(r)
	}
}

// warnOnce logs a mistake of the application once for each method, route or Concern, which kind and name identify.
func (c *calls) warnOnce(message, kind, name string, args ...any) {
	if _, warned := c.warned.LoadOrStore([3]string{message, kind, name}, true); !warned {
		c.cfg.Logger.With(kind, name).Warn(message, args...)
	}
}

// guard, when deferred, turns a panic into a status.
func (c *calls) guard(r *RequestCtx, st **status.Status) {
	if p := recover(); p != nil {
		*st = c.errorMapper.panicked(r.conn.ctx, r.method.name, p)
	}
}

func (f errorMapper) panicked(ctx context.Context, what string, p any) *status.Status {
	id := txn.NewID().String()
	f.logger.ErrorContext(ctx, "panic", "method", what, errdetail.ErrorID, id, "panic", p, "stack", string(debug.Stack()))
	return newStatus(codes.Internal, "", map[string]string{errdetail.ErrorID: id}, "internal error")
}

// beforeClient shortens a client's timeout slightly, so that the method times out first and the client still
// receives the error with the transaction ID.
func beforeClient(timeout time.Duration) time.Duration {
	return timeout - min(timeout/20, 50*time.Millisecond)
}

// serveUnary serves a unary gRPC call. It reads the request only once the call is admitted.
func (c *calls) serveUnary(m *method, stream grpc.ServerStream) error {
	timeout := c.cfg.DefaultTimeout
	if at, ok := stream.Context().Deadline(); ok {
		timeout = min(beforeClient(time.Until(at)), maxTimeout)
	}
	r := &RequestCtx{conn: c.remoteConn(stream.Context()), method: m, deadline: time.Now().Add(timeout), finished: make(chan struct{})}
	defer func() { r.unsent.Release() }()
	if c.enter(r) {
		setClient(stream, r.client)
		if st := cmp.Or(receiveRequest(r, stream), checkRetry(r)); st != nil {
			c.finish(r, st)
		} else if !c.awaitFastPath(r) {
			c.runHandler(r)
		}
	}
	// A client's retry policy would list these codes, but gRPC does not retry a call whose response has headers.
	if code := r.Status.Code(); code == codes.Unavailable || code == codes.ResourceExhausted {
		stream.SetTrailer(toMetadata(r.ResponseHeader))
	} else if len(r.ResponseHeader) > 0 {
		_ = stream.SetHeader(toMetadata(r.ResponseHeader)) // fails only if the call has ended
	}
	if len(r.Trailer) > 0 {
		stream.SetTrailer(toMetadata(r.Trailer))
	}
	if r.Status != nil {
		stream.SetTrailer(FailureTrailer(r.conn.header, r.Status))
		return r.Status.Err()
	}
	return stream.SendMsg((*rawMessage)(&r.Response))
}

// receiveRequest reads the request of an admitted gRPC call, and adds its memory to the call's reservation.
func receiveRequest(r *RequestCtx, stream grpc.ServerStream) *status.Status {
	if err := stream.RecvMsg((*rawMessage)(&r.Body)); err != nil {
		return StatusOf(err)
	}
	if !r.client.untrusted {
		return nil
	}
	return r.reservation.Resize(admission.Bytes, requestBytes(r.method, frame.Proto, r.Body))
}

// serveWeb serves the unary call of an HTTP request that is admitted, and returns its results. ctx must have a
// deadline. If the method has not returned when ctx ends, serveWeb gives up after the grace period.
func (c *calls) serveWeb(
	ctx context.Context, request *http.Request, m *method, codec frame.Codec, body []byte, decode func(any) error,
) *RequestCtx {
	conn := c.httpConn(ctx, "", codec, request, nil)
	conn.header, conn.enclosed = metadataOf(request.Header, true), true
	conn.written = request.Context()
	r := &RequestCtx{conn: conn, method: m, Body: body, decode: decode, finished: make(chan struct{})}
	r.deadline, _ = ctx.Deadline()
	if !c.enter(r) || c.awaitFastPath(r) {
		return r
	}
	go c.runHandler(r)
	select {
	case <-r.finished:
		return r
	case <-ctx.Done():
	}
	select {
	case <-r.finished:
		return r
	case <-time.After(grace):
		r.mu.Lock()
		defer r.mu.Unlock()
		return &RequestCtx{Status: StatusOf(ctx.Err()), ResponseHeader: slices.Clone(r.ResponseHeader)}
	}
}
