package gateway_test

import (
	"context"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	"github.com/rocketcycle/rocketcycle/pkg/txn/errcode"
)

// Interceptors wrap each request on every protocol, the first outermost. They can reject a request
// or change its response, and never see requests that the edge rejects.
func TestContractInterceptors(t *testing.T) {
	var mu sync.Mutex
	var seen []string
	note := func(text string) {
		mu.Lock()
		defer mu.Unlock()
		seen = append(seen, text)
	}
	f := &fake{read: func(_ context.Context, in *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		note("method " + in.GetId())
		return &rpgv1.Player{Id: in.GetId()}, nil
	}}
	calls := &labCalls{}
	s := startServices(t, edge.Config{Interceptors: []grpc.UnaryServerInterceptor{
		func(ctx context.Context, in any, info *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			note("first " + info.FullMethod[strings.LastIndex(info.FullMethod, "/")+1:])
			out, err := next(ctx, in)
			if p, ok := out.(*rpgv1.PlayerView); ok && err == nil {
				p.Username = "seen"
			}
			return out, err
		},
		func(ctx context.Context, in any, _ *grpc.UnaryServerInfo, next grpc.UnaryHandler) (any, error) {
			if r, ok := in.(*rpgv1.ReadPlayerRequest); ok && r.GetId() == "nobody" {
				return nil, txn.Errorf(errcode.PermissionDenied, "not this one").With("why", "policy")
			}
			note("second")
			return next(ctx, in)
		},
	}}, f.service(t), calls.service(t))
	for _, w := range ways() {
		for _, c := range []struct {
			ask  ask
			code codes.Code
			want string
		}{
			{ask{method: readPlayer, player: "p"}, codes.OK, "first ReadPlayer, second, method p"},
			{ask{method: readPlayer, player: "nobody"}, codes.PermissionDenied, "first ReadPlayer"},
			{ask{method: "/lab.edge.v1.Lab/Secret"}, codes.PermissionDenied, ""},
			{ask{method: readPlayer, player: "p", match: "9"}, codes.InvalidArgument, ""},
		} {
			seen = nil
			got, err := w.ask(t.Context(), s, c.ask)
			if err != nil || got.code() != c.code {
				t.Errorf("%s, %+v: %v, %v", w.name, c.ask, got.status, err)
				continue
			}
			if c.code == codes.OK && got.player.GetUsername() != "seen" {
				t.Errorf("%s: the answer is %v", w.name, got.player)
			}
			if c.ask.player == "nobody" && got.info().GetMetadata()["why"] != "policy" {
				t.Errorf("%s: %v", w.name, got.status.Details())
			}
			if text := strings.Join(seen, ", "); text != c.want {
				t.Errorf("%s, %+v: seen %q, want %q", w.name, c.ask, text, c.want)
			}
		}
	}
}

// The hooks see each request on every protocol, and a panic in one fails no more than its call.
func TestContractHooks(t *testing.T) {
	var verdict atomic.Pointer[func() error]
	observed := make(chan string, 1)
	f := &fake{read: func(context.Context, *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) { return &rpgv1.Player{}, nil }}
	s := start(t, edge.Config{
		CheckCall: func(txn.Caller, string) error { return (*verdict.Load())() },
		ObserveCall: func(_ txn.Caller, method string, code codes.Code, _ time.Duration) {
			observed <- method + " " + code.String()
			panic("on purpose")
		},
	}, f)
	for want, check := range map[codes.Code]func() error{
		codes.OK:               func() error { return nil },
		codes.PermissionDenied: func() error { return txn.Errorf(errcode.PermissionDenied, "you are banned") },
		codes.Internal:         func() error { panic("on purpose") },
	} {
		verdict.Store(&check)
		for _, w := range ways() {
			got, err := w.ask(t.Context(), s, ask{method: readPlayer, player: "p"})
			if err != nil || got.code() != want {
				t.Fatalf("%s: got %v, %v; want %v", w.name, got.status, err, want)
			}
			if seen := <-observed; seen != rpgv1.RpgService_ReadPlayer_FullMethodName+" "+want.String() {
				t.Errorf("%s: observed %q, want %v", w.name, seen, want)
			}
		}
	}
}

// Stream interceptors run on every protocol that supports streams.
func TestStreamInterceptors(t *testing.T) {
	calls := &labCalls{}
	s := startServices(t, edge.Config{StreamInterceptors: []grpc.StreamServerInterceptor{
		func(srv any, stream grpc.ServerStream, info *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			if !info.IsServerStream || info.IsClientStream {
				t.Errorf("%+v", info)
			}
			return txn.Errorf(errcode.PermissionDenied, "no stream %s", info.FullMethod)
		},
	}}, calls.service(t))
	st, err := s.conn().NewStream(t.Context(), &grpc.StreamDesc{ServerStreams: true}, "/lab.edge.v1.Lab/Watch")
	if err == nil {
		if err = st.SendMsg(wrapperspb.String("x")); err == nil {
			err = st.RecvMsg(&wrapperspb.StringValue{})
		}
	}
	if codeOf(err) != codes.PermissionDenied || !strings.Contains(err.Error(), "no stream /lab.edge.v1.Lab/Watch") ||
		calls.count("Watch") != 0 {
		t.Errorf("%v, %d calls", err, calls.count("Watch"))
	}
}

// REST and WebSockets can be disabled independently.
func TestRESTOrWebSocketDisabled(t *testing.T) {
	s := start(t, edge.Config{RESTDisabled: true}, &fake{})
	for _, path := range []string{"/v1/players/p", "/openapi.json"} {
		if a := s.do(http.MethodGet, path, ""); a.Code != http.StatusNotFound || !strings.Contains(a.Status.Message, edge.SocketPath) {
			t.Errorf("%s: %d %s", path, a.Code, a.Body)
		}
	}
	if a := s.do(http.MethodGet, "/readyz", ""); a.Code != http.StatusOK {
		t.Errorf("health: %d", a.Code)
	}
	for _, w := range ways() {
		switch got, err := w.ask(t.Context(), s, ask{method: readPlayer, player: "p"}); {
		case err != nil:
			t.Errorf("%s: %v", w.name, err)
		case (got.code() == codes.NotFound) != strings.HasPrefix(w.name, "HTTP"):
			t.Errorf("%s: %v", w.name, got.status)
		}
	}
	s = start(t, edge.Config{WebSocket: edge.WebSocketConfig{Disabled: true}}, &fake{})
	if a := s.do(http.MethodGet, edge.SocketPath, ""); a.Code != http.StatusNotFound {
		t.Errorf("%d %s", a.Code, a.Body)
	}
	if a := s.do(http.MethodGet, "/v1/players/p", ""); a.Code != http.StatusOK {
		t.Errorf("%d %s", a.Code, a.Body)
	}
}
