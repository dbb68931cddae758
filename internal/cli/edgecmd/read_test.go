package edgecmd_test

import (
	"context"
	"net"
	"strings"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/anypb"

	rpgv1 "github.com/rocketcycle/rocketcycle/examples/rpg/proto/rpg/v1"
	"github.com/rocketcycle/rocketcycle/internal/cli/edgecmd"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// reader is a fake ReadService.
type reader struct {
	edgev1.UnimplementedReadServiceServer
	listed *edgev1.ListRequest
}

func (r *reader) List(_ context.Context, in *edgev1.ListRequest) (*edgev1.ListResponse, error) {
	r.listed = in
	if in.GetFilter() == "" {
		return &edgev1.ListResponse{}, nil
	}
	out := &edgev1.ListResponse{NextPageToken: "more"}
	for _, name := range []string{"Brock", "Thora"} {
		character, err := anypb.New(&rpgv1.Character{Id: "c1", Fullname: name})
		if err != nil {
			return nil, err
		}
		out.Instances = append(out.Instances, &edgev1.ReadResult{Key: "c1", Version: 1, Instance: character})
	}
	return out, nil
}

// serveReads serves r and returns a function that runs commands against it.
func serveReads(t *testing.T, r *reader) func(args ...string) outcome {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	g, done := grpc.NewServer(), make(chan struct{})
	edgev1.RegisterReadServiceServer(g, r)
	go func() {
		defer close(done)
		_ = g.Serve(listener)
	}()
	t.Cleanup(func() { g.Stop(); <-done })
	return func(args ...string) outcome {
		return command(t.Context(), rpg(), map[string]string{"MY_APP_EDGE": listener.Addr().String()}, append([]string{"edge"}, args...)...)
	}
}

func TestList(t *testing.T) {
	r := &reader{}
	run := serveReads(t, r)
	got := run("list", "character", "--filter", "active = true", "--order-by", "id desc", "--page-size", "2",
		"--page-token", "x", "--after", "one", "--consistency", "session")
	if got.code != 0 || !strings.HasPrefix(got.out, "- id:        c1\n  player_id:") || strings.Count(got.out, "\n- ") != 1 ||
		!strings.Contains(got.out, "--page-token more") {
		t.Errorf("%+v", got)
	}
	want := &edgev1.ListRequest{
		Concern: "character", Filter: "active = true", OrderBy: "id desc", PageSize: 2, PageToken: "x",
		After: []string{"one"}, Consistency: edgev1.Consistency_CONSISTENCY_SESSION,
	}
	if !proto.Equal(r.listed, want) {
		t.Errorf("asked for %v", r.listed)
	}
	if got := run("list", "character", "--filter", "x", "--json"); got.code != 0 ||
		!strings.Contains(got.out, `"next_page_token": "more"`) {
		t.Errorf("%+v", got)
	}
	if got := run("list", "player-username"); got.code != 0 || got.out != "nothing was found\n" ||
		r.listed.GetConcern() != "player_username" {
		t.Errorf("%+v", got)
	}
	for _, args := range [][]string{{"list"}, {"list", "a", "b"}, {"list", "a", "--after", "one"}, {"list", "a", "--consistency", "x"}} {
		if got := run(args...); got.code != edgecmd.ExitUsage {
			t.Errorf("%v: %+v", args, got)
		}
	}
}
