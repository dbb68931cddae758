package httpapi

import (
	"bufio"
	"context"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// Sockets serves WebSockets. It tracks them, and the gRPC streams that calls share, so that a graceful shutdown (the
// drain) can wait for them, because http.Server does not track hijacked connections.
type Sockets struct {
	*dispatch.Calls
	Origins  *Origins
	Draining context.Context //nolint:containedctx // it ends when the drain begins
	// Stopping rejects a call on a connection that is draining. The client can go to another edge at once.
	Stopping *status.Status
	// Work is canceled when the graceful shutdown times out, which cancels the contexts of all open
	// connections.
	Work context.Context //nolint:containedctx // connections outlive their requests

	// mu orders the additions to open before the end of accepting.
	mu     sync.Mutex
	closed bool
	Open   sync.WaitGroup
}

// Enter admits a connection, unless the server is stopping. The caller must call leave when it has ended.
func (c *Sockets) Enter(who *dispatch.Client, cost admission.Cost) (leave func(), _ *status.Status) {
	reservation, st := c.Admission.Reserve(who.Account, cost) // outside c.mu, or connections would queue for two locks
	if st != nil {
		return nil, st
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		reservation.Release()
		return nil, Stopping(rpcstatus.RetryDelay)
	}
	c.Open.Add(1)
	return func() {
		reservation.Release()
		c.Open.Done()
	}, nil
}

// Close makes the server reject new WebSocket connections. Open connections are not affected.
func (c *Sockets) Close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}

// Stopping returns the rejection by a draining edge, which asks for a retry after the given delay.
func Stopping(wait time.Duration) *status.Status {
	return rpcstatus.RetriableIn(wait, rpcstatus.New(codes.Unavailable, "", nil, "the edge is stopping; nothing was done, try another one"))
}

// ServeHTTP upgrades a request to a WebSocket, which it serves in a new goroutine.
func (c *Sockets) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.Method != http.MethodGet {
		notAllowed(w, r, []string{http.MethodGet})
		return
	}
	codec, code, st := c.checkUpgrade(r)
	if st != nil {
		if code == http.StatusUpgradeRequired {
			w.Header().Set("Upgrade", "websocket")
			w.Header().Set("Connection", "Upgrade")
		}
		writeStatus(w, code, st)
		return
	}
	if r, st = c.Identity.Authenticated(r, c.Origins.cookiesOf(r)); st != nil {
		fail(w, st)
		return
	}
	leave, st := c.Enter(dispatch.ClientOf(r.Context(), r.RemoteAddr), admission.Cost{admission.Sockets: 1})
	if st != nil {
		fail(w, st)
		return
	}
	raw := &hijacker{ResponseWriter: w}
	ws, err := websocket.Accept(raw, r, &websocket.AcceptOptions{
		Subprotocols:       []string{codec.String()},
		InsecureSkipVerify: true, // checkUpgrade has verified the origin
		CompressionMode:    websocket.CompressionDisabled,
	})
	if err != nil {
		leave()
		return // Accept has written the error response
	}
	ctx, cancel := context.WithCancel(context.WithoutCancel(r.Context()))
	client := &socket{server: c, ws: ws, raw: raw.conn, conn: dispatch.HTTPConn(ctx, "websocket", codec, r, respond),
		origin: dispatch.HTTPOrigin("websocket", codec, r)}
	client.conn.Reader = client.conn.Client
	go c.serve(ctx, cancel, client, leave)
}

// hijacker remembers the connection that a WebSocket has taken over.
type hijacker struct {
	http.ResponseWriter
	conn net.Conn
}

// Hijack implements http.Hijacker.
func (h *hijacker) Hijack() (_ net.Conn, buffers *bufio.ReadWriter, err error) {
	h.conn, buffers, err = http.NewResponseController(h.ResponseWriter).Hijack()
	return h.conn, buffers, err
}

// serve serves a WebSocket until it closes. It runs in a separate goroutine so that net/http can
// release the upgrade request, which would otherwise account for most of an idle connection's
// memory.
func (c *Sockets) serve(ctx context.Context, cancel context.CancelFunc, client *socket, leave func()) {
	defer leave()
	defer context.AfterFunc(c.Work, cancel)()
	defer func() {
		if p := recover(); p != nil {
			_ = c.ErrorMapper.Panicked(ctx, dispatch.SocketPath, p)
			_ = client.ws.CloseNow()
		}
	}()
	client.serve(ctx, cancel)
}

// checkUpgrade validates a WebSocket handshake before anything is allocated for it. It returns the
// negotiated codec, or the HTTP code and status with which to reject it.
func (c *Sockets) checkUpgrade(r *http.Request) (frame.Codec, int, *status.Status) {
	if !slices.ContainsFunc(dispatch.HeaderTokens(r.Header, "Upgrade"), func(t string) bool { return strings.EqualFold(t, "websocket") }) ||
		r.ProtoMajor != 1 {
		return 0, http.StatusUpgradeRequired, rpcstatus.New(codes.InvalidArgument, "", nil,
			"%s requires a WebSocket upgrade over HTTP/1.1", dispatch.SocketPath)
	}
	if st := c.Origins.misdirected(r); st != nil {
		return 0, http.StatusMisdirectedRequest, st
	}
	if o := r.Header.Get("Origin"); !c.Origins.allowed(o, r.Host) {
		return 0, http.StatusForbidden, rpcstatus.New(codes.PermissionDenied, errreason.Origin, nil,
			"pages from %q may not connect to this edge", o)
	}
	offered := slices.DeleteFunc(dispatch.HeaderTokens(r.Header, "Sec-WebSocket-Protocol"), func(p string) bool {
		return strings.HasPrefix(p, dispatch.BearerProtocol)
	})
	for _, p := range offered {
		if codec, ok := frame.Of(p); ok {
			return codec, 0, nil
		}
	}
	return 0, http.StatusBadRequest, rpcstatus.New(codes.InvalidArgument, "", nil,
		"none of the subprotocols %q is supported; use %s or %s", offered, frame.SubprotocolJSON, frame.SubprotocolProto)
}
