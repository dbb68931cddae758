package gateway_test

import (
	"context"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/wrapperspb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/edge/frame"
	"github.com/rocketcycle/rocketcycle/internal/testkit"
	"github.com/rocketcycle/rocketcycle/pkg/edge"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

func awaitEnd(t *testing.T, what string, ctx context.Context) {
	t.Helper()
	testkit.Until(t, what+" ends", func() bool { return ctx.Err() != nil })
}

func TestMethodHasItsLayersOnEveryProtocol(t *testing.T) {
	calls := make(chan context.Context, 1)
	cfg := edge.Config{Authenticator: always{Kind: auth.KindKey, Name: "ann", Role: auth.Admin}}
	s := start(t, cfg, &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		for i, l := range []edge.Layer{edge.ConnectionFrom(ctx), edge.MessageFrom(ctx), edge.RequestFrom(ctx)} {
			if p, _ := auth.PrincipalFrom(l); l.Err() != nil || p.Name != "ann" {
				t.Errorf("layer %d has the principal %v and the error %v", i, p, l.Err())
			}
		}
		calls <- ctx
		return &rpgv1.Player{}, nil
	}})
	clients := edgetest.Connect(t, s.HTTPAddr(), s.GRPCAddr())
	var connections []edge.Layer
	clients.Each(t, func(t *testing.T, conn grpc.ClientConnInterface) {
		if _, err := rpgv1.NewRpgServiceClient(conn).ReadPlayer(t.Context(), &rpgv1.ReadPlayerRequest{Id: "1"}); err != nil {
			t.Fatal(err)
		}
		ctx := <-calls
		if edge.ServerFrom(ctx) != s.Server {
			t.Error("the method does not find its server")
		}
		awaitEnd(t, "the request", edge.RequestFrom(ctx))
		awaitEnd(t, "the message", edge.MessageFrom(ctx))
		connections = append(connections, edge.ConnectionFrom(ctx))
	})
	if connections[0].Err() != nil || connections[0].State() == connections[1].State() {
		t.Error("the gRPC connection has ended with its call, or shares its state with another")
	}
	clients.Disconnect()
	for _, c := range connections {
		awaitEnd(t, "the connection", c)
	}
	if edge.ServerFrom(t.Context()) != nil || edge.ConnectionFrom(t.Context()) != nil {
		t.Error("a context outside a call has a server or a connection")
	}
}

func TestStreamHasItsLayersOnEveryProtocol(t *testing.T) {
	s := startServices(t, edge.Config{}, subscriptionService(t, func(_ string, out sending) error {
		ctx := out.Context()
		if edge.ConnectionFrom(ctx).Done() == edge.RequestFrom(ctx).Done() {
			return out.SendMsg(wrapperspb.String("the connection lasts only as long as the request"))
		}
		return out.SendMsg(wrapperspb.String(edge.ServerFrom(edge.MessageFrom(ctx)).Self().ID))
	}))
	for way, watch := range s.ways() {
		w := watch("x")
		if got, err := w.next(); got != s.Self().ID {
			t.Errorf("%s: %q, %v", way, got, err)
		}
		w.stop()
	}
}

func TestCallsOfFrameShareTheirMessage(t *testing.T) {
	calls, proceed := make(chan context.Context, 2), make(chan struct{})
	s := start(t, edge.Config{}, &fake{read: func(ctx context.Context, _ *rpgv1.ReadPlayerRequest) (*rpgv1.Player, error) {
		calls <- ctx
		<-proceed
		return &rpgv1.Player{}, nil
	}})
	ws, stream := s.socket(frame.Proto), s.share()
	for name, way := range map[string]struct {
		send    func(*edgev1.ClientFrame)
		receive func()
	}{
		"WebSocket":   {ws.send, func() { ws.answer() }},
		"call stream": {stream.send, func() { stream.responses(1) }},
	} {
		finishOne := func() {
			proceed <- struct{}{}
			way.receive()
		}
		way.send(reads(t, 2))
		a, b := <-calls, <-calls
		message := edge.MessageFrom(a)
		if message.State() != edge.MessageFrom(b).State() || edge.RequestFrom(a).State() == edge.RequestFrom(b).State() {
			t.Errorf("%s: the calls of a frame must share their message, but not their request", name)
		}
		finishOne()
		if message.Err() != nil {
			t.Errorf("%s: the message has ended before its last call", name)
		}
		finishOne()
		awaitEnd(t, "the message", message)

		way.send(reads(t, 1))
		later := <-calls
		if message.State() == edge.MessageFrom(later).State() || edge.ConnectionFrom(a).State() != edge.ConnectionFrom(later).State() {
			t.Errorf("%s: two frames must share their connection, but not their message", name)
		}
		finishOne()
	}
	_ = ws.CloseNow()
}
