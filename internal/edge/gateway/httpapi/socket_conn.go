package httpapi

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/internal/edge/admission"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/rpcstatus"
	"github.com/rocketcycle/rocketcycle/internal/edge/mux"
)

// socket is one WebSocket. It is the mux.Transport of its calls, and adds subscriptions and pings.
type socket struct {
	server        *Sockets
	ws            *websocket.Conn
	raw           net.Conn // of ws
	conn          *dispatch.ConnCtx
	origin        dispatch.Origin
	subscriptions sync.WaitGroup
}

// serve runs the connection until it has closed and its subscriptions have ended. Canceling ctx aborts it.
func (s *socket) serve(ctx context.Context, cancel context.CancelFunc) {
	s.ws.SetReadLimit(int64(s.server.Config.MaxRequestBytes))
	cfg := s.server.muxConfig(s.conn, s.takeSubscription)
	if s.conn.Reader.Caller.EndUser {
		cfg.Pace = s.pace
	}
	calls := mux.New(cfg, s)
	valid, stop := s.server.Identity.WhileValid(ctx)
	defer stop()
	defer context.AfterFunc(valid, func() {
		if err := dispatch.CredentialsError(valid); err != nil {
			calls.Close(err)
		}
	})()
	defer s.keepAlive(ctx, calls).Stop()
	defer s.subscriptions.Wait()
	defer cancel()
	calls.Serve(ctx)
}

// itemPrice is the cost of a request or cancellation in a frame, if it is rejected.
const itemPrice = 200 * time.Microsecond

// pace delays the frames of an end user who sends far more than its limits admit. Rejecting a call takes much longer
// than sending one, so rejections alone would let such a user take all of the edge's time.
func (s *socket) pace(ctx context.Context, items, bytes int) error {
	who := s.conn.Reader
	if bytes > dispatch.SmallBytes {
		reservation, st := s.server.Admission.Reserve(who.Account, admission.Cost{admission.Bytes: bytes})
		if st != nil {
			s.closeForMemory()
			return st.Err()
		}
		defer reservation.Release()
	}
	account := s.server.Admission.Budget(who.Account).ForFrames()
	account.Charge(time.Duration(items) * itemPrice)
	return account.Pace(ctx, bytes)
}

func (s *socket) closeForMemory() {
	_ = s.ws.Close(websocket.StatusTryAgainLater, "the requests and unread responses exceed the caller's share of memory")
}

func (s *socket) kind() websocket.MessageType {
	if s.conn.Codec == frame.JSON {
		return websocket.MessageText
	}
	return websocket.MessageBinary
}

// Read implements mux.Transport.
func (s *socket) Read() ([]byte, error) {
	kind, message, err := s.ws.Reader(context.Background()) // the library would watch any other context anew for each read
	if err != nil {
		return nil, err
	}
	data, err := s.server.Memory.ReadAll(s.conn.Reader, message)
	if status.Code(err) == codes.ResourceExhausted { // the requests in the frame are unknown, so none can be rejected
		s.closeForMemory()
	}
	if err == nil && kind != s.kind() {
		return data, fmt.Errorf("%w: a %v message is not valid with the subprotocol %s", mux.ErrBadFrame, kind, s.conn.Codec)
	}
	return data, err
}

// Write implements mux.Transport.
func (s *socket) Write(data []byte) error { return s.ws.Write(context.Background(), s.kind(), data) }

// Abort implements mux.Transport.
func (s *socket) Abort() {
	_ = s.raw.Close() // CloseNow would wait for a closing handshake that has begun
	_ = s.ws.CloseNow()
}

// Close implements mux.Transport.
func (s *socket) Close(reason error) {
	code, text := websocket.StatusGoingAway, reason.Error()
	switch {
	case errors.Is(reason, mux.ErrDrained), errors.Is(reason, mux.ErrIdle), errors.Is(reason, context.Canceled):
	case errors.Is(reason, mux.ErrSlowReader):
		code = websocket.StatusTryAgainLater
	case errors.Is(reason, dispatch.ErrCredentialsExpired), errors.Is(reason, dispatch.ErrCredentialsChanged):
		code = dispatch.StatusUnauthorized
	default:
		code, text = websocket.StatusInternalError, "a frame cannot be encoded"
		s.server.Config.Logger.Error(text, "error", reason)
	}
	const maxReasonBytes = 123                                  // with a longer one, the client would not get the code
	_ = s.ws.Close(code, rpcstatus.Elide(text, maxReasonBytes)) // the library applies a timeout
}

// keepAlive pings the client until ctx ends, and aborts the connection if the client is unresponsive.
func (s *socket) keepAlive(ctx context.Context, calls *mux.Conn) *time.Timer {
	cfg := s.server.Config.WebSocket
	var last uint64
	var timer *time.Timer
	timer = time.AfterFunc(math.MaxInt64, func() {
		// A client that has sent frames since the last tick is alive, and its pong would queue behind its requests.
		// A paused reader would not see the pong at all.
		frames, paused := calls.Progress()
		if frames == last && !paused {
			within, cancel := context.WithTimeout(ctx, cfg.WriteTimeout)
			err := s.ws.Ping(within)
			cancel()
			if frames, paused = calls.Progress(); err != nil && frames == last && !paused {
				s.Abort()
			}
		}
		if last = frames; ctx.Err() == nil {
			timer.Reset(cfg.PingInterval)
		}
	})
	timer.Reset(cfg.PingInterval) // the function uses the variable, so the timer must not start earlier
	return timer
}

// takeSubscription starts a call if it is a subscription, which is a server-streaming call that needs no deadline. A subscription does not
// count as a request in flight, because the number of subscriptions has a separate limit.
func (s *socket) takeSubscription(arrival *mux.Arrival) bool {
	m := s.server.Methods[arrival.Method]
	if m == nil {
		m = s.server.Methods["/"+strings.TrimPrefix(arrival.Method, "/")]
	}
	if m == nil || !m.Subscription || m.Internal {
		return false
	}
	call := *arrival // the connection reuses it
	md, st := s.subscriptionMetadata(&call.Request)
	if st != nil {
		call.Respond(&frame.Response{Status: st})
		return true
	}
	ctx, cancel := context.WithCancel(s.conn.Ctx)
	call.Work = mux.CancelFunc(cancel)
	s.subscriptions.Go(func() {
		defer cancel()
		ctx := ctx
		if call.Timeout > 0 {
			var stop context.CancelFunc
			ctx, stop = context.WithTimeout(ctx, call.Timeout)
			defer stop()
		}
		var stream *partStream
		decode := func(v any) error {
			body := call.Body
			call.Body = nil // the call lives as long as the subscription
			if err := dispatch.ReserveRequest(stream.Ctx, s.conn.Codec, body); err != nil {
				return err
			}
			return dispatch.DecodeBody(s.conn.Codec, m, body, v)
		}
		response := &frame.Response{}
		stream = &partStream{dispatch.NewLocalStream(ctx, s.origin, md, m, decode), s.conn.Codec, call.Subscription(), s.server.Memory}
		if err := s.server.Stream(dispatch.EnclosedConn(stream.Ctx), m, stream); err != nil {
			response.Status = rpcstatus.Complete(status.Convert(err))
		}
		call.Respond(response)
	})
	return true
}

// subscriptionMetadata validates the request of a subscription, and returns its headers together with those of the connection.
func (s *socket) subscriptionMetadata(call *frame.Request) (metadata.MD, *status.Status) {
	r := &dispatch.RequestCtx{Conn: s.conn, Key: call.Key, Header: call.Header}
	if _, n := r.Credential(); n > 0 {
		return nil, rpcstatus.New(codes.InvalidArgument, "", nil,
			"a subscription has the credentials of its WebSocket; remove them from its headers")
	}
	if call.Timeout > dispatch.MaxTimeout {
		return nil, rpcstatus.New(codes.InvalidArgument, "", nil, "timeout %v is longer than the maximum of %v", call.Timeout,
			dispatch.MaxTimeout)
	}
	if st := dispatch.CheckHeader(r); st != nil {
		return nil, st
	}
	return maps.Clone(r.Metadata()), nil
}

// partStream sends the messages of a subscription as parts. Only the subscription's handler uses it.
type partStream struct {
	*dispatch.LocalStream
	codec        frame.Codec
	subscription *mux.Subscription
	memory       *dispatch.Memory
}

// SendMsg implements grpc.ServerStream. It blocks until the previous part has left the outbox.
func (s *partStream) SendMsg(m any) error {
	return s.memory.Send(s.Ctx, s.codec, m, func(body []byte) error { return s.subscription.Send(s.Ctx, body) })
}
