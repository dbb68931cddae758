package gateway_test

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/access"
	"github.com/rocketcycle/rocketcycle/internal/core/txnctx"
	"github.com/rocketcycle/rocketcycle/internal/edge/devtoken"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	readservice "github.com/rocketcycle/rocketcycle/internal/edge/reads"
	"github.com/rocketcycle/rocketcycle/internal/edge/tunnel"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	platformv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/platform/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// unreadBytes exceeds an end user's share of the memory, and the buffers of a socket.
const unreadBytes = 12 << 20

// sized is an edge whose responses have as many bytes as the text of the request says.
type sized struct {
	*notes
	ran atomic.Int64
}

func startSized(t *testing.T, cfg edge.Config) *sized {
	t.Helper()
	s := &sized{}
	respond := func(text string) proto.Message {
		s.ran.Add(1)
		n, _ := strconv.Atoi(text)
		out := page("").ProtoReflect()
		out.Set(out.Descriptor().Fields().ByName("text"), protoreflect.ValueOfString(strings.Repeat("y", n)))
		return out.Interface()
	}
	cfg.Callers = []*platformv1.CallerLimit{{Caller: new("user:*"), BudgetMs: new(int32(0))}}
	cfg.Interceptors = append(cfg.Interceptors, func(_ context.Context, in any, _ *grpc.UnaryServerInfo, _ grpc.UnaryHandler) (any, error) {
		return respond(textOf(in.(proto.Message))), nil
	})
	cfg.StreamInterceptors = append(cfg.StreamInterceptors,
		func(_ any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error {
			return stream.SendMsg(respond(strconv.Itoa(unreadBytes)))
		})
	s.notes = startNotes(t, cfg)
	return s
}

// startUnread starts a gRPC call on a new connection, and does not read its response. It sends in unless that is nil.
func (s *sized) startUnread(ctx context.Context, token, method string, in any, options ...grpc.CallOption) (disconnect func() error) {
	s.t.Helper()
	conn, err := grpc.NewClient(s.GRPCAddr(), grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10))
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { _ = conn.Close() })
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+token)
	desc := &grpc.StreamDesc{ClientStreams: method == edgev1.CallService_Stream_FullMethodName}
	stream, err := conn.NewStream(ctx, desc, method, options...)
	if err == nil && in != nil {
		err = stream.SendMsg(in)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	return conn.Close
}

// sendUnread sends an HTTP request, except for some missing bytes, and does not read its response.
func (s *sized) sendUnread(token, line, contentType, body string, missing int) (disconnect func() error) {
	conn := open(s.t.(*testing.T), s.HTTPAddr())
	fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s",
		line, token, contentType, len(body)+missing, body)
	return conn.Close
}

func (s *sized) awaitReserved(t *testing.T, least, most int) {
	t.Helper()
	testkit.Eventually(t, "the memory is counted", func() error {
		if held := s.Status().ReservedBytes; held < least || held > most {
			return fmt.Errorf("the edge holds %d bytes, want %d to %d", held, least, most)
		}
		return nil
	})
}

func TestUnreadResponsesLimitOnlyTheirCaller(t *testing.T) {
	// With a smaller outbox, the end of a subscription could overflow it before the writer has taken the subscription's message.
	s := startSized(t, edge.Config{WebSocket: edge.WebSocketConfig{WriteTimeout: time.Minute, OutboxBytes: 2 * unreadBytes}})
	mallory, ann := s.token(auth.Principal{Name: "mallory"}), s.token(auth.Principal{Name: "ann"})
	large, body := page(strconv.Itoa(unreadBytes)), fmt.Sprintf(`{"text":"%d"}`, unreadBytes)
	// The call in a frame counts toward the user who does not read the connection.
	framed := envelope(t, frame.Proto, "1", openNotes, large)
	framed.Headers = map[string]string{"authorization": "Bearer " + ann}
	onSocket := func(e *edgev1.Envelope) func() error {
		ws, _, err := s.open(frame.Proto, "Authorization", "Bearer "+mallory) //nolint:bodyclose // websocket.Dial closes it
		if err != nil {
			t.Fatal(err)
		}
		ws.send(request(e))
		return ws.CloseNow
	}
	ctx := t.Context()
	for name, attack := range map[string]func() (disconnect func() error){
		"gRPC": func() func() error { return s.startUnread(ctx, mallory, openNotes, large) },
		"gRPC and gzip": func() func() error {
			return s.startUnread(ctx, mallory, openNotes, large, grpc.UseCompressor(gzip.Name))
		},
		"gRPC watch": func() func() error { return s.startUnread(ctx, mallory, followNotes, nil) },
		"call stream": func() func() error {
			return s.startUnread(ctx, mallory, edgev1.CallService_Stream_FullMethodName, request(framed))
		},
		"canceled gRPC": func() func() error {
			ctx, cancel := context.WithCancel(ctx)
			s.startUnread(ctx, mallory, openNotes, large)
			return func() error { cancel(); return nil }
		},
		"HTTP":            func() func() error { return s.sendUnread(mallory, "POST /v1/notes:open", "application/json", body, 0) },
		"HTTP watch":      func() func() error { return s.sendUnread(mallory, "GET /v1/notes/x:follow", "application/json", "", 0) },
		"Connect":         func() func() error { return s.sendUnread(mallory, "POST "+openNotes, "application/json", body, 0) },
		"gRPC-Web watch":  func() func() error { return s.sendUnread(mallory, "POST "+followNotes, "application/grpc-web", "", 0) },
		"WebSocket":       func() func() error { return onSocket(framed) },
		"WebSocket watch": func() func() error { return onSocket(envelope(t, frame.Proto, "1", followNotes, page(""))) },
	} {
		t.Run(name, func(t *testing.T) {
			disconnect := attack()
			defer s.awaitReserved(t, 0, 0)
			defer disconnect()
			s.awaitReserved(t, unreadBytes, unreadBytes+1<<20)
			before := s.ran.Load()
			err := s.clients.As(mallory).GRPC().Invoke(ctx, openNotes, page("1"), page(""))
			if reasonIn(err) != errreason.CallerLimit || s.ran.Load() != before {
				t.Errorf("the caller's next call was not rejected before it ran: %v", err)
			}
			for _, size := range []string{"0", "1000000"} {
				if err := s.clients.As(ann).GRPC().Invoke(ctx, openNotes, page(size), page("")); err != nil {
					t.Errorf("another user's call for %s bytes: %v", size, err)
				}
			}
		})
	}
}

// gRPC queues 64 KiB for each stream that is not read, which can be many small messages.
func TestUnreadSmallMessagesLimitOnlyTheirCaller(t *testing.T) {
	var sent, refused atomic.Int64
	flood := func(_ any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error {
		for m := page(strings.Repeat("y", 100)); ; sent.Add(1) {
			if err := stream.SendMsg(m); err != nil {
				if reasonIn(err) == errreason.CallerLimit {
					refused.Add(1)
				}
				return err
			}
		}
	}
	s := startSized(t, edge.Config{StreamInterceptors: []grpc.StreamServerInterceptor{flood}})
	disconnect := s.startUnread(t.Context(), s.token(auth.Principal{Name: "root", Role: auth.Admin}), followNotes, nil)
	testkit.Until(t, "the client's window and most of the queue are full", func() bool { return sent.Load() > 1100 })
	if held := s.Status().ReservedBytes; held > 512<<10 {
		t.Errorf("one stalled stream counts as %d bytes", held)
	}
	disconnect()
	s.awaitReserved(t, 0, 0)

	for range 60 {
		s.startUnread(t.Context(), s.token(auth.Principal{Name: "mallory"}), followNotes, nil)
	}
	testkit.Until(t, "a stream is refused, or the edge is full", func() bool {
		return refused.Load() > 0 || s.Status().ReservedBytes > 128<<20
	})
	ann := s.clients.As(s.token(auth.Principal{Name: "ann"})).GRPC()
	if err := ann.Invoke(t.Context(), openNotes, page("1000000"), page("")); err != nil {
		t.Errorf("another user's call: %v", err)
	}
}

func TestUnreadGRPCResponseTimesOut(t *testing.T) {
	var log logs
	const timeout = 50 * time.Millisecond
	s := startSized(t, edge.Config{SlowReader: timeout, WebSocket: edge.WebSocketConfig{WriteTimeout: timeout}, Logger: log.logger()})
	s.startUnread(t.Context(), s.token(auth.Principal{Name: "mallory"}), openNotes, page("1000000"))
	testkit.Until(t, "the log names the caller", func() bool { return strings.Contains(log.String(), "caller=user:mallory address=") })
	s.awaitReserved(t, 0, 0)
}

func TestIncompleteRequestsAreCounted(t *testing.T) {
	s := startSized(t, edge.Config{})
	mallory := s.token(auth.Principal{Name: "mallory"})
	disconnect := s.sendUnread(mallory, "POST /v1/notes:open", "application/json", strings.Repeat(" ", 1_000_000), 1)
	s.awaitReserved(t, 1_000_000, 4<<20)
	disconnect()
	s.awaitReserved(t, 0, 0)

	// gRPC's own client cannot send only the length of a message.
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetUnencryptedHTTP2(true)
	defer transport.CloseIdleConnections()
	for _, method := range []string{openNotes, edgev1.CallService_Stream_FullMethodName} {
		body, upload := io.Pipe()
		r, _ := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+s.GRPCAddr()+method, body)
		r.Header = http.Header{"Authorization": {"Bearer " + mallory}, "Content-Type": {"application/grpc"}}
		var call sync.WaitGroup
		call.Go(func() {
			if response, err := transport.RoundTrip(r); err == nil {
				io.Copy(io.Discard, response.Body)
				response.Body.Close()
			}
		})
		upload.Write(binary.BigEndian.AppendUint32([]byte{0}, 1_000_000))
		s.awaitReserved(t, 1_000_000, 4<<20)
		upload.Close()
		call.Wait()
		s.awaitReserved(t, 0, 0)
	}
}

// gRPC would buffer the further input of a call that has started.
func TestEndUserCannotSendBeyondItsRequest(t *testing.T) {
	s := startSized(t, edge.Config{})
	ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+s.token(auth.Principal{Name: "mallory"}))
	stream, err := s.conn().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, openNotes)
	if err != nil {
		t.Fatal(err)
	}
	for range 2 {
		_ = stream.SendMsg(page("1")) // RecvMsg reports the error
	}
	if err := stream.RecvMsg(page("")); status.Code(err) != codes.InvalidArgument || s.ran.Load() != 0 {
		t.Errorf("got %v after %d runs, want INVALID_ARGUMENT before any", err, s.ran.Load())
	}
}

// The deadline that the edge gives an end user also ends a method that is waiting for a message.
func TestSilentClientStreamOfEndUserTimesOut(t *testing.T) {
	s := startNotes(t, edge.Config{DefaultTimeout: 50 * time.Millisecond})
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+s.token(auth.Principal{Name: "mallory"}))
	stream, err := s.conn().NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, uploadNotes)
	if err != nil {
		t.Fatal(err)
	}
	if err := stream.RecvMsg(page("")); status.Code(err) != codes.DeadlineExceeded || !strings.Contains(err.Error(), "did not arrive") {
		t.Errorf("got %v, want the edge's DEADLINE_EXCEEDED", err)
	}
	testkit.Until(t, "the reservation is released", func() bool { return s.Status().InFlight == 0 })
}

// A trace state is copied to the records of a transaction and to the history, so a client must not be able to pad it.
func TestLongTraceStateIsDropped(t *testing.T) {
	s := start(t, edge.Config{}, &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		headers := txnctx.TraceHeaders(ctx)
		return &rpgv1.Player{Id: headers[txnctx.HeaderTraceparent], Username: headers[txnctx.HeaderTracestate]}, nil
	}})
	const parent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01"
	longest := "a=" + strings.Repeat("x", 254) + ",b=" + strings.Repeat("x", 253)
	for state, want := range map[string]string{longest: longest, longest + "x": ""} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "traceparent", parent, "tracestate", state)
		got, err := rpgv1.NewRpgServiceClient(s.conn()).ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"})
		if err != nil || got.GetId() != parent || got.GetUsername() != want {
			t.Errorf("a state of %d bytes: got %v, %v", len(state), got, err)
		}
	}
}

func TestResponseSizeLimit(t *testing.T) {
	s := startSized(t, edge.Config{})
	s.each(t, s.token(auth.Principal{Name: "root", Role: auth.Admin}), func(t *testing.T, conn grpc.ClientConnInterface) {
		for method, writes := range map[string]bool{closedNotes: false, openNotes: true} {
			err := conn.Invoke(t.Context(), method, page(strconv.Itoa(16<<20)), page(""))
			st := status.Convert(err)
			if st.Code() != codes.ResourceExhausted || reasonIn(err) != errreason.TooLarge || outcome.IsUnknown(st) != writes {
				t.Errorf("%s: %v, %v; want REQUEST_TOO_LARGE, with an unknown outcome only for a write", method, err, st.Details())
			}
		}
	})
	s.awaitReserved(t, 0, 0)
}

func TestReadIsLimitedByWhatItsCallerSees(t *testing.T) {
	rules, err := access.NewRules(rpgv1.NewOffer(nil))
	if err != nil {
		t.Fatal(err)
	}
	offer, _ := proto.Marshal(&rpgv1.Offer{Sender: "ann", Recipient: strings.Repeat("x", 16_000)})
	var fetched atomic.Int64
	service := readservice.New(readservice.Config{
		Types: map[string]string{"offer": "rpg.v1.Offer"}, Rules: rules,
		Reader: readservice.NewReader(readservice.ReaderConfig{Local: func(_ context.Context, r tunnel.Read) ([]tunnel.Answer, error) {
			fetched.Add(int64(len(r.Keys)))
			return slices.Repeat([]tunnel.Answer{{Instance: &rkcyv1.Instance{Value: offer, Version: 1}}}, len(r.Keys)), nil
		}}),
	})
	n := &notes{issuer: devtoken.New()}
	n.running = startServices(t, edge.Config{Authenticator: n.issuer},
		dispatch.Service{Register: func(r grpc.ServiceRegistrar) { edgev1.RegisterReadServiceServer(r, service) }})
	var distinct []string
	for i := range 1000 {
		distinct = append(distinct, strconv.Itoa(i))
	}
	repeated := slices.Repeat([]string{"k"}, 1000)
	for _, c := range []struct {
		user       string
		keys       []string
		fits       bool
		maxFetched int64
	}{
		{"ann", slices.Repeat(distinct[:50], 2), true, 50},
		{"ann", repeated, false, 1},
		{"ann", distinct, false, 300},
		{"bob", repeated, true, 1}, // an error would reveal the offer
	} {
		ctx := metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+n.token(auth.Principal{Name: c.user}))
		out, err := edgev1.NewReadServiceClient(n.conn()).Read(ctx,
			&edgev1.ReadRequest{Concern: "offer", Keys: c.keys})
		answered := slices.EqualFunc(out.GetResults(), c.keys, func(r *edgev1.ReadResult, key string) bool { return r.GetKey() == key })
		refused := reasonIn(err) == errreason.TooLarge
		if got := fetched.Swap(0); answered != c.fits || refused == c.fits || got > c.maxFetched {
			t.Errorf("%s, %d keys: %d results, %d instances fetched, %v", c.user, len(c.keys), len(out.GetResults()), got, err)
		}
	}
}
