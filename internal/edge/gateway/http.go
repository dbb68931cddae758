package gateway

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errdetail"
)

// grace is the extra time that a handler gets to return after its context ends.
const grace = time.Second

// writeGrace is the extra time that a client gets to read the response after the request's timeout.
const writeGrace = 10 * time.Second

// ServeHTTP implements http.Handler.
func (g *httpHandler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if st := g.checkProxy(r.Header.Values(forwardedFor)); st != nil {
		fail(w, st)
		return
	}
	g.proxies.address(r)
	start, out := time.Now(), &recorder{ResponseWriter: w, trace: traceparentOf(r.Header)}
	if ctx := g.access.begin(r.Context()); ctx != r.Context() {
		r, out.entry = r.WithContext(ctx), entryOf(ctx)
		defer g.access.http(out, r, start)
	}
	defer func() {
		switch p := recover(); p {
		case nil:
		case http.ErrAbortHandler: //nolint:errorlint // compared by identity in net/http, too
			panic(p)
		default:
			st := g.errorMapper.panicked(r.Context(), r.Method+" "+r.URL.Path, p)
			if out.code != 0 {
				panic(http.ErrAbortHandler) // the response is partly written, so abort it
			}
			fail(out, st)
		}
	}()
	if builtin := g.builtins[r.URL.Path]; builtin != nil {
		builtin(out, r)
		return
	}
	g.api.ServeHTTP(out, r)
}

func serveHealth(w http.ResponseWriter, r *http.Request) {
	serveFixed(w, r, []byte("{\"status\":\"ALIVE\"}\n"))
}

func (g *httpHandler) serveReadiness(w http.ResponseWriter, r *http.Request) {
	if !g.serving() {
		fail(w, newStatus(codes.Unavailable, "", nil, "not serving"))
		return
	}
	serveFixed(w, r, []byte("{\"status\":\"SERVING\"}\n"))
}

func (g *httpHandler) serveOpenAPI(w http.ResponseWriter, r *http.Request) {
	if g.openapi == nil || g.cfg.RESTDisabled {
		g.noRoute(w, r, http.StatusNotFound)
		return
	}
	serveFixed(w, r, g.openapi())
}

func (g *httpHandler) serveSocket(w http.ResponseWriter, r *http.Request) {
	if g.cfg.WebSocket.Disabled {
		g.noRoute(w, r, http.StatusNotFound)
		return
	}
	g.sockets.ServeHTTP(w, r)
}

func serveFixed(w http.ResponseWriter, r *http.Request, body []byte) {
	if r.Method != http.MethodGet && r.Method != http.MethodHead {
		notAllowed(w, r, []string{http.MethodGet, http.MethodHead})
		return
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Content-Length", strconv.Itoa(len(body)))
	w.WriteHeader(http.StatusOK)
	if r.Method == http.MethodGet {
		_, _ = w.Write(body)
	}
}

// serveAPI serves the Connect and gRPC-Web protocols and the services' HTTP routes.
func (g *httpHandler) serveAPI(w http.ResponseWriter, r *http.Request) {
	switch call, isConnect := w.(*connectCall); {
	case isConnect:
		g.connect.serve(call, r)
	case r.URL.Path == devtoken.Path && g.cfg.development() != nil:
		g.bounded(w, r, func(in received) { g.serveToken(w, r, in.body) })
	case g.cfg.RESTDisabled:
		g.noRoute(w, r, http.StatusNotFound)
	default:
		g.mux.ServeHTTP(w, r)
	}
}

// received holds the parts of a request that httpHandler.bounded has already read.
type received struct {
	body    []byte
	timeout time.Duration // timeout for the method call
}

// bounded is like boundedRaw for a request that the edge will decode.
func (g *httpHandler) bounded(w http.ResponseWriter, r *http.Request, next func(received)) {
	g.boundedRaw(w, r, func(in received) {
		st := checkURL(r.URL)
		_, isConnect := w.(*connectCall) // connect-go negotiates compression
		if e := r.Header.Get("Content-Encoding"); e != "" && e != "identity" && !isConnect {
			st = newStatus(codes.InvalidArgument, "", nil, "Content-Encoding %q is not supported; send the body uncompressed", e)
		}
		if st != nil {
			g.admission.Budget(clientOf(r.Context(), r.RemoteAddr).account).Charge(budget.Bytes(len(in.body)))
			fail(w, st)
			return
		}
		next(in)
	})
}

// boundedRaw applies the edge's limits to a request: it admits it, sets deadlines and reads the size-limited body, and
// then calls the next handler. Nothing is read for a request that is refused.
func (g *httpHandler) boundedRaw(w http.ResponseWriter, r *http.Request, next func(received)) {
	who := clientOf(r.Context(), r.RemoteAddr).account
	reservation, st := g.admission.Reserve(who, admission.Cost{admission.Requests: 1})
	g.describeLimits(w.Header(), who, st == g.admission.Full(admission.Requests))
	if st != nil {
		g.observer.traffic.codes[st.Code()].Add(1) // the request never becomes a call
		fail(w, st)
		return
	}
	defer reservation.Release()
	if st := checkOwnHeaders(r.Header); st != nil {
		fail(w, st)
		return
	}
	timeout, st := timeoutIn(r.Header, g.cfg.DefaultTimeout)
	if st != nil {
		fail(w, st)
		return
	}
	timeout = g.allowedTimeout(r.Context(), timeout)
	// The deadlines limit how long a slow client can keep its reservation. A long timeout extends only the
	// time for the response, not the time to send the request.
	control := http.NewResponseController(w)
	_ = control.SetReadDeadline(time.Now().Add(min(timeout, g.cfg.DefaultTimeout)))
	_ = control.SetWriteDeadline(time.Now().Add(timeout + writeGrace)) // applies until the next request
	body, st := g.readBody(w, r)
	g.admission.Budget(who).Charge(budget.Bytes(len(r.RequestURI))) // calls.finish charges for the body
	if st != nil {
		w.Header().Set("Connection", "close")
		fail(w, st)
		// Drain the rest of the body. A client that is disconnected while it is still sending might
		// never read the response.
		_ = control.Flush()
		_ = control.SetReadDeadline(time.Now().Add(grace))
		_, _ = io.CopyN(io.Discard, r.Body, 8*int64(g.cfg.MaxRequestBytes))
		return
	}
	_ = control.SetReadDeadline(time.Time{})
	next(received{body, timeout})
}

// readBody reads the request body, and fails if it exceeds MaxRequestBytes.
func (g *httpHandler) readBody(w http.ResponseWriter, r *http.Request) ([]byte, *status.Status) {
	limit := int64(g.cfg.MaxRequestBytes)
	if r.ContentLength > limit {
		return nil, tooLarge(limit)
	}
	body, err := g.memory.readAll(clientOf(r.Context(), r.RemoteAddr), http.MaxBytesReader(w, r.Body, limit))
	if err == nil {
		return body, nil
	}
	if st, ok := status.FromError(err); ok {
		return nil, st
	}
	if _, ok := errors.AsType[*http.MaxBytesError](err); ok {
		return nil, tooLarge(limit)
	}
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, newStatus(codes.InvalidArgument, "", nil, "the body did not arrive in time")
	}
	return nil, newStatus(codes.InvalidArgument, "", nil, "the body could not be read: %v", err)
}

func tooLarge(limit int64) *status.Status {
	return newStatus(codes.ResourceExhausted, errreason.TooLarge, map[string]string{errdetail.LimitBytes: strconv.FormatInt(limit, 10)},
		"the request is larger than %d bytes, the limit of this edge", limit)
}

// checkRequest rejects a URL or header that is not valid in a protobuf message or gRPC metadata.
func checkRequest(r *http.Request) *status.Status {
	return cmp.Or(checkURL(r.URL), checkOwnHeaders(r.Header))
}

// checkOwnHeaders rejects a value of ownHeaders that is not valid in gRPC metadata.
func checkOwnHeaders(h http.Header) *status.Status {
	for _, name := range ownHeaders {
		for _, v := range h.Values(name) {
			if !printable(v) {
				return notPrintable(name)
			}
		}
	}
	return nil
}

// checkURL rejects a malformed query, and invalid UTF-8, which protobuf strings cannot hold.
func checkURL(u *url.URL) *status.Status {
	if !utf8.ValidString(u.Path) {
		return newStatus(codes.InvalidArgument, "", nil, "the path is not valid UTF-8")
	}
	values, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return newStatus(codes.InvalidArgument, "", nil, "the query is malformed: %v", err)
	}
	for name, list := range values {
		for _, v := range list {
			if !utf8.ValidString(name) || !utf8.ValidString(v) {
				return newStatus(codes.InvalidArgument, "", nil, "the query parameter %q is not valid UTF-8", name)
			}
		}
	}
	return nil
}

var timeoutUnits = map[byte]time.Duration{
	'H': time.Hour, 'M': time.Minute, 'S': time.Second, 'm': time.Millisecond, 'u': time.Microsecond, 'n': time.Nanosecond,
}

// timeoutIn returns the timeout in the Connect-Timeout-Ms or Grpc-Timeout header, or the given default if both
// are absent.
func timeoutIn(h http.Header, missing time.Duration) (time.Duration, *status.Status) {
	if text := h.Get(connectTimeoutHeader); text != "" {
		ms, err := strconv.ParseInt(text, 10, 64)
		if err != nil || ms <= 0 || ms > quantity.CeilMs(maxTimeout) {
			return 0, newStatus(codes.InvalidArgument, "", nil,
				"connect-timeout-ms %q is not valid; use a number of milliseconds from 1 to %d", text, quantity.CeilMs(maxTimeout))
		}
		return time.Duration(ms) * time.Millisecond, nil
	}
	text := h.Get("Grpc-Timeout")
	if text == "" {
		return missing, nil
	}
	timeout, err := parseTimeout(text)
	if err != nil {
		return 0, newStatus(codes.InvalidArgument, "", nil, "%s", err)
	}
	return timeout, nil
}

// parseTimeout reads the value of a grpc-timeout header: up to 8 digits and a
// unit.
func parseTimeout(text string) (time.Duration, error) {
	if n := len(text); n >= 2 && n <= 9 {
		unit, known := timeoutUnits[text[n-1]]
		digits, err := strconv.ParseUint(text[:n-1], 10, 32)
		switch {
		case !known || err != nil || digits == 0:
		case digits > uint64(maxTimeout/unit):
			return 0, fmt.Errorf("grpc-timeout %q is longer than the maximum of %v", text, maxTimeout)
		default:
			return time.Duration(digits) * unit, nil //nolint:gosec // the value is below 24 h
		}
	}
	return 0, fmt.Errorf("grpc-timeout %q is not valid; use a positive number of up to 8 digits followed by H, M, S, m, u or n", text)
}

// recorder records the status and size of a response, and adds the default headers.
type recorder struct {
	http.ResponseWriter
	code  int
	bytes int
	// trace is the request's traceparent. It is echoed in the response unless the handler sets one.
	trace string
	entry *logEntry
}

func (w *recorder) WriteHeader(code int) {
	if w.code == 0 && code >= 200 {
		w.code = code
		w.Header().Set("X-Content-Type-Options", "nosniff")
		if w.Header().Get("Cache-Control") == "" {
			w.Header().Set("Cache-Control", "no-store")
		}
		if w.trace != "" && w.Header().Get(returnedHeaders[txnctx.HeaderTraceparent]) == "" {
			w.Header().Set(returnedHeaders[txnctx.HeaderTraceparent], w.trace)
		}
	}
	w.ResponseWriter.WriteHeader(code)
}

func (w *recorder) Write(p []byte) (int, error) {
	if w.code == 0 {
		w.WriteHeader(http.StatusOK)
	}
	n, err := w.ResponseWriter.Write(p)
	w.bytes += n
	return n, err
}

// Unwrap lets http.ResponseController reach the connection.
func (w *recorder) Unwrap() http.ResponseWriter { return w.ResponseWriter }

// Flush implements http.Flusher.
func (w *recorder) Flush() { _ = http.NewResponseController(w.ResponseWriter).Flush() }

// recorderOf returns the recorder that w wraps, or nil.
func recorderOf(w http.ResponseWriter) *recorder {
	for {
		switch at := w.(type) {
		case *recorder:
			return at
		case interface{ Unwrap() http.ResponseWriter }:
			w = at.Unwrap()
		default:
			return nil
		}
	}
}
