package gateway_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/edge/outcome"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

const subscriptionProto = `
syntax = "proto3";
package lab.streams.v1;
import "google/api/annotations.proto";
import "google/protobuf/wrappers.proto";
import "rkcy/edge/v1/options.proto";
service Streams {
  rpc Watch(google.protobuf.StringValue) returns (stream google.protobuf.StringValue) {
    option (google.api.http) = {get: "/v1/streams/{value}:subscribe"};
    option (rkcy.edge.v1.method).subscription = true;
  }
}
`

const watchName = "lab.streams.v1.Streams/Watch"

var registerSubscriptions = sync.OnceValue(func() error { return registerProto("lab/streams/v1/streams.proto", subscriptionProto) })

type sending interface {
	Context() context.Context
	SendMsg(any) error
}

// subscriptionService returns a service that calls the given function for each subscription.
func subscriptionService(t testing.TB, watch func(in string, out sending) error) dispatch.Service {
	t.Helper()
	if err := registerSubscriptions(); err != nil {
		t.Fatal(err)
	}
	desc := &grpc.ServiceDesc{
		ServiceName: "lab.streams.v1.Streams", HandlerType: (*any)(nil), Metadata: "lab/streams/v1/streams.proto",
		Streams: []grpc.StreamDesc{{StreamName: "Watch", ServerStreams: true, Handler: func(_ any, stream grpc.ServerStream) error {
			in := &wrapperspb.StringValue{}
			if err := stream.RecvMsg(in); err != nil {
				return err
			}
			return watch(in.GetValue(), stream)
		}}},
	}
	return dispatch.Service{Register: func(r grpc.ServiceRegistrar) { r.RegisterService(desc, 0) }}
}

// counting sends the requested number of messages. With the input "3", it sends three and ends the
// stream. With "3 bad" it then fails, and with "3 on" it keeps the stream open until the client
// cancels.
func counting(in string, out sending) error {
	text, how, _ := strings.Cut(in, " ")
	n, err := strconv.Atoi(text)
	if err != nil {
		return status.Error(codes.InvalidArgument, "how many?")
	}
	for i := range n {
		if err := out.SendMsg(dispatch.Prepare(wrapperspb.String(fmt.Sprint(i)))); err != nil {
			return err
		}
	}
	switch how {
	case "bad":
		return status.Error(codes.DataLoss, "no more")
	case "on":
		<-out.Context().Done()
		return out.Context().Err()
	case "panic":
		panic("oh")
	}
	return nil
}

// watcher is a client of a subscription.
type watcher interface {
	next() (string, error) // returns io.EOF at the end of the stream
	stop()
}

type overGRPC struct {
	stream grpc.ClientStream
	cancel context.CancelFunc
}

func (o overGRPC) stop() { o.cancel() }

func (o overGRPC) next() (string, error) {
	out := &wrapperspb.StringValue{}
	err := o.stream.RecvMsg(out)
	return out.GetValue(), err
}

func (r *running) watchGRPC(conn *grpc.ClientConn, in string) watcher {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	r.t.Cleanup(cancel)
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/"+watchName)
	if err == nil {
		err = s.SendMsg(wrapperspb.String(in))
	}
	if err == nil {
		err = s.CloseSend()
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return overGRPC{s, cancel}
}

type overHTTP struct {
	body  io.ReadCloser
	lines *bufio.Scanner
	err   error
}

func (o *overHTTP) stop() { _ = o.body.Close() }

func (o *overHTTP) next() (string, error) {
	if o.err != nil {
		return "", o.err
	}
	if !o.lines.Scan() {
		if err := o.lines.Err(); err != nil {
			return "", err
		}
		return "", io.EOF
	}
	var line struct {
		Result *string
		Error  *struct {
			Code    codes.Code
			Message string
			Details []struct{ Reason string }
		}
	}
	if err := json.Unmarshal(o.lines.Bytes(), &line); err != nil {
		return "", err
	}
	if e := line.Error; e != nil {
		return "", status.Error(e.Code, e.Message+" "+e.Details[0].Reason)
	}
	return *line.Result, nil
}

func (r *running) watchHTTP(in string) watcher {
	r.t.Helper()
	req, err := http.NewRequest(http.MethodGet, "http://"+r.HTTPAddr()+"/v1/streams/"+strings.ReplaceAll(in, " ", "%20")+":subscribe", nil)
	if err != nil {
		r.t.Fatal(err)
	}
	res, err := (&http.Client{Transport: r.web.Transport}).Do(req)
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = res.Body.Close() })
	o := &overHTTP{body: res.Body, lines: bufio.NewScanner(res.Body)}
	if res.StatusCode != http.StatusOK {
		var st struct {
			Code    codes.Code
			Message string
			Details []struct{ Reason string }
		}
		if err := json.NewDecoder(res.Body).Decode(&st); err != nil {
			r.t.Fatal(err)
		}
		o.err = status.Error(st.Code, st.Message+" "+st.Details[0].Reason)
	} else if res.Header.Get("Content-Type") != "application/x-ndjson" {
		r.t.Errorf("headers %v", res.Header)
	}
	return o
}

type overSocket struct {
	*socket
	id string
}

func (o overSocket) stop() {
	o.send(&edgev1.ClientFrame{Cancels: []string{o.id}})
}

func (o overSocket) next() (string, error) {
	f, err := o.try()
	if err != nil {
		return "", err
	}
	if f.part.GetRequestId()+f.response.GetRequestId() != o.id {
		return "", fmt.Errorf("frame %v", f)
	}
	if p := f.part; p != nil {
		out := &wrapperspb.StringValue{}
		if o.codec == frame.Proto {
			err := proto.Unmarshal(p.GetBody(), out)
			return out.GetValue(), err
		}
		var text string
		err := json.Unmarshal(p.GetBody(), &text)
		return text, err
	}
	if e := f.response.GetError(); e != nil {
		st := status.FromProto(e)
		return "", st.Err()
	}
	return "", io.EOF
}

func (r *running) watchSocket(s *socket, id, in string) watcher {
	r.t.Helper()
	s.send(request(envelope(r.t, s.codec, id, watchName, wrapperspb.String(in))))
	return overSocket{s, id}
}

// ways returns a function to open a subscription for each protocol that supports watches.
func (r *running) ways() map[string]func(in string) watcher {
	n := 0
	onSocket := func(codec frame.Codec) func(string) watcher {
		return func(in string) watcher {
			n++
			return r.watchSocket(r.socket(codec), fmt.Sprint(n), in)
		}
	}
	all := map[string]func(in string) watcher{
		"grpc":             func(in string) watcher { return r.watchGRPC(r.dial(), in) },
		"http":             r.watchHTTP,
		"websocket, JSON":  onSocket(frame.JSON),
		"websocket, proto": onSocket(frame.Proto),
	}
	for _, d := range dialects() {
		all[d.name] = func(in string) watcher { return r.watchConnect(d.conn(r), watchName, in) }
	}
	return all
}

func reasonIn(err error) string {
	for _, d := range status.Convert(err).Details() {
		if info, ok := d.(*errdetails.ErrorInfo); ok {
			return info.GetReason()
		}
	}
	message := status.Convert(err).Message()
	return message[strings.LastIndex(message, " ")+1:]
}

func TestSubscriptionStreams(t *testing.T) {
	s := startServices(t, edge.Config{}, subscriptionService(t, counting))
	for way, watch := range s.ways() {
		t.Run(way, func(t *testing.T) {
			for _, c := range []struct {
				in   string
				n    int
				code codes.Code
			}{
				{"0", 0, codes.OK}, {"3", 3, codes.OK}, {"2000", 2000, codes.OK}, {"x", 0, codes.InvalidArgument},
				{"2 bad", 2, codes.DataLoss}, {"1 panic", 1, codes.Internal},
			} {
				w := watch(c.in)
				for i := range c.n {
					if got, err := w.next(); err != nil || got != fmt.Sprint(i) {
						t.Fatalf("%q: %q %v, want %d", c.in, got, err, i)
					}
				}
				//nolint:errorlint // the test requires this exact error, not a wrapped one
				if _, err := w.next(); c.code == codes.OK && err != io.EOF || c.code != codes.OK && status.Code(err) != c.code {
					t.Errorf("%q ends with %v, want %v", c.in, err, c.code)
				}
			}
			w := watch("1 on")
			if _, err := w.next(); err != nil {
				t.Fatal(err)
			}
			w.stop()
			testkit.Until(t, "the handler of a client that has enough ends", func() bool { return s.Status().Subscriptions == 0 })
		})
	}
}

// Subscriptions and requests have separate limits.
func TestSubscriptionLimits(t *testing.T) {
	s := startServices(t, edge.Config{MaxInFlight: 1, MaxSubscriptions: 3},
		subscriptionService(t, counting), (&fake{}).service(t))
	ws, conn := s.socket(frame.JSON), s.dial()
	first := map[string]func(int) watcher{
		"websocket": func(i int) watcher { return s.watchSocket(ws, fmt.Sprint(i), "1 on") },
		"grpc":      func(int) watcher { return s.watchGRPC(conn, "1 on") },
	}
	for name, watch := range first {
		var held []watcher
		for i := range 2 {
			w := watch(i)
			if _, err := w.next(); err != nil {
				t.Errorf("%s, watch %d: %v", name, i, err)
			}
			held = append(held, w)
		}
		w := s.watchHTTP("1 on")
		if _, err := w.next(); err != nil {
			t.Errorf("%s: another connection: %v", name, err)
		}
		_, err := watch(2).next()
		_, retriable := outcome.RetryDelay(status.Convert(err))
		if status.Code(err) != codes.ResourceExhausted || reasonIn(err) != errreason.TooManySubscriptions || !retriable {
			t.Errorf("%s: one too many at the edge: %v", name, err)
		}
		if a := s.do(http.MethodGet, "/v1/players/p", ""); a.Code != http.StatusOK {
			t.Errorf("%s: a request beside watches: %v", name, a)
		}
		for _, h := range append(held, w) {
			h.stop()
		}
		testkit.Until(t, "subscriptions end", func() bool { return s.Status().Subscriptions == 0 })
		if name == "websocket" {
			for range 2 { // the final responses of the watches
				if a := ws.answer(); codes.Code(a.GetError().GetCode()) != codes.Canceled {
					t.Errorf("%v", a)
				}
			}
		}
	}
}

// A stopping edge tells subscriptions to reconnect, and does not wait for them.
func TestSubscriptionDrain(t *testing.T) {
	s := startServices(t, edge.Config{DrainTimeout: 20 * time.Second}, subscriptionService(t, counting))
	held := map[string]watcher{}
	for way, watch := range s.ways() {
		held[way] = watch("1 on")
		if _, err := held[way].next(); err != nil {
			t.Fatal(err)
		}
	}
	s.stop()
	for way, w := range held {
		if _, err := w.next(); status.Code(err) != codes.Unavailable || reasonIn(err) != errreason.Reconnect {
			t.Errorf("%s: %v", way, err)
		}
	}
	<-s.done
	if s.result != nil {
		t.Errorf("Run: %v", s.result)
	}
}

// A subscription whose client does not read ends with an error code, and its handler returns.
func TestSubscriptionSlowReader(t *testing.T) {
	ended := make(chan error, 10)
	text := strings.Repeat("y", 64<<10)
	s := startServices(t, edge.Config{
		SlowReader: 200 * time.Millisecond,
		WebSocket:  edge.WebSocketConfig{OutboxBytes: 256 << 10, WriteTimeout: 20 * time.Second},
	},
		subscriptionService(t, func(_ string, out sending) error {
			for {
				if err := out.SendMsg(wrapperspb.String(text)); err != nil {
					ended <- err
					return err
				}
			}
		}))
	for way, watch := range s.ways() {
		if way != "grpc" && !strings.HasPrefix(way, "websocket") {
			// An HTTP client that does not read cannot receive the error code, so check only
			// that the handler returns.
			w := watch("x")
			<-ended
			w.stop()
			continue
		}
		w := watch("x")
		<-ended
		for {
			_, err := w.next()
			if err == nil {
				continue
			}
			if status.Code(err) != codes.ResourceExhausted || reasonIn(err) != errreason.SlowReader {
				t.Errorf("%s: %v", way, err)
			}
			break
		}
	}
}

func TestInvalidSubscriptionIsRejected(t *testing.T) {
	s := startServices(t, edge.Config{}, subscriptionService(t, counting))
	for path, want := range map[string]int{
		"/v1/streams/3:subscribe?nothing=1": http.StatusBadRequest, // as on every path
		"/v1/streams/3:subscribe?value=%zz": http.StatusBadRequest,
		"/v1/streams/x:subscribe":           http.StatusBadRequest,
		"/v1/streams/3":                     http.StatusNotFound,
	} {
		res, err := s.web.Get("http://" + s.HTTPAddr() + path)
		if err != nil {
			t.Fatal(err)
		}
		if _ = res.Body.Close(); res.StatusCode != want {
			t.Errorf("%s: %d, want %d", path, res.StatusCode, want)
		}
	}
	if a := s.do(http.MethodPost, "/v1/streams/3:subscribe", "{}"); a.Code != http.StatusMethodNotAllowed ||
		a.Header.Get("Allow") != "GET, HEAD" {
		t.Errorf("POST: %v", a)
	}
	if a := s.do(http.MethodHead, "/v1/streams/3:subscribe", ""); a.Code != http.StatusOK ||
		a.Header.Get("Content-Type") != "application/x-ndjson" {
		t.Errorf("HEAD: %v", a)
	}
	if a := s.do(http.MethodGet, "/v1/streams/3:subscribe", "", "Grpc-Timeout", "x"); a.Code != http.StatusBadRequest {
		t.Errorf("time-out: %v", a)
	}
	ws := s.socket(frame.JSON)
	for what, e := range map[string]*edgev1.Envelope{
		"no id":      {Method: watchName},
		"a time-out": {Method: watchName, RequestId: "1", Timeout: durationpb.New(-1)},
		"a long one": {Method: watchName, RequestId: "1", Timeout: durationpb.New(25 * time.Hour)},
		"a header":   {Method: watchName, RequestId: "1", Headers: map[string]string{"Cookie": "x"}},
		"a body":     {Method: watchName, RequestId: "1", Body: []byte(`{"x":1}`)},
	} {
		ws.send(request(e))
		if a := ws.answer(); codes.Code(a.GetError().GetCode()) != codes.InvalidArgument {
			t.Errorf("%s: %v", what, a)
		}
	}
	// A gRPC client has streams of its own for watches.
	a, err := exchange(t.Context(), s.conn(), &edgev1.Envelope{Method: watchName, RequestId: "1"})
	if err != nil || status.FromProto(a.GetError()).Code() != codes.Unimplemented {
		t.Errorf("on the call stream: %v, %v", a, err)
	}
	// A subscription with a timeout ends when it expires.
	ws.send(request(&edgev1.Envelope{
		Method: watchName, RequestId: "1", Timeout: durationpb.New(50 * time.Millisecond), Body: []byte(`"0 on"`),
	}))
	if a := ws.answer(); codes.Code(a.GetError().GetCode()) != codes.DeadlineExceeded {
		t.Errorf("deadline: %v", a)
	}
}

// A Prepared message is encoded once for all clients.
func TestPreparedOnce(t *testing.T) {
	p := dispatch.Prepare(wrapperspb.String("x"))
	s := startServices(t, edge.Config{}, subscriptionService(t, func(_ string, out sending) error { return out.SendMsg(p) }))
	for range 3 {
		for way, watch := range s.ways() {
			if got, err := watch("x").next(); got != "x" || err != nil {
				t.Errorf("%s: %q %v", way, got, err)
			}
		}
		// This change would be visible if the message were encoded again.
		p.Message().(*wrapperspb.StringValue).Value = "changed"
	}
}

// A client that sets the envelope's "accepted" field receives the transaction ID before the
// response.
func TestAccepted(t *testing.T) {
	submitted, release := make(chan txn.ID, 1), make(chan struct{})
	s := start(t, edge.Config{}, &fake{create: func(ctx context.Context, in *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		log := senderFunc(func() error { return nil })
		client, err := txnsubmit.New(txnsubmit.Config{Router: anywhere{}, Sender: log, EdgeID: 1})
		if err != nil {
			return nil, err
		}
		step := txn.Step{Concern: "c", Key: "k", Command: txn.CommandRead, Access: rkcyv1.Access_ACCESS_READ, Payload: &rkcyv1.Empty{}}
		id, err := client.Submit(ctx, step)
		if err != nil {
			return nil, err
		}
		submitted <- id
		<-release
		return in.GetPlayer(), nil
	}})
	for _, codec := range []frame.Codec{frame.JSON, frame.Proto} {
		ws := s.socket(codec)
		e := envelope(t, codec, "1", rpgv1.RpgService_CreatePlayer_FullMethodName,
			&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: "p"}})
		e.Accepted = true
		ws.send(request(e))
		a := ws.receive().accepted
		if id := <-submitted; a.GetRequestId() != "1" || a.GetTxnId() != id.String() {
			t.Errorf("%v, and the transaction is %v", a, id)
		}
		release <- struct{}{}
		if a := ws.answer(); a.GetError() != nil {
			t.Errorf("%v", a)
		}
	}
}

type senderFunc func() error

func (f senderFunc) Send(context.Context, string, int32, []byte, []byte) error { return f() }

type anywhere struct{}

func (anywhere) Route(string, string) (string, int32, error) { return "t", 0, nil }

func (anywhere) IdempotencyCoordinator() string { return "c" }

// Watches require authentication on every protocol.
func TestSubscriptionAuthenticated(t *testing.T) {
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, subscriptionService(t, counting))
	if _, err := s.watchGRPC(s.dial(), "1").next(); status.Code(err) != codes.Unauthenticated {
		t.Errorf("grpc: %v", err)
	}
	if _, err := s.watchHTTP("1").next(); status.Code(err) != codes.Unauthenticated {
		t.Errorf("http: %v", err)
	}
	if a := s.do(http.MethodGet, "/v1/streams/1:subscribe", "", "x-api-key", keys[auth.Viewer]); a.Code != http.StatusOK ||
		a.Body != "{\"result\":\"0\"}\n" {
		t.Errorf("a viewer: %v", a)
	}
	ws := s.socket(frame.JSON, "x-api-key", keys[auth.Viewer])
	if got, err := s.watchSocket(ws, "1", "1").next(); got != "0" || err != nil {
		t.Errorf("a viewer: %q %v", got, err)
	}
}
