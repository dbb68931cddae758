package gateway_test

import (
	"context"
	"errors"
	"net/http"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// socket is a client's side of a WebSocket.
type socket struct {
	*websocket.Conn
	t      testing.TB
	codec  frame.Codec
	unread []item // the rest of the last frame
}

// item is one element of a ServerFrame.
type item struct {
	accepted *edgev1.Accepted
	part     *edgev1.Part
	response *edgev1.Response
}

func (r *running) open(codec frame.Codec, headers ...string) (*socket, *http.Response, error) {
	header := http.Header{}
	for i := 0; i+1 < len(headers); i += 2 {
		header.Set(headers[i], headers[i+1])
	}
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	ws, res, err := websocket.Dial(ctx, "ws://"+r.HTTPAddr()+edge.SocketPath, &websocket.DialOptions{
		HTTPClient: r.web, HTTPHeader: header, Subprotocols: []string{codec.String()},
	})
	if err != nil {
		return nil, res, err
	}
	ws.SetReadLimit(-1)
	return &socket{Conn: ws, t: r.t, codec: codec}, res, nil
}

func (r *running) socket(codec frame.Codec, headers ...string) *socket {
	r.t.Helper()
	s, _, err := r.open(codec, headers...) //nolint:bodyclose // websocket.Dial closes the response body
	if err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() { _ = s.CloseNow() })
	return s
}

func (s *socket) kind() websocket.MessageType {
	if s.codec == frame.JSON {
		return websocket.MessageText
	}
	return websocket.MessageBinary
}

func (s *socket) sendRaw(data []byte) {
	s.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	if err := s.Write(ctx, s.kind(), data); err != nil {
		s.t.Fatalf("send: %v", err)
	}
}

func (s *socket) send(f *edgev1.ClientFrame) {
	s.t.Helper()
	data, err := s.codec.Marshal(f)
	if err != nil {
		s.t.Fatal(err)
	}
	s.sendRaw(data)
}

// try returns the next item that the server has sent.
func (s *socket) try() (next item, _ error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	for len(s.unread) == 0 {
		kind, data, err := s.Read(ctx)
		if err != nil {
			return item{}, err
		}
		if kind != s.kind() {
			return item{}, errors.New("the wrong kind of message")
		}
		f, err := s.codec.Server(data)
		if err != nil {
			return item{}, err
		}
		for _, a := range f.GetAccepted() {
			s.unread = append(s.unread, item{accepted: a})
		}
		for _, p := range f.GetParts() {
			s.unread = append(s.unread, item{part: p})
		}
		for _, r := range f.GetResponses() {
			s.unread = append(s.unread, item{response: r})
		}
	}
	next, s.unread = s.unread[0], s.unread[1:]
	return next, nil
}

func (s *socket) receive() item {
	s.t.Helper()
	f, err := s.try()
	if err != nil {
		s.t.Fatalf("receive: %v", err)
	}
	return f
}

// answer receives the response to a request.
func (s *socket) answer() *edgev1.Response {
	s.t.Helper()
	f := s.receive()
	if f.response == nil {
		s.t.Fatalf("not an answer: %v", f)
	}
	return f.response
}

// closed reads until the server closes, and returns the code.
func (s *socket) closed() websocket.StatusCode {
	s.t.Helper()
	for {
		if _, err := s.try(); err != nil {
			if websocket.CloseStatus(err) < 0 {
				s.t.Fatalf("not closed cleanly: %v", err)
			}
			return websocket.CloseStatus(err)
		}
	}
}

func bodyOf(t testing.TB, codec frame.Codec, m proto.Message) []byte {
	t.Helper()
	marshal := proto.Marshal
	if codec == frame.JSON {
		marshal = protojson.Marshal
	}
	raw, err := marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func envelope(t testing.TB, codec frame.Codec, id, method string, m proto.Message) *edgev1.Envelope {
	t.Helper()
	return &edgev1.Envelope{Method: method, RequestId: id, Body: bodyOf(t, codec, m)}
}

func request(e ...*edgev1.Envelope) *edgev1.ClientFrame {
	return &edgev1.ClientFrame{Requests: e}
}

func read(t testing.TB, codec frame.Codec, id, player string) *edgev1.ClientFrame {
	t.Helper()
	return request(envelope(t, codec, id, rpgv1.RpgService_ReadPlayer_FullMethodName, &rpgv1.ReadPlayerRequest{Id: player}))
}

func cancelFrame(id string) *edgev1.ClientFrame {
	return &edgev1.ClientFrame{Cancels: []string{id}}
}

func bothCodecs(t *testing.T, test func(t *testing.T, codec frame.Codec)) {
	for _, codec := range []frame.Codec{frame.Proto, frame.JSON} {
		t.Run(codec.String(), func(t *testing.T) { test(t, codec) })
	}
}

// Each of many concurrent requests receives a response with its ID.
func TestSocketResponsesCarryRequestIDs(t *testing.T) {
	bothCodecs(t, func(t *testing.T, codec frame.Codec) {
		s := start(t, edge.Config{}, &fake{})
		ws := s.socket(codec)
		const n = 500
		go func() {
			for i := range n {
				data, err := codec.Marshal(read(t, codec, string(rune('a'+i%26))+time.Duration(i).String(), time.Duration(i).String()))
				if err != nil || ws.Write(t.Context(), ws.kind(), data) != nil {
					t.Error("send", err)
					return
				}
			}
		}()
		seen := map[string]bool{}
		for range n {
			a := ws.answer()
			var p rpgv1.PlayerView
			if codec == frame.JSON {
				if err := protojson.Unmarshal(a.GetBody(), &p); err != nil {
					t.Fatal(err)
				}
			} else if err := proto.Unmarshal(a.GetBody(), &p); err != nil {
				t.Fatal(err)
			}
			if a.GetError() != nil || a.GetRequestId()[1:] != p.GetId() || seen[p.GetId()] {
				t.Fatalf("%v: %v", a, &p)
			}
			seen[p.GetId()] = true
		}
	})
}

// A malformed frame receives an error, and the connection stays usable.
func TestBadFrames(t *testing.T) {
	s := start(t, edge.Config{}, &fake{})
	js, pb := s.socket(frame.JSON), s.socket(frame.Proto)
	for name, c := range map[string]struct {
		ws   *socket
		data string
		id   string
		code codes.Code
	}{
		"no JSON":      {js, `{`, "", codes.InvalidArgument},
		"no object":    {js, `[]`, "", codes.InvalidArgument},
		"empty":        {js, ``, "", codes.InvalidArgument},
		"nothing":      {js, `{}`, "", codes.InvalidArgument},
		"unknown kind": {js, `{"requsts":[{"request_id":"a"}]}`, "", codes.InvalidArgument},
		"unknown field": {js, `{"requests":[{"request_id":"b","method":"rpg.v1.RpgService/ReadPlayer","user":"root"}]}`,
			"b", codes.InvalidArgument},
		"twice":          {js, `{"requests":[{"request_id":"c","body":{},"body":{}}]}`, "c", codes.InvalidArgument},
		"trailing":       {js, `{"cancels":["d"]} {}`, "", codes.InvalidArgument},
		"UTF-8":          {js, "{\"cancels\":[\"\xff\"]}", "", codes.InvalidArgument},
		"no id":          {js, `{"requests":[{"method":"rpg.v1.RpgService/ReadPlayer"}]}`, "", codes.InvalidArgument},
		"no method":      {js, `{"requests":[{"request_id":"e"}]}`, "e", codes.InvalidArgument},
		"unknown method": {js, `{"requests":[{"request_id":"f","method":"rpg.v1.RpgService/ReadPlayr"}]}`, "f", codes.Unimplemented},
		"unknown in body": {js, `{"requests":[{"request_id":"g","method":"/rpg.v1.RpgService/ReadPlayer","body":{"ide":1}}]}`,
			"g", codes.InvalidArgument},
		"a body of base64": {js, `{"requests":[{"request_id":"h","method":"/rpg.v1.RpgService/ReadPlayer","body":"e30="}]}`,
			"h", codes.InvalidArgument},
		"cookie": {js, `{"requests":[{"request_id":"i","method":"rpg.v1.RpgService/ReadPlayer","headers":{"cookie":"x"}}]}`,
			"i", codes.InvalidArgument},
		"inner header": {js,
			`{"requests":[{"request_id":"j","method":"rpg.v1.RpgService/ReadPlayer","headers":{"rkcy-edge-timeout":"1h"}}]}`,
			"j", codes.InvalidArgument},
		"timeout": {js, `{"requests":[{"request_id":"k","method":"rpg.v1.RpgService/ReadPlayer","timeout":"-1s"}]}`,
			"k", codes.InvalidArgument},
		"key": {js, `{"requests":[{"request_id":"l","method":"rpg.v1.RpgService/ReadPlayer","headers":{"Idempotency-Key":"x"}}]}`,
			"l", codes.InvalidArgument},
		"cancel of nothing": {js, `{"cancels":["m"]}`, "m", codes.NotFound},
		"not a list":        {js, `{"requests":{"request_id":"n"}}`, "", codes.InvalidArgument},
		"null":              {js, `{"requests":[null]}`, "", codes.InvalidArgument},
		"lone surrogate": {js, `{"requests":[{"request_id":"o","method":"rpg.v1.RpgService/ReadPlayer","body":{"id":"\udc00"}}]}`,
			"o", codes.InvalidArgument},
		"protobuf":          {pb, "\x0a\xff", "", codes.InvalidArgument},
		"nothing, protobuf": {pb, "", "", codes.InvalidArgument},
		"unknown, protobuf": {pb, "\x7a\x01x", "", codes.InvalidArgument},
	} {
		c.ws.sendRaw([]byte(c.data))
		a := c.ws.answer()
		if codes.Code(a.GetError().GetCode()) != c.code || a.GetRequestId() != c.id || len(a.GetError().GetDetails()) == 0 {
			t.Errorf("%s: %v", name, a)
		}
	}
	// A binary message on a JSON connection.
	if err := js.Write(t.Context(), websocket.MessageBinary, []byte(`{}`)); err != nil {
		t.Fatal(err)
	}
	if a := js.answer(); a.GetError() == nil {
		t.Errorf("binary: %v", a)
	}
	for _, ws := range []*socket{js, pb} {
		ws.send(read(t, ws.codec, "z", "p"))
		if a := ws.answer(); a.GetError() != nil || a.GetRequestId() != "z" {
			t.Errorf("afterwards: %v", a)
		}
	}
}

// A request ID that is still pending cannot be reused.
func TestSocketIDInUse(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{}, &fake{read: b.read})
	ws := s.socket(frame.JSON)
	ws.send(read(t, ws.codec, "1", "p"))
	<-b.entered
	ws.send(read(t, ws.codec, "1", "p"))
	if a := ws.answer(); codes.Code(a.GetError().GetCode()) != codes.AlreadyExists {
		t.Errorf("second: %v", a)
	}
	close(b.release)
	if a := ws.answer(); a.GetError() != nil {
		t.Errorf("first: %v", a)
	}
	ws.send(read(t, ws.codec, "1", "p"))
	if a := ws.answer(); a.GetError() != nil {
		t.Errorf("after the answer: %v", a)
	}
}

func TestInvalidUpgradeIsRejected(t *testing.T) {
	s := start(t, edge.Config{
		AllowedOrigins: []string{"https://game.example"}, WebSocket: edge.WebSocketConfig{MaxConnections: 2},
	}, &fake{})
	upgrade := []string{
		"Connection", "Upgrade", "Upgrade", "websocket", "Sec-WebSocket-Version", "13", "Sec-WebSocket-Key",
		"AAAAAAAAAAAAAAAAAAAAAA==",
	}
	with := func(more ...string) []string { return append(append([]string{}, upgrade...), more...) }
	for name, c := range map[string]struct {
		method  string
		headers []string
		code    int
	}{
		"no upgrade":        {"GET", nil, 426},
		"POST":              {"POST", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON), 405},
		"no subprotocol":    {"GET", upgrade, 400},
		"wrong subprotocol": {"GET", with("Sec-WebSocket-Protocol", "graphql-ws, rkcy.edge.v2.json"), 400},
		"foreign origin":    {"GET", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON, "Origin", "https://evil.example"), 403},
		"a part of it": {"GET", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON, "Origin",
			"https://game.example.evil.example"), 403},
		"other scheme":     {"GET", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON, "Origin", "http://game.example"), 403},
		"no origin at all": {"GET", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON, "Origin", "null"), 403},
	} {
		if a := s.do(c.method, edge.SocketPath, "", c.headers...); a.Code != c.code {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
	for _, o := range []string{"http://" + s.HTTPAddr(), "https://game.example"} {
		s.socket(frame.JSON, "Origin", o)
	}
	_, res, err := s.open(frame.Proto)
	if err == nil || res == nil || res.StatusCode != http.StatusTooManyRequests {
		t.Errorf("one too many: %v %v", res, err)
	}
	if res != nil {
		_ = res.Body.Close()
	}
	other := start(t, edge.Config{WebSocket: edge.WebSocketConfig{Disabled: true}}, &fake{})
	if a := other.do("GET", edge.SocketPath, "", with("Sec-WebSocket-Protocol", frame.SubprotocolJSON)...); a.Code != 404 {
		t.Errorf("disabled: %d %s", a.Code, a.Body)
	}
	if _, err := newServer(edge.Config{AllowedOrigins: []string{"game.example"}}); err == nil {
		t.Error("an origin without a scheme was accepted")
	}
}

// A disconnect cancels the client's requests.
func TestSocketCloses(t *testing.T) {
	ended := make(chan error, 1)
	entered := make(chan struct{}, 1)
	f := &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		entered <- struct{}{}
		<-ctx.Done()
		ended <- ctx.Err()
		return nil, ctx.Err()
	}}
	s := start(t, edge.Config{}, f)
	for _, leave := range []func(*socket){
		func(ws *socket) { _ = ws.CloseNow() },
		func(ws *socket) { _ = ws.Close(websocket.StatusNormalClosure, "") },
	} {
		ws := s.socket(frame.JSON)
		ws.send(read(t, ws.codec, "1", "p"))
		<-entered
		leave(ws)
		if err := <-ended; !errors.Is(err, context.Canceled) {
			t.Error(err)
		}
	}
	if err := s.result; err != nil {
		t.Error(err)
	}
}

// During a drain, accepted requests finish, new ones are rejected, and then the connection closes
// with an explanatory code.
func TestSocketDrain(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{}, &fake{read: b.read})
	idle, busy := s.socket(frame.JSON), s.socket(frame.Proto)
	busy.send(read(t, busy.codec, "1", "p"))
	<-b.entered
	s.stop()
	if code := idle.closed(); code != websocket.StatusGoingAway {
		t.Errorf("idle: %v", code)
	}
	var refused bool
	for i := 0; !refused; i++ {
		id := time.Duration(i).String()
		busy.send(request(envelope(t, busy.codec, id, rpgv1.RpgService_CreatePlayer_FullMethodName, &rpgv1.CreatePlayerRequest{})))
		a := busy.answer()
		refused = codes.Code(a.GetError().GetCode()) == codes.Unavailable
		if a.GetRequestId() != id {
			t.Fatalf("while draining: %v", a)
		}
	}
	close(b.release)
	if a := busy.answer(); a.GetError() != nil || a.GetRequestId() != "1" {
		t.Errorf("accepted: %v", a)
	}
	if code := busy.closed(); code != websocket.StatusGoingAway {
		t.Errorf("busy: %v", code)
	}
	<-s.done
	if s.result != nil {
		t.Errorf("Run: %v", s.result)
	}
}

// The drain timeout also cancels requests on WebSockets.
func TestSocketDrainTimeout(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{DrainTimeout: 50 * time.Millisecond}, &fake{read: b.read})
	ws := s.socket(frame.JSON)
	ws.send(read(t, ws.codec, "1", "p"))
	<-b.entered
	s.stop()
	<-s.done
	if s.result == nil {
		t.Error("Run returned no error")
	}
}

func TestSocketIdle(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{WebSocket: edge.WebSocketConfig{IdleTimeout: time.Second, PingInterval: 5 * time.Millisecond}},
		&fake{read: b.read})
	ws := s.socket(frame.JSON)
	ws.send(read(t, ws.codec, "1", "p"))
	<-b.entered
	if code := s.socket(frame.JSON).closed(); code != websocket.StatusGoingAway {
		t.Errorf("idle: %v", code)
	}
	// The idle timeout has now passed, but this connection has a pending request.
	close(b.release)
	if a := ws.answer(); a.GetError() != nil {
		t.Errorf("%v", a)
	}
	if code := ws.closed(); code != websocket.StatusGoingAway {
		t.Errorf("%v", code)
	}
}

// A ping detects an unresponsive client.
func TestSocketPing(t *testing.T) {
	s := start(t, edge.Config{
		WebSocket: edge.WebSocketConfig{PingInterval: 20 * time.Millisecond, WriteTimeout: 100 * time.Millisecond},
	}, &fake{})
	ws := s.socket(frame.JSON) // does not read, so it does not answer pings
	testkit.Until(t, "the connection has ended", func() bool {
		time.Sleep(300 * time.Millisecond) // a client that is sending is not pinged
		return ws.Write(t.Context(), websocket.MessageText, []byte(`{}`)) != nil
	})
}

func TestEnvelopeTimeout(t *testing.T) {
	b := newBlocker()
	s := start(t, edge.Config{}, &fake{read: b.read})
	ws := s.socket(frame.JSON)
	f := read(t, ws.codec, "1", "p")
	f.GetRequests()[0].Timeout = durationpb.New(20 * time.Millisecond)
	ws.send(f)
	if a := ws.answer(); codes.Code(a.GetError().GetCode()) != codes.DeadlineExceeded {
		t.Errorf("%v", a)
	}
}
