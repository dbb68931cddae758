package client

import (
	"context"
	"net/http"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// socketPath is the HTTP path of an edge's WebSocket endpoint.
const socketPath = "/v1/ws"

// Timeouts for sending a frame and for connecting.
const (
	writeTimeout = 10 * time.Second
	dialTimeout  = 10 * time.Second
)

// socket is the WebSocket transport. It connects on demand, and reconnects after a failure.
type socket struct {
	cfg  Config
	addr string
	life context.Context //nolint:containedctx // canceled by close
	end  context.CancelFunc

	mu          sync.Mutex
	next        uint64
	open        *socketConn
	dialAttempt *dialAttempt // the connection attempt in progress, or nil
	closed      bool
	runs        sync.WaitGroup // the transport's goroutines
}

// dialAttempt is a connection attempt, shared by all calls that wait for it.
type dialAttempt struct {
	done chan struct{}
	err  error // valid after done is closed
}

// socketConn is an established WebSocket connection.
type socketConn struct {
	ws     *websocket.Conn
	done   chan struct{} // closed when the connection fails
	frames atomic.Uint64 // number of frames received
	runs   *sync.WaitGroup

	mu      sync.Mutex
	waiting map[string]*mailbox
}

func newSocket(cfg Config, addr string) *socket {
	s := &socket{cfg: cfg, addr: addr}
	s.life, s.end = context.WithCancel(context.Background())
	return s
}

func (s *socket) close() {
	s.end()
	s.mu.Lock()
	s.closed = true
	if s.open != nil {
		_ = s.open.ws.CloseNow()
	}
	s.mu.Unlock()
	s.runs.Wait()
}

// connection returns an open WebSocket and a new request ID.
func (s *socket) connection(ctx context.Context) (*socketConn, string, error) {
	for {
		s.mu.Lock()
		if s.closed {
			s.mu.Unlock()
			return nil, "", errClosed()
		}
		if s.open != nil && !s.open.broke() {
			s.next++
			o, id := s.open, strconv.FormatUint(s.next, 10)
			s.mu.Unlock()
			return o, id, nil
		}
		d := s.dialAttempt
		if d == nil {
			d = &dialAttempt{done: make(chan struct{})}
			s.dialAttempt = d
			s.runs.Go(func() { s.dial(d) })
		}
		s.mu.Unlock()
		select {
		case <-d.done:
			if d.err != nil {
				return nil, "", d.err
			}
		case <-ctx.Done():
			return nil, "", contextError(ctx)
		}
	}
}

// dial runs a connection attempt. It continues even if the waiting calls are canceled.
func (s *socket) dial(d *dialAttempt) {
	o, err := s.connect()
	s.mu.Lock()
	defer s.mu.Unlock()
	defer close(d.done)
	s.dialAttempt = nil
	switch {
	case err != nil:
		d.err = err
	case s.closed:
		d.err = errClosed()
		_ = o.ws.CloseNow()
	default:
		s.open = o
		s.runs.Go(o.read)
		s.runs.Go(func() { o.keep(s.cfg.KeepAlive) })
	}
}

func (s *socket) connect() (*socketConn, error) {
	ctx, cancel := context.WithTimeout(s.life, dialTimeout)
	defer cancel()
	header := http.Header{}
	for name, values := range credentialsOf(s.cfg) {
		header[http.CanonicalHeaderKey(name)] = values
	}
	scheme, transport := "ws", http.DefaultTransport.(*http.Transport).Clone() //nolint:forcetypeassert // as documented
	if s.cfg.TLS != nil {
		scheme, transport.TLSClientConfig = "wss", s.cfg.TLS
	}
	defer transport.CloseIdleConnections()
	ws, res, err := websocket.Dial(ctx, scheme+"://"+s.addr+socketPath, &websocket.DialOptions{ //nolint:bodyclose // the library closes it
		HTTPClient: &http.Client{Transport: transport}, HTTPHeader: header, Subprotocols: []string{frame.SubprotocolProto},
	})
	if err != nil {
		return nil, dialError(res, err)
	}
	ws.SetReadLimit(-1)
	return &socketConn{ws: ws, done: make(chan struct{}), runs: &s.runs, waiting: map[string]*mailbox{}}, nil
}

// dialError converts a failed WebSocket handshake to a gRPC status.
func dialError(res *http.Response, err error) error {
	code := codes.Unavailable
	if res != nil {
		switch res.StatusCode {
		case http.StatusUnauthorized:
			code = codes.Unauthenticated
		case http.StatusForbidden:
			code = codes.PermissionDenied
		case http.StatusNotFound:
			code = codes.Unimplemented
		case http.StatusBadRequest:
			code = codes.InvalidArgument
		}
	}
	return status.Errorf(code, "the WebSocket cannot be opened: %v", err)
}

func (o *socketConn) broke() bool {
	select {
	case <-o.done:
		return true
	default:
		return false
	}
}

// read delivers incoming frames to their mailboxes until the connection fails.
func (o *socketConn) read() {
	defer close(o.done)
	defer func() { _ = o.ws.CloseNow() }()
	for {
		_, data, err := o.ws.Read(context.Background())
		if err != nil {
			return
		}
		o.frames.Add(1)
		f, err := frame.Proto.Server(data)
		if err != nil {
			return
		}
		id := f.GetAnswer().GetRequestId() + f.GetPart().GetRequestId() + f.GetBatch().GetRequestId()
		o.mu.Lock()
		to := o.waiting[id]
		o.mu.Unlock()
		if to != nil && !to.put(f) {
			o.runs.Go(func() { o.cancel(id) })
		}
	}
}

// keep pings the edge at each interval, and closes the connection if it is unresponsive.
func (o *socketConn) keep(interval time.Duration) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-o.done:
			return
		case <-tick.C:
		}
		came := o.frames.Load()
		ctx, cancel := context.WithTimeout(context.Background(), interval)
		err := o.ws.Ping(ctx)
		cancel()
		if err != nil && o.frames.Load() == came {
			_ = o.ws.CloseNow()
			return
		}
	}
}

// send writes a frame and reports whether it succeeded.
func (o *socketConn) send(f *edgev1.ClientFrame) bool {
	raw, err := frame.Proto.Marshal(f)
	if err != nil {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), writeTimeout)
	defer cancel()
	if err := o.ws.Write(ctx, websocket.MessageBinary, raw); err != nil {
		_ = o.ws.CloseNow()
		return false
	}
	return true
}

func (o *socketConn) cancel(id string) {
	o.send(&edgev1.ClientFrame{Kind: &edgev1.ClientFrame_Cancel{Cancel: &edgev1.Cancel{RequestId: id}}})
}
