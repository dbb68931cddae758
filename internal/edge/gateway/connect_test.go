package gateway_test

import (
	"bufio"
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/connectconn"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
)

// dialect is a protocol, an encoding and an HTTP version of a connect-go client.
type dialect struct {
	name    string
	codec   frame.Codec
	http2   bool
	options []connect.ClientOption
}

func dialects() []dialect {
	return []dialect{
		{"Connect JSON", frame.JSON, false, []connect.ClientOption{connect.WithProtoJSON()}},
		{"Connect gzip HTTP2", frame.Proto, true, []connect.ClientOption{connect.WithSendGzip()}},
		{"gRPC-Web gzip", frame.Proto, false, []connect.ClientOption{connect.WithGRPCWeb(), connect.WithSendGzip()}},
		{"gRPC-Web JSON HTTP2", frame.JSON, true, []connect.ClientOption{connect.WithGRPCWeb(), connect.WithProtoJSON()}},
		{"gRPC on the HTTP port", frame.Proto, true, []connect.ClientOption{connect.WithGRPC()}},
	}
}

// conn returns a new connection to s.
func (d dialect) conn(s *running) connectconn.Conn {
	transport := &http.Transport{Protocols: new(http.Protocols)}
	transport.Protocols.SetHTTP1(!d.http2)
	transport.Protocols.SetUnencryptedHTTP2(d.http2)
	s.t.Cleanup(transport.CloseIdleConnections)
	return connectconn.Conn{Client: &http.Client{Transport: transport}, URL: "http://" + s.HTTPAddr(), Options: d.options}
}

// verbatimCodec passes messages through as bytes, so that tests can send malformed ones.
type verbatimCodec struct{ codec frame.Codec }

func (c verbatimCodec) Name() string {
	return map[frame.Codec]string{frame.JSON: "json", frame.Proto: "proto"}[c.codec]
}

func (verbatimCodec) Marshal(v any) ([]byte, error) { return bytes.Clone(*v.(*[]byte)), nil }

func (verbatimCodec) Unmarshal(data []byte, v any) error {
	if raw, ok := v.(*[]byte); ok {
		*raw = bytes.Clone(data)
		return nil
	}
	return proto.Unmarshal(data, v.(proto.Message)) // the status of a gRPC-Web error
}

// ask implements way.ask.
func (d dialect) ask(ctx context.Context, s *running, a ask) (told, error) {
	conn, body := d.conn(s), a.envelope(d.codec).GetBody()
	defer conn.Client.CloseIdleConnections()
	request := connect.NewRequest(&body)
	md, _ := metadata.FromOutgoingContext(outgoing(ctx, a))
	for name, values := range md {
		request.Header().Set(name, values[0])
	}
	if ms := strconv.FormatInt(a.timeout.Milliseconds(), 10); a.timeout != 0 && strings.HasPrefix(d.name, "Connect") {
		request.Header().Set("Connect-Timeout-Ms", ms)
	} else if a.timeout != 0 {
		request.Header().Set("Grpc-Timeout", ms+"m")
	}
	response, err := connect.NewClient[[]byte, []byte](conn.Client, conn.URL+"/"+strings.TrimPrefix(a.method, "/"),
		connect.WithClientOptions(d.options...), connect.WithCodec(verbatimCodec{d.codec})).CallUnary(ctx, request)
	out := told{}
	if failure, ok := errors.AsType[*connect.Error](err); ok && connect.IsWireError(err) {
		out.take(func(name string) string { return strings.Join(failure.Meta().Values(name), "; ") })
		out.status = status.Convert(connectconn.StatusError(err))
		return out, nil
	} else if err != nil {
		return out, err
	}
	out.take(func(name string) string { return strings.Join(response.Header().Values(name), "; ") })
	out.pending = out.location != ""
	if out.pending {
		return out, nil
	}
	out.player, err = playerOf(d.codec, *response.Msg)
	return out, err
}

// watchConnect opens the server stream with the given name.
func (r *running) watchConnect(conn connectconn.Conn, name, in string) watcher {
	r.t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	r.t.Cleanup(cancel)
	s, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, "/"+name)
	if err == nil {
		err = s.SendMsg(wrapperspb.String(in))
	}
	if err != nil {
		r.t.Fatal(err)
	}
	return overGRPC{s, cancel}
}

// postRaw sends a body as it is, and returns the response with its body.
func (r *running) postRaw(path, contentType, body string, headers ...string) answer {
	r.t.Helper()
	return r.plain(http.MethodPost, path, body, append(headers, "Content-Type", contentType)...)
}

func (r *running) plain(method, path, body string, headers ...string) answer {
	r.t.Helper()
	res, text, err := r.send(r.t.Context(), method, path, body, ask{}, headers...) //nolint:bodyclose // send has already closed the body
	if err != nil {
		r.t.Fatal(err)
	}
	return answer{Code: res.StatusCode, Header: res.Header, Body: string(text)}
}

// framed returns a message with the prefix that streams and gRPC-Web use.
func framed(message string) string {
	return string(binary.BigEndian.AppendUint32([]byte{0}, uint32(len(message)))) + message
}

const (
	createPlayerPath = rpgv1.RpgService_CreatePlayer_FullMethodName
	readPlayerPath   = rpgv1.RpgService_ReadPlayer_FullMethodName
)

// GET is served only for methods without side effects, and supports HTTP caching.
func TestConnectGet(t *testing.T) {
	o := newOwner(t)
	s := startServices(t, edge.Config{MaxRequestBytes: 200}, o.service(t))
	o.set("p", 3)
	client := connect.NewClient[rpgv1.ReadPlayerRequest, rpgv1.PlayerView](s.web, "http://"+s.HTTPAddr()+readPlayerPath,
		connect.WithHTTPGet(), connect.WithIdempotency(connect.IdempotencyNoSideEffects))
	request := connect.NewRequest(&rpgv1.ReadPlayerRequest{Id: "p"})
	got, err := client.CallUnary(t.Context(), request)
	if err != nil || request.HTTPMethod() != http.MethodGet || got.Msg.GetId() != "p" ||
		got.Header().Get("Cache-Control") != "private, no-cache" {
		t.Fatalf("%s: %v, %v", request.HTTPMethod(), got, err)
	}
	request.Header().Set("If-None-Match", got.Header().Get("Etag"))
	if _, err := client.CallUnary(t.Context(), request); !connect.IsNotModifiedError(err) {
		t.Errorf("with the tag: %v", err)
	}
	_, err = client.CallUnary(t.Context(), connect.NewRequest(&rpgv1.ReadPlayerRequest{Id: strings.Repeat("p", 200)}))
	if reasonIn(connectconn.StatusError(err)) != errreason.TooLarge {
		t.Errorf("a large message in the URL: %v", err)
	}
	if a := s.plain(http.MethodGet, createPlayerPath+"?connect=v1&encoding=json&message="+url.QueryEscape("{}"),
		""); a.Code != http.StatusMethodNotAllowed {
		t.Errorf("GET of a method with side effects: %v", a)
	}
}

// A page of another origin cannot call a method: the content types that need no preflight are rejected, even if
// the browser omits the Origin header.
func TestConnectRejectsForgedRequests(t *testing.T) {
	var ran atomic.Int32
	s := start(t, edge.Config{}, &fake{create: func(context.Context, *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		ran.Add(1)
		return &rpgv1.Player{}, nil
	}})
	for _, contentType := range []string{
		"", "text/plain", "application/x-www-form-urlencoded", "multipart/form-data", "text/plain; application/json",
	} {
		if a := s.postRaw(createPlayerPath, contentType, "{}"); a.Code != http.StatusUnsupportedMediaType {
			t.Errorf("%q: %v", contentType, a)
		}
	}
	if a := s.postRaw(createPlayerPath, "application/json", "{}", "Origin",
		"https://evil.example"); a.Code != http.StatusForbidden || !strings.Contains(a.Body, `"permission_denied"`) {
		t.Errorf("another origin: %v", a)
	}
	if n := ran.Load(); n != 0 {
		t.Errorf("%d forged requests ran", n)
	}
	for _, contentType := range []string{"application/json", "application/json; charset=UTF-8"} {
		if a := s.postRaw(createPlayerPath, contentType, "{}"); a.Code != http.StatusOK ||
			a.Header.Get("X-Content-Type-Options") != "nosniff" {
			t.Errorf("%q: %v", contentType, a)
		}
	}
}

// A page of an allowed origin may send the protocols' headers and read the errors, also without credentials.
func TestConnectCORS(t *testing.T) {
	const page = "https://game.example"
	authenticator, _, _ := guarded(t)
	s := start(t, edge.Config{AllowedOrigins: []string{page}, Authenticator: authenticator}, &fake{})
	const sent = "authorization,connect-protocol-version,connect-timeout-ms,content-type,grpc-timeout," +
		"idempotency-key,x-grpc-web,x-user-agent"
	a := s.plain(http.MethodOptions, createPlayerPath, "", "Origin", page,
		"Access-Control-Request-Method", http.MethodPost, "Access-Control-Request-Headers", sent)
	if a.Code != http.StatusNoContent || a.Header.Get("Access-Control-Allow-Headers") != sent {
		t.Errorf("preflight: %v", a)
	}
	a = s.postRaw(createPlayerPath, "application/grpc-web", framed(""), "Origin", page)
	if a.Header.Get("Grpc-Status") != "16" || a.Header.Get("Access-Control-Allow-Origin") != page {
		t.Errorf("without credentials: %v", a)
	}
	for _, name := range []string{"Grpc-Status", "Grpc-Message", "Grpc-Status-Details-Bin", "Rkcy-Txn-Id"} {
		if !strings.Contains(a.Header.Get("Access-Control-Expose-Headers"), name) {
			t.Errorf("%s is not exposed: %v", name, a.Header)
		}
	}
}

// The size limit applies after decompression, which stops at the limit.
func TestConnectLimitsDecompressedSize(t *testing.T) {
	const limit = 4096
	s := startServices(t, edge.Config{MaxRequestBytes: limit}, (&fake{}).service(t), subscriptionService(t, counting))
	for _, d := range dialects() {
		for size, want := range map[int]string{limit - 100: "", limit + 100: errreason.TooLarge} {
			_, err := rpgv1.NewRpgServiceClient(d.conn(s)).CreatePlayer(t.Context(),
				&rpgv1.CreatePlayerRequest{Player: &rpgv1.Player{Id: strings.Repeat("x", size)}})
			if reasonIn(err) != want {
				t.Errorf("%s, %d bytes: %v", d.name, size, err)
			}
			if _, err = s.watchConnect(d.conn(s), watchName, "1 "+strings.Repeat("x", size)).next(); reasonIn(err) != want {
				t.Errorf("%s, a subscription with %d bytes: %v", d.name, size, err)
			}
		}
	}
	// A decompressor that went on to the end would report the missing checksum instead.
	var bomb bytes.Buffer
	z := gzip.NewWriter(&bomb)
	if _, err := z.Write(make([]byte, 1<<20)); err != nil || z.Flush() != nil || bomb.Len() > limit {
		t.Fatal(err, bomb.Len())
	}
	a := s.postRaw(createPlayerPath, "application/proto", bomb.String(), "Content-Encoding", "gzip")
	if a.Code != http.StatusTooManyRequests || !strings.Contains(a.Body, errreason.TooLarge) {
		t.Errorf("bomb: %v", a)
	}
}

// Malformed requests receive a coded error.
func TestConnectRejectsMalformedRequests(t *testing.T) {
	s := startServices(t, edge.Config{}, (&fake{}).service(t), subscriptionService(t, counting))
	const stream, one = "application/connect+json", `"1"`
	for name, c := range map[string]struct {
		got  answer
		want string
	}{
		"no message":        {s.postRaw("/"+watchName, stream, ""), "exactly one message"},
		"two messages":      {s.postRaw("/"+watchName, stream, framed(one)+framed(one)), "exactly one message"},
		"truncated message": {s.postRaw("/"+watchName, stream, framed(one)[:6]), "malformed"},
		"huge length":       {s.postRaw("/"+watchName, stream, "\x00\xff\xff\xff\xff"), "malformed"},
		"wrong type":        {s.postRaw("/"+watchName, stream, framed("7")), "invalid value"},
		"stream timeout":    {s.postRaw("/"+watchName, stream, framed(one), "Connect-Timeout-Ms", "0"), "connect-timeout-ms"},
		"long timeout": {s.postRaw(createPlayerPath, "application/json", "{}", "Connect-Timeout-Ms", "9999999999"),
			"connect-timeout-ms"},
		"unknown field": {s.postRaw(createPlayerPath, "application/json", `{"playr":{}}`), "did you mean"},
		"not gzip":      {s.postRaw(createPlayerPath, "application/json", "{}", "Content-Encoding", "gzip"), "decompress"},
		"header":        {s.postRaw(createPlayerPath, "application/json", "{}", "Idempotency-Key", "ö"), "printable"},
	} {
		if !strings.Contains(c.got.Body, `"invalid_argument"`) || !strings.Contains(c.got.Body, c.want) {
			t.Errorf("%s: %v", name, c.got)
		}
	}
}

// A request without any of Connect's headers, as from curl, still receives a suggestion for a misspelled method.
func TestConnectSuggestsMethod(t *testing.T) {
	a := start(t, edge.Config{}, &fake{}).postRaw("/rpg.v1.RpgService/ReadPlayr", "application/json", "{}")
	if a.Code != http.StatusNotImplemented || !strings.Contains(a.Body, "did you mean") {
		t.Error(a)
	}
}

// The reason why a response cannot be encoded is only logged. Middleware that hides the connection does no harm.
func TestConnectWithholdsEncodingErrors(t *testing.T) {
	l := &logs{}
	s := start(t, edge.Config{Logger: l.logger(), Wrap: func(api http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { api.ServeHTTP(struct{ http.ResponseWriter }{w}, r) })
	}}, &fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		return &rpgv1.Player{Id: "\xff"}, nil
	}})
	for _, d := range dialects() {
		got, err := d.ask(t.Context(), s, ask{method: readPlayerPath})
		if err != nil || got.code() != codes.Internal || strings.Contains(got.status.Message(), "UTF-8") {
			t.Errorf("%s: %v, %v", d.name, got.status, err)
		}
	}
	if !strings.Contains(l.String(), "UTF-8") {
		t.Errorf("the cause is not in the log: %s", l)
	}
}

// Streams that are not subscriptions are served too, unless they are internal. Stream interceptors see them.
func TestConnectServerStreams(t *testing.T) {
	calls := &labCalls{}
	var intercepted atomic.Int32
	s := startServices(t, edge.Config{StreamInterceptors: []grpc.StreamServerInterceptor{
		func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			intercepted.Add(1)
			if err := stream.SendHeader(metadata.Pairs(edge.TxnIDKey, "t-1")); err != nil { // before the request is read
				return err
			}
			return next(srv, stream)
		},
	}}, calls.service(t), subscriptionService(t, counting))
	for _, d := range dialects() {
		for name, want := range map[string]string{"lab.edge.v1.Lab/Watch": "1", watchName: "0"} {
			w := s.watchConnect(d.conn(s), name, "1")
			if got, err := w.next(); got != want || err != nil {
				t.Errorf("%s, %s: %q, %v", d.name, name, got, err)
			}
			if header, _ := w.(overGRPC).stream.Header(); fmt.Sprint(header.Get(edge.TxnIDKey),
				header.Get("cache-control")) != "[t-1] [no-store]" {
				t.Errorf("%s, %s: headers %v", d.name, name, header)
			}
			if _, err := w.next(); !errors.Is(err, io.EOF) {
				t.Errorf("%s, %s: ends with %v", d.name, name, err)
			}
		}
		if _, err := s.watchConnect(d.conn(s), "lab.edge.v1.Lab/SecretWatch", "x").next(); reasonIn(err) != errreason.Internal {
			t.Errorf("%s, an internal stream: %v", d.name, err)
		}
	}
	if n := int(intercepted.Load()); n != 2*len(dialects()) || calls.count("SecretWatch") != 0 {
		t.Errorf("%d streams were intercepted; calls %v", n, calls.calls)
	}
}

func TestConnectSubscriptionNeedsCredentials(t *testing.T) {
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, subscriptionService(t, counting))
	expiring := startServices(t, edge.Config{Authenticator: &short{expires: 50 * time.Millisecond}}, subscriptionService(t, counting))
	for _, d := range dialects() {
		conn := d.conn(s)
		if _, err := s.watchConnect(conn, watchName, "1").next(); codeOf(err) != codes.Unauthenticated {
			t.Errorf("%s, no credentials: %v", d.name, err)
		}
		conn.Metadata = metadata.Pairs("x-api-key", keys[auth.Viewer])
		if got, err := s.watchConnect(conn, watchName, "1").next(); got != "0" || err != nil {
			t.Errorf("%s, a viewer: %q, %v", d.name, got, err)
		}
		if _, err := expiring.watchConnect(d.conn(expiring), watchName, "0 on").next(); codeOf(err) != codes.Unauthenticated ||
			!strings.Contains(err.Error(), "expired") {
			t.Errorf("%s, expired credentials: %v", d.name, err)
		}
	}
}

// A subscription whose request never arrives holds a permit only until the timeout, and does not delay a drain.
func TestConnectSubscriptionWithMissingBody(t *testing.T) {
	for want, timeout := range map[string]time.Duration{"did not arrive in time": 200 * time.Millisecond, errreason.Reconnect: time.Hour} {
		s := startServices(t, edge.Config{DefaultTimeout: timeout, DrainTimeout: time.Minute}, subscriptionService(t, counting))
		c := open(t, s.HTTPAddr())
		if _, err := io.WriteString(c, "POST /"+watchName+
			" HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/connect+json\r\nContent-Length: 9\r\n\r\n"); err != nil {
			t.Fatal(err)
		}
		if want == errreason.Reconnect {
			testkit.Until(t, "the subscription has a permit", func() bool { return s.Status().Subscriptions == 1 })
			s.stop()
		}
		_ = c.SetReadDeadline(time.Now().Add(30 * time.Second))
		res, err := http.ReadResponse(bufio.NewReader(c), nil)
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(res.Body)
		if _ = res.Body.Close(); err != nil || !strings.Contains(string(body), want) {
			t.Errorf("%q, %v; want %s", body, err, want)
		}
		testkit.Until(t, "the permit is free", func() bool { return s.Status().Subscriptions == 0 })
	}
}

// The method times out before the client does, so that the client receives the transaction ID.
func TestConnectDeadlinePrecedesClient(t *testing.T) {
	left := make(chan time.Duration, 1)
	s := start(t, edge.Config{}, &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		at, _ := ctx.Deadline()
		left <- time.Until(at)
		return &rpgv1.Player{}, nil
	}})
	for _, d := range dialects() {
		if got, err := d.ask(t.Context(), s, ask{method: readPlayerPath, timeout: time.Hour}); err != nil || got.status != nil {
			t.Fatal(d.name, got.status, err)
		}
		if got := <-left; got > time.Hour-50*time.Millisecond || got < 30*time.Minute {
			t.Errorf("%s: the method has %v", d.name, got)
		}
	}
}

// gRPC-Web and streams report errors with the HTTP status 200. The access log still counts them as failures.
func TestConnectFailuresAreLogged(t *testing.T) {
	l := &logs{}
	s := startServices(t, edge.Config{AccessLog: "failed", Logger: l.json(slog.LevelInfo)}, (&fake{}).service(t),
		subscriptionService(t, counting))
	s.postRaw(createPlayerPath, "application/grpc-web", framed(""))
	s.postRaw(createPlayerPath, "application/grpc-web", "")
	s.postRaw("/"+watchName, "application/connect+json", framed(`"1 bad"`))
	testkit.Until(t, "two lines", func() bool { return len(l.lines(t)) >= 2 })
	got := map[string]string{}
	for _, one := range l.lines(t) {
		got[one.Protocol] += fmt.Sprint(one.Code)
	}
	if want := "map[connect:DataLoss grpc-web:Unimplemented]"; fmt.Sprint(got) != want {
		t.Errorf("logged %v, want %s", got, want)
	}
}
