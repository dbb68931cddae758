package httpapi

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math"
	"net/http"
	"path"
	"regexp"
	"strconv"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

const (
	connectVersionHeader = "Connect-Protocol-Version"
	connectTimeoutHeader = "Connect-Timeout-Ms"
	grpcStatusHeader     = "Grpc-Status"
)

// connectResponseHeaders lists the response headers that browser clients of these protocols must be able to read.
var connectResponseHeaders = []string{
	grpcStatusHeader, "Grpc-Message", "Grpc-Status-Details-Bin", "Grpc-Encoding", "Connect-Content-Encoding",
}

// procedurePath matches a path of the form /package.Service/Method, but not /v1/players.
var procedurePath = regexp.MustCompile(`^/\w+(\.\w+)+/\w+$`)

// connectServer serves the Connect and gRPC-Web protocols, and gRPC, on the HTTP port. connect-go implements
// their framing. It shares the limits, decoding and interceptors with REST.
type connectServer struct {
	web      *Handler
	handlers map[string]http.Handler // by full method name; only for methods that clients can call
	services map[string]bool         // the paths /package.Service of all services
	errors   *connect.ErrorWriter
}

func newConnectServer(web *Handler) *connectServer {
	s := &connectServer{web: web, handlers: map[string]http.Handler{}, services: map[string]bool{}, errors: connect.NewErrorWriter()}
	options := connect.WithHandlerOptions(
		connect.WithCodec(connectCodec{"proto", frame.Proto, web.Config.Logger}),
		connect.WithCodec(connectCodec{"json", frame.JSON, web.Config.Logger}),
		connect.WithCodec(connectCodec{"json; charset=utf-8", frame.JSON, web.Config.Logger}),
		withBoundedGzip(web.Config.MaxRequestBytes),
		// Never compress responses. The size of a compressed response can reveal a private field to an attacker
		// who controls another part of it (BREACH), and each event would be compressed once per subscriber.
		connect.WithCompressMinBytes(math.MaxInt),
	)
	for name, m := range web.Methods {
		s.services[path.Dir(name)] = true
		switch {
		case m.Internal || m.Info.IsClientStream:
		case m.Info.IsServerStream:
			// The interceptor replaces the implementation, so there is none.
			s.handlers[name] = connect.NewServerStreamHandler[connectRequest, connectResponse](name, nil, options,
				connect.WithInterceptors(connectStreams{s}))
		case m.ReadOnly:
			s.handlers[name] = connect.NewUnaryHandler(name, s.unary, options, connect.WithIdempotency(connect.IdempotencyNoSideEffects))
		default:
			s.handlers[name] = connect.NewUnaryHandler(name, s.unary, options)
		}
	}
	return s
}

// recognize replaces the ResponseWriter of each request for this server with a connectCall. It runs before any
// check that can reject the request, so that the client receives the error in its own protocol.
func (s *connectServer) recognize(next http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		// A path in a known service is ours even if the method is misspelled.
		ours := s.services[path.Dir(r.URL.Path)] || declaresConnect(r) && procedurePath.MatchString(r.URL.Path)
		if ours && r.Method != http.MethodOptions {
			w = &connectCall{ResponseWriter: w, request: r, method: s.web.Methods[r.URL.Path], errors: s.errors}
			dispatch.EntryOf(r.Context()).SetProtocol(protocolOf(r))
		}
		next.ServeHTTP(w, r)
	})
}

// declaresConnect reports whether r has a header or parameter that only these protocols use.
func declaresConnect(r *http.Request) bool {
	contentType := dispatch.HeaderValue(r.Header, "Content-Type")
	return dispatch.HeaderValue(r.Header, connectVersionHeader) != "" || strings.HasPrefix(contentType, "application/grpc") ||
		strings.HasPrefix(contentType, "application/connect+") || strings.Contains(r.URL.RawQuery, "connect=v1")
}

// protocolOf returns the name of a request's protocol, for the access log.
func protocolOf(r *http.Request) string {
	switch contentType := r.Header.Get("Content-Type"); {
	case strings.HasPrefix(contentType, "application/grpc-web"):
		return "grpc-web"
	case strings.HasPrefix(contentType, "application/grpc"):
		return "grpc"
	default:
		return "connect"
	}
}

// serve serves an authenticated request.
func (s *connectServer) serve(c *connectCall, r *http.Request) {
	c.request = r
	if s.handlers[r.URL.Path] != nil && c.method.Subscription {
		// A subscription is admitted in an interceptor, and reads the body after that; see connectStream.readBody.
		st := checkRequest(r)
		if st == nil {
			c.timeout, st = timeoutIn(r.Header, 0)
		}
		if st != nil {
			fail(c, st)
			return
		}
		s.handle(c)
		return
	}
	s.web.bounded(c, r, func(in received) {
		switch m := c.method; {
		case m == nil:
			fail(c, s.web.Methods.Unknown(r.URL.Path, true))
		case m.Internal:
			fail(c, m.InternalError())
		case m.Info.IsClientStream:
			fail(c, rpcstatus.New(codes.Unimplemented, "", nil,
				"%s is a client stream, which the HTTP port does not serve; call it on the gRPC port", m.Name[1:]))
		default:
			c.timeout, c.client = in.timeout, in.client
			c.body.Reset(in.body)
			s.handle(c)
		}
	})
}

// handle passes a call to connect-go, which calls connectServer.unary or connectServer.stream.
func (s *connectServer) handle(c *connectCall) {
	ctx := context.WithValue(c.request.Context(), connectCallKey{}, c)
	if c.timeout > 0 && c.method.Info.IsServerStream { // a unary call needs no timer
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, dispatch.BeforeClient(c.timeout))
		defer cancel()
	}
	r := c.request.WithContext(ctx)
	r.Body = io.NopCloser(&c.body)
	s.handlers[c.method.Name].ServeHTTP(c, r)
	if c.writeErr != nil {
		panic(http.ErrAbortHandler) // a message may be partly written
	}
	// connect-go rejects a malformed gRPC-Web request by itself, with the HTTP status 200.
	if code, err := strconv.ParseUint(c.Header().Get(grpcStatusHeader), 10, 32); err == nil {
		dispatch.EntryOf(ctx).SetEnd(codes.Code(code))
	}
}

// unary calls a unary method. Like gRPC, it responds with an empty message if the transaction continues
// asynchronously.
func (s *connectServer) unary(ctx context.Context, in *connect.Request[connectRequest]) (*connect.Response[connectResponse], error) {
	c := connectCallOf(ctx)
	request := dispatch.WebCall{
		Request: c.request, Client: c.client, Method: c.method, Codec: c.codec(), Body: in.Msg.body,
		Timeout: dispatch.BeforeClient(c.timeout),
	}
	if len(request.Body) > s.web.Config.MaxRequestBytes { // only decode refuses it, and a call may not need to be decoded
		request.Decode = func(v any) error { return s.decode(c.method, in.Msg, v) }
	}
	call := s.web.ServeWeb(ctx, request)
	dispatch.SetReturned(c.Header(), dispatch.ToMetadata(call.ResponseHeader))
	if st := call.Status; st != nil {
		if c.request.Method == http.MethodGet && rpcstatus.ReasonOf(st) == errreason.NotModified {
			c.Header().Set("Cache-Control", dispatch.CachePolicy)
			return nil, connect.NewNotModifiedError(nil)
		}
		return nil, c.failure(st)
	}
	if c.request.Method == http.MethodGet && c.Header().Get("Etag") != "" {
		c.Header().Set("Cache-Control", dispatch.CachePolicy)
	}
	return connect.NewResponse(&connectResponse{(*dispatch.RawMessage)(&call.Response)}), nil
}

// decode decodes a request for m into v.
func (s *connectServer) decode(m *dispatch.Method, in *connectRequest, v any) error {
	if limit := s.web.Config.MaxRequestBytes; len(in.body) > limit { // the message of a GET is in the URL, not in the limited body
		return rpcstatus.TooLarge(int64(limit)).Err()
	}
	return dispatch.DecodeBody(in.codec, m, in.body, v)
}

// connectCall is one request to a connectServer, and the writer of its response.
type connectCall struct {
	http.ResponseWriter
	request *http.Request
	method  *dispatch.Method // nil if the method is unknown
	errors  *connect.ErrorWriter
	timeout time.Duration    // 0 means none
	client  *dispatch.Client // nil for a subscription
	body    bytes.Reader     // the size-limited request body, from which connect-go reads
	// wroteHeader is set once the response has started.
	wroteHeader bool
	// writeErr is the first error from writing the response.
	writeErr error
}

type connectCallKey struct{}

func connectCallOf(ctx context.Context) *connectCall {
	c, _ := ctx.Value(connectCallKey{}).(*connectCall)
	return c
}

// newStream returns the in-process call of the method.
func (c *connectCall) newStream(ctx context.Context, decode func(any) error) *dispatch.LocalStream {
	return dispatch.NewLocalStream(ctx, dispatch.HTTPOrigin("connect", c.codec(), c.request),
		dispatch.MetadataOf(c.request.Header, true), c.method, decode)
}

// codec returns the encoding of the call's messages. connect-go has already rejected any other than the two.
func (c *connectCall) codec() frame.Codec {
	name := c.request.Header.Get("Content-Type")
	if c.request.Method == http.MethodGet {
		name = c.request.URL.Query().Get("encoding")
	}
	if strings.Contains(strings.ToLower(name), "json") {
		return frame.JSON
	}
	return frame.Proto
}

// failure records st as the outcome of the call, and returns it as an error for connect-go.
func (c *connectCall) failure(st *status.Status) error {
	entry := dispatch.EntryOf(c.request.Context())
	entry.SetTransaction(dispatch.TxnIDIn(st))
	entry.SetEnd(st.Code())
	if after := rpcstatus.RetryAfter(st); after > 0 {
		c.Header().Set("Retry-After", strconv.Itoa(after))
	}
	if st.Code() == codes.Unauthenticated {
		c.Header().Set("WWW-Authenticate", "Bearer")
	}
	if protocolOf(c.request) != "connect" { // which has its errors in the body
		st = rpcstatus.FitStatus(st)
	}
	return connectError(st)
}

// reject responds with st to a call that connect-go's handler has not seen. If the write fails, the client
// has disconnected.
func (c *connectCall) reject(st *status.Status) { _ = c.errors.Write(c, c.request, c.failure(st)) }

// WriteHeader implements http.ResponseWriter.
func (c *connectCall) WriteHeader(code int) {
	c.wroteHeader = true
	c.ResponseWriter.WriteHeader(code)
}

// Write implements http.ResponseWriter.
func (c *connectCall) Write(p []byte) (int, error) {
	c.wroteHeader = true
	n, err := c.ResponseWriter.Write(p)
	if c.writeErr == nil {
		c.writeErr = err
	}
	return n, err
}

// Flush implements http.Flusher, through which connect-go cannot see errors.
func (c *connectCall) Flush() {
	if !c.wroteHeader {
		c.WriteHeader(http.StatusOK) // lets the recorder add its headers
	}
	// Middleware that holds the response back may be unable to flush. That only delays the response.
	if err := http.NewResponseController(c.ResponseWriter).Flush(); c.writeErr == nil && !errors.Is(err, http.ErrNotSupported) {
		c.writeErr = err
	}
}

// Unwrap lets http.ResponseController reach the connection.
func (c *connectCall) Unwrap() http.ResponseWriter { return c.ResponseWriter }

// connectError converts an error status, with its details.
func connectError(st *status.Status) *connect.Error {
	err := connect.NewError(connect.Code(st.Code()), errors.New(st.Message()))
	for _, d := range st.Proto().GetDetails() {
		if detail, bad := connect.NewErrorDetail(d); bad == nil { // cannot fail for an Any
			err.AddDetail(detail)
		}
	}
	return err
}
