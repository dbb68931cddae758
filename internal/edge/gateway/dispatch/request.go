package dispatch

import (
	"cmp"
	"context"
	"crypto/x509"
	"maps"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.opentelemetry.io/otel/trace"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// ConnCtx is what the calls on one connection have in common. A plain gRPC call or an HTTP request has its own.
// It does not change once a call has been dispatched.
type ConnCtx struct {
	// Ctx is the parent of the context of each hand-written method.
	Ctx      context.Context //nolint:containedctx // the calls of a frame have no context of their own
	Protocol string          // for the access log
	Codec    frame.Codec
	// Header has the defaults for the headers of each call.
	Header metadata.MD
	// webHeader, if not nil, replaces Header for the one call of an HTTP request. Few such calls need it as metadata.
	webHeader   http.Header
	peer        *peer.Peer // the client, behind any trusted proxies; nil if it is unknown, or only From has it
	From        string     // the address of the client, or ""
	certificate *x509.Certificate
	// Client makes the calls that have no credentials of their own. If it is nil, they are authenticated with those
	// in header.
	Client *Client
	// reader, if not nil, has opened a shared connection. It decides when responses are read, so they count toward
	// its memory.
	Reader *Client
	// written, if not nil, ends when the response of an HTTP request has been written.
	written context.Context //nolint:containedctx // a call can finish after its request has ended
	// Discards is true if nobody reads the responses.
	Discards bool
	// Web is true if the calls arrive over HTTP or on a WebSocket.
	Web bool
	// Enclosed is true if the call is part of a request that is already admitted.
	Enclosed bool
	// tunneled is true if a method at another edge makes the call, on behalf of client.
	tunneled bool
	// done, if not nil, is called once with each finished call, on any goroutine. It must not block.
	done func(*RequestCtx)
	// spare has finished calls for NewRequest. It belongs to one connection, so that a late Cancel cannot hit another's call.
	spare sync.Pool
}

// NewRequest returns an empty call, whose memory may have been another's. The transport must not use it after done has
// returned, except to cancel it. One goroutine must make all calls of NewRequest, Call and Cancel for the connection.
func (c *ConnCtx) NewRequest() *RequestCtx {
	r, ok := c.spare.Get().(*RequestCtx)
	if !ok {
		r = new(RequestCtx)
	}
	*r = RequestCtx{reusable: true}
	return r
}

// RemoteConn returns the connection of the gRPC call with the context ctx.
func (c *Peers) RemoteConn(ctx context.Context) *ConnCtx {
	conn := &ConnCtx{Ctx: ctx, Protocol: "grpc", Codec: frame.Proto}
	conn.Header, _ = metadata.FromIncomingContext(ctx)
	if p, ok := peer.FromContext(ctx); ok {
		conn.peer = c.proxies.peer(p, conn.Header[ForwardedFor])
		conn.From = conn.peer.Addr.String()
		if info, ok := p.AuthInfo.(credentials.TLSInfo); ok {
			conn.certificate = leaf(info.State.VerifiedChains)
		}
	}
	if !c.authenticates {
		conn.Client = ClientOf(ctx, conn.From)
	}
	return conn
}

// GRPCConn returns the connection for the frames on the gRPC stream with the context ctx.
func (c *Peers) GRPCConn(ctx context.Context, protocol string, done func(*RequestCtx)) *ConnCtx {
	conn := c.RemoteConn(ctx)
	conn.Protocol, conn.done = protocol, done
	maps.DeleteFunc(conn.Header, func(key string, _ []string) bool { return perRequestKeys[key] })
	return conn
}

// HTTPConn returns the connection for the calls that r carries. ctx has the principal of r.
func HTTPConn(ctx context.Context, protocol string, codec frame.Codec, r *http.Request, done func(*RequestCtx)) *ConnCtx {
	conn := webConn(ctx, codec, r, ClientOf(ctx, r.RemoteAddr))
	conn.Protocol = protocol
	conn.Header = MetadataOf(r.Header, false)
	conn.done = done
	return conn
}

// webConn returns a connection that has the client of r, but not its headers.
func webConn(ctx context.Context, codec frame.Codec, r *http.Request, client *Client) *ConnCtx {
	return &ConnCtx{Ctx: ctx, Codec: codec, From: r.RemoteAddr, Client: client, Web: true}
}

// withPeer adds the address of the client to ctx, if it is known.
func (c *ConnCtx) withPeer(ctx context.Context) context.Context {
	if c.peer != nil {
		return peer.NewContext(ctx, c.peer)
	}
	if !c.Web {
		return ctx
	}
	if addr, err := netip.ParseAddrPort(c.From); err == nil {
		return peer.NewContext(ctx, &peer.Peer{Addr: net.TCPAddrFromAddrPort(addr)})
	}
	return ctx
}

// EnclosedConn returns the connection for a call within a request that is already authenticated and admitted.
func EnclosedConn(ctx context.Context) *ConnCtx {
	conn := &ConnCtx{Ctx: ctx, From: connectionOf(ctx), Web: true, Enclosed: true}
	conn.Header, _ = metadata.FromIncomingContext(ctx)
	conn.peer, _ = peer.FromContext(ctx)
	conn.Client = ClientOf(ctx, conn.From)
	return conn
}

// goroutine returns the kind of goroutine on which the connection starts its calls.
func (c *ConnCtx) goroutine() goroutine {
	switch {
	case c.done != nil:
		return shared
	case c.written != nil:
		return borrowed
	}
	return own
}

// values returns a context with the values that apply to a call's transaction, such as those of HTTP middleware. The calls
// of a frame have none.
func (c *ConnCtx) values() context.Context {
	if c.done != nil {
		return context.Background()
	}
	return c.Ctx
}

// webNames has the spelling in an http.Header of the names that every call looks up, which would otherwise allocate.
var webNames = func() map[string]string {
	names := map[string]string{}
	for _, name := range append(optionNames[:], IdempotencyKey, AuthorizationKey, APIKeyKey, ForwardedFor) {
		names[name] = http.CanonicalHeaderKey(name)
	}
	return names
}()

// header returns the values of a header, whose name is in lower case.
func (c *ConnCtx) header(name string) []string {
	if c.webHeader == nil {
		return c.Header[name]
	}
	if spelled, known := webNames[name]; known {
		return c.webHeader[spelled]
	}
	return c.webHeader.Values(name)
}

// optionNames are the headers that every call has to consider, although few have any.
var optionNames = [...]string{IfMatchKey, IfNoneMatchKey, PreferKey, ExplainKey, RevealKey, txnctx.HeaderTraceparent}

func isOption(f Field) bool { return slices.Contains(optionNames[:], f.Name) }

// hasOptions reports whether the connection gives its calls any option.
func (c *ConnCtx) hasOptions() bool {
	return slices.ContainsFunc(optionNames[:], func(name string) bool { return c.header(name) != nil }) || txnctx.HasOptions(c.values())
}

// Field is a header or a trailer.
type Field = frame.Field

// RequestCtx is one call. A protocol fills in the request, and reads the results once the call has finished. It must
// not copy a RequestCtx, and can reuse one only through ConnCtx.NewRequest.
type RequestCtx struct {
	// Tag is for the protocol.
	Tag any
	// Method has the form "/package.Service/Method". The first slash is optional.
	Method string
	// Body is the request in the codec of the connection. It must not change until the call has finished.
	Body []byte
	// Receive, if not nil, returns Body once the call is admitted. It may block, unless the call is in a frame.
	Receive func() ([]byte, *status.Status)
	// Key is the idempotency key, or "".
	Key string
	// Header has the other headers. Calls may share it.
	Header []Field
	// Timeout is 0 for the default.
	Timeout time.Duration
	// Submitted, if not nil, is called with the ID of each transaction once it is in the log. It must not block.
	Submitted func(txn.ID)

	// Status is nil if the call has succeeded. Calls may share it.
	Status *status.Status
	// Response is in the codec of the connection. It must not be modified.
	Response                []byte
	ResponseHeader, Trailer []Field

	Conn   *ConnCtx
	Target *Method
	Client *Client

	// Whichever goroutine advances the call owns the fields from here to progress.
	calls *Calls
	stage stage
	// blocks is the result of needsContext.
	blocks bool
	// optionless is true if the call is known to have none of optionNames, and no options in its context.
	optionless bool
	// reusable is true if the call comes from NewRequest, and has never had a goroutine, which might still refer to it.
	reusable bool
	options  requestOptions
	// message is the layer that the call shares with others of its frame, or nil.
	message *message
	// decode, if not nil, decodes the request in place of Body.
	Decode func(any) error
	// resolve, if not nil, finds the caller's roles for the response in place of the cache.
	resolve         access.Resolver
	Start, Deadline time.Time
	span            trace.Span // nil if the call has no trace
	// reservation is what the call was admitted with. finish releases it.
	reservation admission.Reservation
	// Unsent is the memory of a large Response, or nil. The protocol releases it.
	Unsent *admission.Reservation
	// collected is the sum of the calls of Reserve.
	collected int
	// RouteCode is the HTTP status that the handler of a route has written, or 0.
	RouteCode int
	// finished, if not nil, is closed when the call has finished.
	finished chan struct{}
	// transaction and txn are unused if the method is wrapped.
	transaction transaction
	txn         txnsubmit.Call
	// memo belongs to the last result that the call has shared with others, until the call has finished.
	memo atomic.Pointer[txnsubmit.Memo]
	progress
}

// progress is the part of a RequestCtx that other goroutines use while the call runs.
type progress struct {
	// mu guards the other fields, and ResponseHeader and Trailer until ended is set.
	mu       sync.Mutex
	ended    bool
	turn     *txnsubmit.Turn    // the transaction's place in flow control, or nil
	started  bool               // txn has been started
	canceled error              // why the caller has stopped waiting, or nil
	cancel   context.CancelFunc // ends the context of a hand-written method
	// headerRoom is the initial storage of ResponseHeader.
	headerRoom [2]Field
}

// Cancel tells the call that its caller has stopped waiting. The call finishes soon, possibly before Cancel returns.
// A transaction that was already submitted continues to run. Cancel is safe for concurrent use.
func (r *RequestCtx) Cancel() {
	if cancel := r.abandon(context.Canceled); cancel != nil {
		cancel()
	}
}

// stopped returns the reason why the caller has stopped waiting, or nil.
func (r *RequestCtx) stopped() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return cmp.Or(r.canceled, r.Conn.Ctx.Err())
}

// abandon is like Cancel, but leaves it to the caller to end the call's context, if it has one.
func (r *RequestCtx) abandon(cause error) context.CancelFunc {
	r.mu.Lock()
	r.canceled = cause
	cancel, turn, started := r.cancel, r.turn, r.started
	r.mu.Unlock()
	if turn != nil {
		turn.Cancel(cause)
	}
	if started {
		r.txn.Abandon(cause)
	}
	return cancel
}

// Pending describes the transaction of a finished call if it continues asynchronously, and is nil otherwise. Response
// is then an empty message.
func (r *RequestCtx) Pending() *edgev1.Pending {
	if !r.blocks { // see needsContext
		return nil
	}
	location := lastValue(r.ResponseHeader, LocationKey)
	if r.Status != nil || location == "" || !strings.HasPrefix(lastValue(r.ResponseHeader, preferenceAppliedKey), respondAsync) {
		return nil
	}
	return &edgev1.Pending{TxnId: lastValue(r.ResponseHeader, TxnIDKey), Location: location} // only the last one can be pending
}

func lastValue(fields []Field, name string) string {
	for _, f := range slices.Backward(fields) {
		if f.Name == name {
			return f.Value
		}
	}
	return ""
}

// values returns the values of a request header other than the idempotency key. The result must not be modified.
func (r *RequestCtx) values(name string) (values []string) {
	for _, f := range r.Header {
		if f.Name == name {
			values = append(values, f.Value)
		}
	}
	if values == nil {
		return r.Conn.header(name)
	}
	return values
}

// option is like values for one of optionNames.
func (r *RequestCtx) option(name string) []string {
	if r.optionless {
		return nil
	}
	return r.values(name)
}

// Metadata returns all request headers. The result must not be modified.
func (r *RequestCtx) Metadata() metadata.MD {
	if r.Conn.webHeader != nil {
		return MetadataOf(r.Conn.webHeader, true)
	}
	if len(r.Header) == 0 && r.Key == "" {
		return r.Conn.Header
	}
	md := metadata.MD{}
	for _, f := range r.Header {
		md[f.Name] = append(md[f.Name], f.Value)
	}
	_, own := r.Credential()
	for name, values := range r.Conn.Header {
		if md[name] == nil && (own == 0 || !frame.IsCredential(name)) {
			md[name] = values
		}
	}
	if r.Key != "" {
		md[IdempotencyKey] = []string{r.Key}
	}
	return md
}

// setHeader adds a response header, unless the call has finished.
func (r *RequestCtx) setHeader(name, value string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ended {
		return
	}
	if r.ResponseHeader == nil {
		r.ResponseHeader = r.headerRoom[:0]
	}
	r.ResponseHeader = append(r.ResponseHeader, Field{Name: name, Value: value})
}

// transportStream is a RequestCtx as a grpc.ServerTransportStream, through which a hand-written method sets headers.
type transportStream struct {
	r           *RequestCtx
	maxResponse int
}

// Method implements grpc.ServerTransportStream.
func (s transportStream) Method() string { return s.r.Target.Name }

// SetHeader implements grpc.ServerTransportStream.
func (s transportStream) SetHeader(md metadata.MD) error {
	for name, values := range md {
		for _, v := range values {
			s.r.setHeader(name, v)
		}
	}
	return nil
}

// SendHeader implements grpc.ServerTransportStream. The headers are sent with the response.
func (s transportStream) SendHeader(md metadata.MD) error { return s.SetHeader(md) }

// SetTrailer implements grpc.ServerTransportStream.
func (s transportStream) SetTrailer(md metadata.MD) error {
	s.r.mu.Lock()
	defer s.r.mu.Unlock()
	if s.r.ended {
		return nil
	}
	for name, values := range md {
		for _, v := range values {
			s.r.Trailer = append(s.r.Trailer, Field{Name: name, Value: v})
		}
	}
	return nil
}

func ToMetadata(fields []Field) metadata.MD {
	md := make(metadata.MD, len(fields))
	for _, f := range fields {
		md[f.Name] = append(md[f.Name], f.Value)
	}
	return md
}

// code returns the code under which a finished call is counted.
func (r *RequestCtx) code() codes.Code {
	switch {
	case r.Status != nil || r.RouteCode < http.StatusBadRequest:
		return r.Status.Code()
	case r.RouteCode < http.StatusInternalServerError:
		return codes.InvalidArgument
	default:
		return codes.Internal
	}
}
