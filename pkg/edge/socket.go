package edge

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"sync"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// SocketPath is where WebSockets are opened.
const SocketPath = "/v1/ws"

// sockets serves WebSockets, and counts them: neither http.Server nor gRPC knows them.
type sockets struct {
	*calls
	pool     *pool
	origins  *origins
	draining <-chan struct{}
	// work ends when accepted requests are cut off. Run sets it before it serves.
	work context.Context //nolint:containedctx // of connections that are no request any more

	mu     sync.Mutex
	open   int
	closed bool
	none   chan struct{} // closed when open falls to 0; nil if nobody waits
}

// enter refuses a connection if there are too many, or the server stops.
func (c *sockets) enter(name string) (*caller, *status.Status) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, stopping()
	}
	own, st := c.limit.callers.enter(c.pool, name)
	if st == nil {
		c.open++
	}
	return own, st
}

func (c *sockets) leave(own *caller) {
	c.limit.callers.leave(c.pool, own)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open--; c.open == 0 && c.none != nil {
		close(c.none)
		c.none = nil
	}
}

// close refuses every connection from now on.
func (c *sockets) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
}

// wait returns when none is open. One caller.
func (c *sockets) wait() {
	c.mu.Lock()
	if c.open == 0 {
		c.mu.Unlock()
		return
	}
	none := make(chan struct{})
	c.none = none
	c.mu.Unlock()
	<-none
}

func stopping() *status.Status {
	return retriable(newStatus(codes.Unavailable, "", nil, "the edge stops; nothing was done, try another one"))
}

// ServeHTTP makes a WebSocket of a request and serves it until it ends.
func (c *sockets) ServeHTTP(w http.ResponseWriter, r *http.Request) {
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
	if r, st = c.identity.authenticated(r); st != nil {
		fail(w, st)
		return
	}
	who := accountOf(r.Context(), r.RemoteAddr)
	own, st := c.enter(who)
	if st != nil {
		fail(w, st)
		return
	}
	ws, err := websocket.Accept(w, r, &websocket.AcceptOptions{
		Subprotocols:       []string{codec.String()},
		InsecureSkipVerify: true, // checkUpgrade has verified the origin
		CompressionMode:    websocket.CompressionDisabled,
	})
	if err != nil {
		c.leave(own)
		return // Accept has answered
	}
	client := newConn(c, ws, httpOrigin("websocket", codec, r), who)
	client.still = c.identity.still(r)
	go c.serve(context.WithoutCancel(r.Context()), client, own)
}

// serve serves a WebSocket until it ends. It does so beside the request that
// opened it: what HTTP keeps for that, most of the memory of an idle connection, is
// let go of.
func (c *sockets) serve(ctx context.Context, client *conn, own *caller) {
	defer c.leave(own)
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(c.work, cancel)()
	defer func() {
		if p := recover(); p != nil {
			_ = c.faults.panicked(ctx, SocketPath, p)
			_ = client.ws.CloseNow()
		}
	}()
	client.serve(ctx)
}

// checkUpgrade says whether, and with which encoding, a WebSocket may be made
// of a request. Nothing has been allocated for it yet.
func (c *sockets) checkUpgrade(r *http.Request) (frame.Codec, int, *status.Status) {
	if !slices.ContainsFunc(headerTokens(r.Header, "Upgrade"), func(t string) bool { return strings.EqualFold(t, "websocket") }) ||
		r.ProtoMajor != 1 {
		return 0, http.StatusUpgradeRequired, newStatus(codes.InvalidArgument, "", nil, "%s is for WebSockets, over HTTP/1.1", SocketPath)
	}
	if st := c.origins.misdirected(r); st != nil {
		return 0, http.StatusMisdirectedRequest, st
	}
	if o := r.Header.Get("Origin"); !c.origins.allowed(o, r.Host) {
		return 0, http.StatusForbidden, newStatus(codes.PermissionDenied, errreason.Origin, nil, "pages from %q may not connect to this edge", o)
	}
	offered := slices.DeleteFunc(headerTokens(r.Header, "Sec-WebSocket-Protocol"), func(p string) bool { return strings.HasPrefix(p, bearerProtocol) })
	for _, p := range offered {
		if codec, ok := frame.Of(p); ok {
			return codec, 0, nil
		}
	}
	return 0, http.StatusBadRequest, newStatus(codes.InvalidArgument, "", nil,
		"none of the subprotocols %q is spoken here; there are %s and %s", offered, frame.SubprotocolJSON, frame.SubprotocolProto)
}

func headerTokens(h http.Header, name string) (out []string) {
	for _, line := range h.Values(name) {
		for t := range strings.SplitSeq(line, ",") {
			if t = strings.TrimSpace(t); t != "" {
				out = append(out, t)
			}
		}
	}
	return out
}

// closing is why a connection ends.
type closing struct {
	code   websocket.StatusCode
	reason string
}

// Error implements error.
func (c *closing) Error() string { return fmt.Sprintf("%d: %s", c.code, c.reason) }
