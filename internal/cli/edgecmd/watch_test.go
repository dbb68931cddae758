package edgecmd_test

import (
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// latePlayer is a fake PushService, whose player does not exist at first.
type latePlayer struct {
	edgev1.UnimplementedPushServiceServer
}

func (latePlayer) SubscribeQuery(in *edgev1.SubscribeQueryRequest, out grpc.ServerStreamingServer[edgev1.QueryEvent]) error {
	request := &rpgv1.ReadPlayerRequest{}
	if err := proto.Unmarshal(in.GetRequest(), request); err != nil ||
		in.GetService()+"/"+in.GetMethod() != "rpg.v1.RpgService/ReadPlayer" {
		return status.Errorf(codes.InvalidArgument, "unexpected request %v", in)
	}
	player, _ := anypb.New(&rpgv1.Player{Id: request.GetId()})
	_ = out.Send(&edgev1.QueryEvent{Error: status.New(codes.NotFound, "not yet").Proto()})
	return out.Send(&edgev1.QueryEvent{Response: player})
}

func TestWatchPrintsErrorsAndResponses(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g := grpc.NewServer()
	edgev1.RegisterPushServiceServer(g, latePlayer{})
	go g.Serve(listener)
	defer g.Stop()
	run := func(more ...string) outcome {
		args := append([]string{"edge", "read", "player", "id=p1", "--watch", "--edge", listener.Addr().String()}, more...)
		return command(t.Context(), rpg(), nil, args...)
	}
	got := run()
	if got.code != 0 || !strings.HasPrefix(got.out, "error: NOT_FOUND: not yet\n---\nid:") || !strings.Contains(got.out, "p1") {
		t.Errorf("%+v", got)
	}
	got = run("--json")
	if lines := strings.Split(strings.TrimSpace(got.out), "\n"); len(lines) != 2 ||
		!strings.HasPrefix(lines[0], `{"error":{"code":5,`) || !strings.HasPrefix(lines[1], `{"response":{"id":"p1",`) {
		t.Errorf("%+v", got)
	}
	if got := run("--if-match", "1"); got.code != 2 {
		t.Errorf("%+v", got)
	}
}
