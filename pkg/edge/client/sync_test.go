package client_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// listStream is a stream of a live list, whose events the test sends.
type listStream struct {
	grpc.ServerStreamingServer[edgev1.ListEvent]
	request *edgev1.SubscribeListRequest
}

func TestSyncWaitsForUpdateOfLaterRequest(t *testing.T) {
	streams := make(chan listStream, 10)
	c := connect(t, serve(t, &game{list: func(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
		streams <- listStream{out, in}
		<-out.Context().Done()
		return out.Context().Err()
	}}))
	send := func(s listStream, e *edgev1.ListEvent) {
		t.Helper()
		if err := s.Send(e); err != nil {
			t.Fatal(err)
		}
	}
	wantWaiting := func() {
		t.Helper()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		if err := c.Sync(ctx); status.Code(err) != codes.DeadlineExceeded {
			t.Fatalf("got %v, want DeadlineExceeded", err)
		}
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	sizes := make(chan int, 10)
	running.Go(func() {
		_ = c.SubscribeList(ctx, &edgev1.SubscribeListRequest{HeartbeatMs: 15_000}, func(rows []*edgev1.ListRow) error {
			sizes <- len(rows)
			return nil
		})
	})
	first := <-streams
	wantWaiting()
	wantWaiting() // it shares the next request
	send(first, &edgev1.ListEvent{Rows: []*edgev1.ListRow{{Key: "a", Position: "1"}}})
	second := <-streams
	if first.request.GetLinearizable() || !second.request.GetLinearizable() || second.request.GetAfter()["a"] != "1" {
		t.Fatalf("the requests are %v and %v", first.request, second.request)
	}
	if first.Context().Err() != nil {
		t.Error("the first stream was closed before the second had an event")
	}
	send(second, &edgev1.ListEvent{})
	<-first.Context().Done()
	<-sizes
	<-sizes

	synced := make(chan error, 1)
	running.Go(func() { synced <- c.Sync(ctx) })
	third := <-streams
	send(third, &edgev1.ListEvent{Rows: []*edgev1.ListRow{{Key: "b", Index: 1}}, More: true})
	<-second.Context().Done()
	select {
	case err := <-synced:
		t.Fatalf("Sync has returned %v after a part of the update", err)
	case <-time.After(50 * time.Millisecond):
	}
	send(third, &edgev1.ListEvent{})
	if err := <-synced; err != nil || len(sizes) != 1 || <-sizes != 2 {
		t.Errorf("Sync has returned %v before the callback had both rows", err)
	}

	running.Go(func() { synced <- c.Sync(t.Context()) })
	<-streams
	cancel()
	if err := <-synced; err != nil {
		t.Errorf("got %v after the subscription has ended", err)
	}
}

func TestListReflectsEarlierWrites(t *testing.T) {
	var request *edgev1.SubscribeListRequest
	done := errors.New("done")
	requests := make(chan *edgev1.SubscribeListRequest, 1)
	c := connect(t, serve(t, &game{list: func(in *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
		requests <- in
		return out.Send(&edgev1.ListEvent{})
	}}))
	c.Join("txn")
	if err := c.SubscribeList(t.Context(), &edgev1.SubscribeListRequest{}, func([]*edgev1.ListRow) error {
		request = <-requests
		return done
	}); !errors.Is(err, done) {
		t.Fatal(err)
	}
	if !request.GetLinearizable() || request.GetHeartbeatMs() != 2500 {
		t.Errorf("got %v, want a linearizable list with four heartbeats in 10 s", request)
	}
}

func TestStaleHandlerHearsOfEachOutageOnce(t *testing.T) {
	type stream = played[edgev1.ListEvent]
	update, beat, stale := &edgev1.ListEvent{}, &edgev1.ListEvent{Heartbeat: true}, &edgev1.ListEvent{Heartbeat: true, Stale: true}
	c := connect(t, serve(t, &game{list: play[edgev1.SubscribeListRequest](
		stream{[]*edgev1.ListEvent{update, beat, stale, stale, update, beat}, codes.Internal}, // as after a panic
		stream{nil, codes.Unavailable},
		stream{[]*edgev1.ListEvent{update}, codes.PermissionDenied},
	)}))
	var got []string
	ctx := client.WithStaleHandler(t.Context(), func(cause error) { got = append(got, status.Code(cause).String()) })
	err := c.SubscribeList(ctx, &edgev1.SubscribeListRequest{}, func([]*edgev1.ListRow) error {
		got = append(got, "rows")
		return nil
	})
	want := []string{"rows", "Unavailable", "rows", "OK", "Internal", "rows", "OK"}
	if status.Code(err) != codes.PermissionDenied || !slices.Equal(got, want) {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}
