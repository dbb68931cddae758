package httpapi

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/base/quantity"
	"github.com/rocketcycle/rocketcycle/internal/core/budget"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
)

// ServeHTTP implements http.Handler.
func (g *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if issuer := g.Config.Development(); issuer != nil && issuer.OpenLink(w, r) {
		return
	}
	g.Peers.Address(r)
	start, out := time.Now(), &dispatch.Recorder{ResponseWriter: w, Trace: dispatch.TraceparentOf(r.Header)}
	if ctx := g.Access.Begin(r.Context()); ctx != r.Context() {
		r, out.Entry = r.WithContext(ctx), dispatch.EntryOf(ctx)
		defer g.Access.HTTP(out, r, start)
	}
	defer func() {
		switch p := recover(); p {
		case nil:
		case http.ErrAbortHandler: // compared by identity in net/http, too
			panic(p)
		default:
			st := g.ErrorMapper.Panicked(r.Context(), r.Method+" "+r.URL.Path, p)
			if out.Code != 0 {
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

func (g *Handler) serveReadiness(w http.ResponseWriter, r *http.Request) {
	if !g.serving() {
		fail(w, rpcstatus.New(codes.Unavailable, "", nil, "not serving"))
		return
	}
	serveFixed(w, r, []byte("{\"status\":\"SERVING\"}\n"))
}

func (g *Handler) serveOpenAPI(w http.ResponseWriter, r *http.Request) {
	if g.openapi == nil || g.Config.RESTDisabled {
		g.noRoute(w, r, http.StatusNotFound)
		return
	}
	serveFixed(w, r, g.openapi())
}

func (g *Handler) serveSocket(w http.ResponseWriter, r *http.Request) {
	if g.Config.WebSocket.Disabled {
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
func (g *Handler) serveAPI(w http.ResponseWriter, r *http.Request) {
	switch call, isConnect := w.(*connectCall); {
	case isConnect:
		g.connect.serve(call, r)
	case g.Config.RESTDisabled:
		g.noRoute(w, r, http.StatusNotFound)
	default:
		r = g.withoutTrailingSlash(r)
		if handler := g.fixed[fixedRoute{r.Method, r.URL.EscapedPath()}]; handler != nil {
			handler(w, r, nil)
			return
		}
		g.mux.ServeHTTP(w, r)
	}
}

// received holds the parts of a request that Handler.bounded has already read.
type received struct {
	body []byte
	// rest is the part of a streamed body that follows, or nil.
	rest    io.Reader
	timeout time.Duration // timeout for the method call
	client  *dispatch.Client
	// reservation has admitted the request.
	reservation *admission.Reservation
}

// bounded is like boundedRaw for a request that the edge will decode.
func (g *Handler) bounded(w http.ResponseWriter, r *http.Request, next func(received)) {
	g.boundedRaw(w, r, 0, func(in received) {
		st := checkURL(r.URL)
		_, isConnect := w.(*connectCall) // connect-go negotiates compression
		if e := dispatch.HeaderValue(r.Header, "Content-Encoding"); e != "" && e != "identity" && !isConnect {
			st = rpcstatus.New(codes.InvalidArgument, "", nil, "Content-Encoding %q is not supported; send the body uncompressed", e)
		}
		if st != nil {
			g.Admission.Budget(in.client.Account).Charge(budget.Bytes(len(in.body)))
			fail(w, st)
			return
		}
		next(in)
	})
}

// boundedRaw applies the edge's limits to a request: it admits it, sets deadlines and reads the size-limited body, and
// then calls the next handler. Nothing is read for a request that is refused. If maxStreamed is not 0, it is the limit
// of a streamed body, of which only the beginning is read.
func (g *Handler) boundedRaw(w http.ResponseWriter, r *http.Request, maxStreamed int64, next func(received)) {
	client := dispatch.ClientOf(r.Context(), r.RemoteAddr)
	who := client.Account
	reservation, st := g.Admission.Reserve(who, admission.Cost{admission.Requests: 1})
	g.Admission.DescribeLimits(w.Header(), who, st == g.Admission.Full(admission.Requests))
	if st != nil {
		g.Observer.CountRefusal(st.Code())
		fail(w, st)
		return
	}
	defer reservation.Release()
	if st := checkOwnHeaders(r.Header); st != nil {
		fail(w, st)
		return
	}
	timeout, st := timeoutIn(r.Header, g.Config.DefaultTimeout)
	if st != nil {
		fail(w, st)
		return
	}
	timeout = g.Admission.AllowedTimeout(r.Context(), timeout)
	// The deadlines limit how long a slow client can keep its reservation. A long timeout extends only the
	// time for the response, not the time to send the request.
	control := http.NewResponseController(w)
	now := time.Now()
	_ = control.SetReadDeadline(now.Add(min(timeout, g.Config.DefaultTimeout)))
	_ = control.SetWriteDeadline(now.Add(timeout + dispatch.WriteGrace)) // applies until the next request
	body, rest, st := g.readBody(w, r, client, maxStreamed)
	g.Admission.Budget(who).Charge(budget.Bytes(len(r.RequestURI))) // Calls.Finish charges for the body
	if st != nil {
		g.respondEarly(w, r, func() { fail(w, st) })
		return
	}
	_ = control.SetReadDeadline(time.Time{})
	next(received{body, rest, timeout, client, &reservation})
}

// respondEarly calls respond for a request whose body has not been read to its end, and then drains that body. A client
// that is disconnected while it is still sending might never read the response.
func (g *Handler) respondEarly(w http.ResponseWriter, r *http.Request, respond func()) {
	w.Header().Set("Connection", "close")
	respond()
	control := http.NewResponseController(w)
	_ = control.Flush()
	_ = control.SetReadDeadline(time.Now().Add(dispatch.Grace))
	n, _ := io.CopyN(io.Discard, r.Body, 8*int64(g.Config.MaxRequestBytes))
	g.Admission.Budget(dispatch.ClientOf(r.Context(), r.RemoteAddr).Account).Charge(budget.Streamed(int(n)))
}

// readBody reads the request body, or the beginning of a streamed one, and fails if it exceeds its limit.
func (g *Handler) readBody(
	w http.ResponseWriter, r *http.Request, client *dispatch.Client, maxStreamed int64,
) (body []byte, rest io.Reader, _ *status.Status) {
	if r.Body == http.NoBody { // saves every GET a buffer
		return nil, nil, nil
	}
	limit := cmp.Or(maxStreamed, int64(g.Config.MaxRequestBytes))
	if r.ContentLength > limit {
		return nil, nil, rpcstatus.TooLarge(limit)
	}
	whole := http.MaxBytesReader(w, r.Body, limit)
	var first io.Reader = whole
	if maxStreamed > 0 {
		first = io.LimitReader(whole, dispatch.SmallBytes)
	}
	body, err := g.Memory.ReadAll(client, first)
	if err != nil {
		return nil, nil, dispatch.BodyError(err)
	}
	if maxStreamed > 0 && len(body) == dispatch.SmallBytes {
		rest = whole
	}
	return body, rest, nil
}

// checkRequest rejects a URL or header that is not valid in a protobuf message or gRPC metadata.
func checkRequest(r *http.Request) *status.Status {
	return cmp.Or(checkURL(r.URL), checkOwnHeaders(r.Header))
}

// checkOwnHeaders rejects a value of OwnHeaders that is not valid in gRPC metadata.
func checkOwnHeaders(h http.Header) *status.Status {
	for _, name := range dispatch.OwnHeaders {
		for _, v := range h[name] {
			if !frame.Printable(v) {
				return dispatch.NotPrintable(name)
			}
		}
	}
	return nil
}

// checkURL rejects a malformed query, and invalid UTF-8, which protobuf strings cannot hold.
func checkURL(u *url.URL) *status.Status {
	if !utf8.ValidString(u.Path) {
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the path is not valid UTF-8")
	}
	if u.RawQuery == "" {
		return nil
	}
	values, err := url.ParseQuery(u.RawQuery)
	if err != nil {
		return rpcstatus.New(codes.InvalidArgument, "", nil, "the query is malformed: %v", err)
	}
	for name, list := range values {
		for _, v := range list {
			if !utf8.ValidString(name) || !utf8.ValidString(v) {
				return rpcstatus.New(codes.InvalidArgument, "", nil, "the query parameter %q is not valid UTF-8", name)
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
	if text := dispatch.HeaderValue(h, connectTimeoutHeader); text != "" {
		ms, err := strconv.ParseInt(text, 10, 64)
		if err != nil || ms <= 0 || ms > quantity.CeilMs(dispatch.MaxTimeout) {
			return 0, rpcstatus.New(codes.InvalidArgument, "", nil,
				"connect-timeout-ms %q is not valid; use a number of milliseconds from 1 to %d", text, quantity.CeilMs(dispatch.MaxTimeout))
		}
		return time.Duration(ms) * time.Millisecond, nil
	}
	text := dispatch.HeaderValue(h, "Grpc-Timeout")
	if text == "" {
		return missing, nil
	}
	timeout, err := parseTimeout(text)
	if err != nil {
		return 0, rpcstatus.New(codes.InvalidArgument, "", nil, "%s", err)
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
		case digits > uint64(dispatch.MaxTimeout/unit):
			return 0, fmt.Errorf("grpc-timeout %q is longer than the maximum of %v", text, dispatch.MaxTimeout)
		default:
			return time.Duration(digits) * unit, nil // the value is below 24 h
		}
	}
	return 0, fmt.Errorf("grpc-timeout %q is not valid; use a positive number of up to 8 digits followed by H, M, S, m, u or n", text)
}

// recorderOf returns the recorder that w wraps, or nil.
func recorderOf(w http.ResponseWriter) *dispatch.Recorder {
	for {
		switch at := w.(type) {
		case *dispatch.Recorder:
			return at
		case interface{ Unwrap() http.ResponseWriter }:
			w = at.Unwrap()
		default:
			return nil
		}
	}
}

// authenticating rejects unauthenticated requests before their body is read.
func (o *Origins) authenticating(i *dispatch.Identity, next http.Handler) http.Handler {
	if i.Authenticator == nil {
		return next
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r, st := i.Authenticated(r, o.cookiesOf(r))
		if st != nil {
			fail(w, st)
			return
		}
		next.ServeHTTP(w, r)
	})
}
