package client_test

import (
	"context"
	"errors"
	"io"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// Streams of generated stubs work, including errors, cancellation and Close.
func TestGeneratedStubsStream(t *testing.T) {
	g := &game{}
	ended := make(chan struct{}, 4)
	g.follow = func(in *edgev1.SubscribeRequest, out grpc.ServerStreamingServer[edgev1.InstanceEvent]) error {
		if in.GetKey() == "gone" {
			return status.Error(codes.NotFound, "unknown")
		}
		for p := range uint64(3) {
			if err := out.Send(&edgev1.InstanceEvent{Version: p + 1}); err != nil {
				return err
			}
		}
		if in.GetKey() == "lasts" {
			<-out.Context().Done()
			ended <- struct{}{}
			return out.Context().Err()
		}
		return nil
	}
	c := connect(t, serve(t, g))
	stub := edgev1.NewPushServiceClient(c)
	open := func(ctx context.Context, id string, want int) grpc.ServerStreamingClient[edgev1.InstanceEvent] {
		t.Helper()
		s, err := stub.Subscribe(ctx, &edgev1.SubscribeRequest{Key: id})
		if err != nil {
			t.Fatal(err)
		}
		for p := range want {
			if e, err := s.Recv(); err != nil || e.GetVersion() != uint64(p)+1 {
				t.Fatalf("%v, %v", e, err)
			}
		}
		return s
	}
	if _, err := open(t.Context(), "ends", 3).Recv(); !errors.Is(err, io.EOF) {
		t.Errorf("the end: %v", err)
	}
	if _, err := open(t.Context(), "gone", 0).Recv(); status.Code(err) != codes.NotFound {
		t.Errorf("a refusal: %v", err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	s := open(ctx, "lasts", 3)
	cancel()
	if _, err := s.Recv(); status.Code(err) != codes.Canceled {
		t.Errorf("cancelled: %v", err)
	}
	<-ended
	s = open(t.Context(), "lasts", 3)
	c.Close()
	if _, err := s.Recv(); status.Code(err) != codes.Canceled {
		t.Errorf("closed: %v", err)
	}
	<-ended
	if _, err := stub.Subscribe(t.Context(), &edgev1.SubscribeRequest{Key: "ends"}); status.Code(err) != codes.Canceled {
		t.Errorf("after Close: %v", err)
	}
}

func TestStreamSkipsUnreachableEdges(t *testing.T) {
	g := &game{follow: func(*edgev1.SubscribeRequest, grpc.ServerStreamingServer[edgev1.InstanceEvent]) error { return nil }}
	gone, running := serve(t, g), serve(t, g)
	gone.stop()
	for range 20 { // each client starts at a random edge
		stub := edgev1.NewPushServiceClient(connect(t, gone, running))
		if _, err := stub.Subscribe(t.Context(), &edgev1.SubscribeRequest{}); err != nil {
			t.Fatal(err)
		}
	}
}
