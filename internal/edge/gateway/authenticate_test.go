package gateway_test

import (
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/coder/websocket"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/core/txnlimit"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/edge/gateway/dispatch"
	"github.com/rocketcycle/rocketcycle/internal/txnclient/txnsubmit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/errreason"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
	rkcyv1 "github.com/rocketcycle/rocketcycle/proto/rkcy/v1"
)

// guarded returns an authenticator with one API key per role.
func guarded(t testing.TB) (a *auth.Authenticator, file string, keys map[auth.Role]string) {
	t.Helper()
	file = filepath.Join(t.TempDir(), "keys")
	keys = map[auth.Role]string{}
	var lines []string
	for r := auth.Viewer; r <= auth.Admin; r++ {
		key, line, err := auth.NewKey("the-"+r.String(), r)
		if err != nil {
			t.Fatal(err)
		}
		keys[r], lines = key, append(lines, line)
	}
	if err := os.WriteFile(file, []byte(strings.Join(lines, "\n")), 0o600); err != nil {
		t.Fatal(err)
	}
	a, err := auth.New(auth.Config{KeyFile: file})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(a.Close)
	return a, file, keys
}

// whoami responds with the principal that the handler sees.
func whoami(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
	p, ok := auth.PrincipalFrom(ctx)
	if !ok {
		return nil, errors.New("nobody")
	}
	return &rpgv1.Player{Id: p.String()}, nil
}

// Authorization is the same on every protocol.
func TestContractRoles(t *testing.T) {
	var mu sync.Mutex
	created := 0
	f := &fake{read: whoami, create: func(ctx context.Context, _ *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		mu.Lock()
		defer mu.Unlock()
		created++
		return whoami(ctx, nil)
	}}
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, f.service(t))
	const read, create = rpgv1.RpgService_ReadPlayer_FullMethodName, rpgv1.RpgService_CreatePlayer_FullMethodName
	reading, creating := ask{method: read, player: "p"}, ask{method: create, body: []byte{}, bodyFor: `{}`}
	as := func(a ask, auth string) ask { a.auth = auth; return a }
	for name, c := range map[string]struct {
		ask    ask
		code   codes.Code
		reason string
		player string
	}{
		"nothing is shown":    {reading, codes.Unauthenticated, "UNAUTHENTICATED", ""},
		"an unknown key":      {as(reading, "Bearer rkcy_nonsense"), codes.Unauthenticated, "UNAUTHENTICATED", ""},
		"another scheme":      {as(reading, "Basic YTpi"), codes.Unauthenticated, "UNAUTHENTICATED", ""},
		"a viewer reads":      {as(reading, "Bearer "+keys[auth.Viewer]), codes.OK, "", "key:the-viewer (viewer)"},
		"a viewer writes":     {as(creating, "Bearer "+keys[auth.Viewer]), codes.PermissionDenied, errreason.Role, ""},
		"a submitter writes":  {as(creating, "Bearer "+keys[auth.Submitter]), codes.OK, "", "key:the-submitter (submitter)"},
		"an admin does, too":  {as(creating, "Bearer "+keys[auth.Admin]), codes.OK, "", "key:the-admin (admin)"},
		"nobody writes":       {creating, codes.Unauthenticated, "UNAUTHENTICATED", ""},
		"an unknown one does": {as(creating, "Bearer a.b.c"), codes.Unauthenticated, "UNAUTHENTICATED", ""},
	} {
		for _, w := range ways() {
			t.Run(name+"/"+w.name, func(t *testing.T) {
				if c.code == codes.Unauthenticated && strings.HasPrefix(w.name, "WebSocket") {
					codec := frame.Proto
					if w.json {
						codec = frame.JSON
					}
					ws, res, err := s.open(codec, "Authorization", c.ask.auth) //nolint:bodyclose // websocket.Dial closes the response body
					if err == nil {
						_ = ws.CloseNow()
						t.Fatal("connected")
					}
					if res == nil || res.StatusCode != http.StatusUnauthorized || res.Header.Get("WWW-Authenticate") == "" {
						t.Errorf("%v %v", res, err)
					}
					return
				}
				got, err := w.ask(t.Context(), s, c.ask)
				if err != nil {
					t.Fatal(err)
				}
				if got.code() != c.code || got.info().GetReason() != c.reason || got.player.GetId() != c.player {
					t.Errorf("got %v, player %v", got.status, got.player)
				}
				if strings.Contains(got.status.String(), "rkcy_") {
					t.Errorf("error reveals the credentials: %v", got.status)
				}
			})
		}
	}
	if want := 2 * len(ways()); created != want {
		t.Errorf("%d were created, want %d", created, want)
	}
}

// always is an Authenticator that returns the same principal for every caller.
type always auth.Principal

func (p always) Authenticate(context.Context, auth.Credentials) (auth.Principal, error) {
	return auth.Principal(p), nil
}

func (always) Now() time.Time { return time.Now() }

// Principal names may contain non-ASCII characters.
func TestContractNonASCIIPrincipalNames(t *testing.T) {
	for _, name := range []string{"jürgen", "李", "a\nb"} {
		s := startServices(t, edge.Config{Authenticator: always{Kind: auth.KindJWT, Name: name, Role: auth.Viewer}},
			(&fake{read: whoami}).service(t))
		for _, w := range ways() {
			got, err := w.ask(t.Context(), s, ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"})
			if want := "jwt:" + name + " (viewer)"; err != nil || got.player.GetId() != want {
				t.Errorf("%s: %v, %v, %v", w.name, got.player, got.status, err)
			}
		}
	}
}

// A client cannot impersonate another principal.
func TestForgedPrincipal(t *testing.T) {
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, (&fake{read: whoami}).service(t))
	forged, err := json.Marshal(auth.Principal{Kind: auth.KindKey, Name: "the-admin", Role: auth.Admin})
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range []string{
		"Rkcy-Edge-Principal", "Grpc-Metadata-Rkcy-Edge-Principal-Bin", "Grpcgateway-Rkcy-Edge-Principal-Bin",
		"Rkcy-Edge-Principal-Bin",
	} {
		if a := s.do(http.MethodGet, "/v1/players/p", "", name, string(forged)); a.Code != http.StatusUnauthorized ||
			a.Header.Get("WWW-Authenticate") == "" {
			t.Errorf("%s, no credentials: %d %s", name, a.Code, a.Body)
		}
		if a := s.do(http.MethodGet, "/v1/players/p", "", name, string(forged),
			"X-Api-Key", keys[auth.Viewer]); a.Code != http.StatusOK || !strings.Contains(a.Body, "the-viewer") {
			t.Errorf("%s: %d %s", name, a.Code, a.Body)
		}
	}
	ctx := metadata.AppendToOutgoingContext(t.Context(), "rkcy-edge-principal-bin", string(forged))
	if _, err := s.client().ReadPlayer(ctx, &rpgv1.ReadPlayerRequest{Id: "p"}); codeOf(err) != codes.Unauthenticated {
		t.Errorf("gRPC, no credentials: %v", err)
	}
	p, err := s.client().ReadPlayer(metadata.AppendToOutgoingContext(ctx, "x-api-key", keys[auth.Viewer]),
		&rpgv1.ReadPlayerRequest{Id: "p"})
	if err != nil || p.GetId() != "key:the-viewer (viewer)" {
		t.Errorf("gRPC: %v %v", p, err)
	}
	// Two sets of credentials are ambiguous, and are rejected.
	if a := s.do(http.MethodGet, "/v1/players/p", "", "X-Api-Key", keys[auth.Viewer],
		"Authorization", "Bearer "+keys[auth.Admin]); a.Code != http.StatusUnauthorized {
		t.Errorf("two: %d %s", a.Code, a.Body)
	}
}

// Health checks and API descriptions need no credentials.
func TestHealthAndOpenAPINeedNoCredentials(t *testing.T) {
	a, _, _ := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a, AllowedOrigins: []string{"https://game.example"}}, (&fake{}).service(t))
	for _, path := range []string{"/healthz", "/readyz", "/openapi.json"} {
		if a := s.do(http.MethodGet, path, ""); a.Code != http.StatusOK {
			t.Errorf("%s: %d", path, a.Code)
		}
	}
	if _, err := healthv1.NewHealthClient(s.conn()).Check(t.Context(), &healthv1.HealthCheckRequest{}); err != nil {
		t.Error(err)
	}
	// Browsers send no credentials with a preflight request.
	a2 := s.do(http.MethodOptions, "/v1/players", "", "Origin", "https://game.example", "Access-Control-Request-Method", "POST",
		"Access-Control-Request-Headers", "x-api-key")
	if a2.Code >= 300 || !strings.Contains(a2.Header.Get("Access-Control-Allow-Headers"), "x-api-key") {
		t.Errorf("preflight: %d %v", a2.Code, a2.Header)
	}
	if a := s.do(http.MethodGet, "/v1/nothing/here", ""); a.Code != http.StatusUnauthorized {
		t.Errorf("unknown path: %d", a.Code)
	}
}

// The body of an unauthenticated request is not read.
func TestUnauthenticatedBodyIsNotRead(t *testing.T) {
	a, _, _ := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a, MaxRequestBytes: 1000}, (&fake{}).service(t))
	if a := s.do(http.MethodPost, "/v1/players", strings.Repeat("x", 5000)); a.Code != http.StatusUnauthorized {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// Browsers cannot set headers on a WebSocket, so the token can be a subprotocol.
func TestSocketBearerProtocol(t *testing.T) {
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, (&fake{read: whoami}).service(t))
	dial := func(protocols ...string) (*websocket.Conn, *http.Response, error) {
		return websocket.Dial(t.Context(), "ws://"+s.HTTPAddr()+edge.SocketPath,
			&websocket.DialOptions{HTTPClient: s.web, Subprotocols: protocols})
	}
	//nolint:bodyclose // websocket.Dial closes the response body
	ws, _, err := dial("rkcy.bearer."+keys[auth.Viewer], frame.SubprotocolJSON)
	if err != nil {
		t.Fatal(err)
	}
	defer func() { _ = ws.CloseNow() }()
	if ws.Subprotocol() != frame.SubprotocolJSON {
		t.Errorf("subprotocol %q", ws.Subprotocol())
	}
	own := &socket{Conn: ws, t: t, codec: frame.JSON}
	own.send(request(ask{method: rpgv1.RpgService_ReadPlayer_FullMethodName, player: "p"}.envelope(frame.JSON)))
	if got, err := toldOf(frame.JSON, own.answer()); err != nil || got.player.GetId() != "key:the-viewer (viewer)" {
		t.Errorf("%v %v", got, err)
	}
	//nolint:bodyclose // websocket.Dial closes the response body
	if _, res, err := dial("rkcy.bearer.rkcy_x", frame.SubprotocolJSON); err == nil ||
		res.StatusCode != http.StatusUnauthorized {
		t.Errorf("unknown: %v %v", res, err)
	}
	_, res, err := dial("rkcy.bearer."+keys[auth.Viewer], "no-such") //nolint:bodyclose // websocket.Dial closes the response body
	if err == nil || res.StatusCode != http.StatusBadRequest {
		t.Fatalf("no protocol: %v %v", res, err)
	}
	text := make([]byte, 1000)
	n, _ := res.Body.Read(text)
	if strings.Contains(string(text[:n]), "rkcy_") {
		t.Errorf("reveals the key: %s", text[:n])
	}
}

// short is an Authenticator whose principal expires soon or can be revoked.
type short struct {
	mu      sync.Mutex
	expires time.Duration
	gone    bool
}

func (s *short) Authenticate(context.Context, auth.Credentials) (auth.Principal, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.gone {
		return auth.Principal{}, txn.Errorf(errcode.Unauthenticated, "gone")
	}
	p := auth.Principal{Kind: auth.KindJWT, Name: "a", Role: auth.Admin}
	if s.expires > 0 {
		p.Expires = s.Now().Add(s.expires)
	}
	return p, nil
}

func (s *short) Now() time.Time { return time.Unix(1000, 0) }

func (s *short) leave() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.gone = true
}

// A WebSocket is closed when its credentials expire or are revoked.
func TestSocketEndsWithCredentials(t *testing.T) {
	for name, c := range map[string]struct {
		short *short
		act   func(*short)
	}{
		"token expires":     {&short{expires: 300 * time.Millisecond}, func(*short) {}},
		"key is taken away": {&short{}, (*short).leave},
	} {
		t.Run(name, func(t *testing.T) {
			s := startServices(t, edge.Config{
				Authenticator: c.short, WebSocket: edge.WebSocketConfig{PingInterval: 50 * time.Millisecond},
			}, (&fake{}).service(t))
			ws := s.socket(frame.JSON)
			c.act(c.short)
			_, err := ws.try()
			if websocket.CloseStatus(err) != 3000 {
				t.Errorf("ended with %v", err)
			}
		})
	}
}

// A stream ends when its token expires.
func TestStreamEndsWithCredentials(t *testing.T) {
	calls := &labCalls{}
	_ = calls.service(t) // registers the descriptor
	entered := make(chan struct{}, 2)
	// This service's stream runs until its context ends.
	subscription := dispatch.Service{Register: func(r grpc.ServiceRegistrar) {
		r.RegisterService(&grpc.ServiceDesc{
			ServiceName: "lab.edge.v1.Lab", HandlerType: (*any)(nil), Metadata: "lab/edge/v1/lab.proto",
			Streams: []grpc.StreamDesc{{StreamName: "Watch", ServerStreams: true, Handler: func(_ any, stream grpc.ServerStream) error {
				if err := stream.RecvMsg(&wrapperspb.StringValue{}); err != nil {
					return err
				}
				entered <- struct{}{}
				<-stream.Context().Done()
				return stream.Context().Err()
			}}},
		}, calls)
	}}
	s := startServices(t, edge.Config{Authenticator: &short{expires: 300 * time.Millisecond}}, subscription)
	stream, err := s.conn().NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/lab.edge.v1.Lab/Watch")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(stream.SendMsg(wrapperspb.String("x")), stream.CloseSend()); err != nil {
		t.Fatal(err)
	}
	<-entered
	if err := stream.RecvMsg(&wrapperspb.StringValue{}); codeOf(err) != codes.Unauthenticated || !strings.Contains(err.Error(), "expired") {
		t.Errorf("ended with %v", err)
	}
}

// Two principals can use the same idempotency key independently.
func TestIdempotencyKeyIsScopedToPrincipal(t *testing.T) {
	var mu sync.Mutex
	var seen []string
	log := noLog(func(value []byte) error {
		record := &rkcyv1.ProcessRecord{}
		if err := proto.Unmarshal(value, record); err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, record.GetVisit().GetTxn().GetIdempotency().GetKey())
		return errors.New("enough")
	})
	client, err := txnsubmit.New(txnsubmit.Config{Router: oneRouter{}, Sender: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	run := func(ctx context.Context, _ *rpgv1.CreatePlayerRequest) (*rpgv1.Player, error) {
		step := txn.Step{Concern: "player", Key: "p", Command: txn.CommandDelete, Access: rkcyv1.Access_ACCESS_WRITE}
		if _, err := client.Run(ctx, step); err == nil {
			return nil, errors.New("the log took it")
		}
		return &rpgv1.Player{}, nil
	}
	a, _, keys := guarded(t)
	s := startServices(t, edge.Config{Authenticator: a}, (&fake{create: run}).service(t))
	send := func(key, idempotency string) answer {
		return s.do(http.MethodPost, "/v1/players", `{}`, "X-Api-Key", key, "Idempotency-Key", idempotency)
	}
	long := strings.Repeat("k", txnlimit.MaxIdempotencyKeyBytes)
	for _, c := range [][2]string{
		{keys[auth.Submitter], "k"}, {keys[auth.Submitter], "k"}, {keys[auth.Admin], "k"}, {keys[auth.Submitter], long},
		{keys[auth.Admin], long},
	} {
		if a := send(c[0], c[1]); a.Code != http.StatusOK {
			t.Fatalf("%d %s", a.Code, a.Body)
		}
	}
	if len(seen) != 5 || seen[0] != seen[1] || seen[0] == seen[2] || seen[3] == seen[4] {
		t.Errorf("keys %q", seen)
	}
	for _, key := range seen {
		if len(key) > txnlimit.MaxIdempotencyKeyBytes {
			t.Errorf("%d bytes", len(key))
		}
	}
	// An overlong key is still rejected.
	if a := send(keys[auth.Submitter], long+"k"); a.Code != http.StatusBadRequest || !strings.Contains(a.Body, "257 bytes") {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}

// noLog is a sender that never writes to a log.
type noLog func(value []byte) error

func (f noLog) Send(_ context.Context, _ string, _ int32, _, value []byte) error { return f(value) }

type oneRouter struct{}

func (oneRouter) Route(string, string) (string, int32, error) { return "topic", 0, nil }
func (oneRouter) IdempotencyCoordinator() string              { return "player" }
