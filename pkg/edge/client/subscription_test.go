package client_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/anypb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// played is what an edge does with one stream: it sends the events, and fails with the code.
type played[E any] struct {
	events []*E
	code   codes.Code
}

// play returns a handler that serves the given streams in turn, and then fails with Aborted.
func play[In, E any](streams ...played[E]) func(*In, grpc.ServerStreamingServer[E]) error {
	var opened atomic.Int64
	return func(_ *In, out grpc.ServerStreamingServer[E]) error {
		n := int(opened.Add(1)) - 1
		if n >= len(streams) {
			return status.Error(codes.Aborted, "no streams are left")
		}
		for _, e := range streams[n].events {
			if err := out.Send(e); err != nil {
				return err
			}
		}
		return status.Error(streams[n].code, "the stream ends")
	}
}

func TestSubscribeReportsEachStateOnce(t *testing.T) {
	var streams []played[edgev1.InstanceEvent]
	// The last instance was deleted and created again while the client was away, so it has the same version.
	for _, value := range []string{"", "", "a", "a", "b"} {
		e := &edgev1.InstanceEvent{Kind: edgev1.InstanceEvent_CURRENT}
		if value != "" {
			e.Version, e.Instance = 1, &anypb.Any{Value: []byte(value)}
		}
		events := []*edgev1.InstanceEvent{e, {Kind: edgev1.InstanceEvent_HEARTBEAT}}
		streams = append(streams, played[edgev1.InstanceEvent]{events, codes.Unavailable})
	}
	c := connect(t, serve(t, &game{follow: play[edgev1.SubscribeRequest](streams...)}))
	var got []string
	err := c.Subscribe(t.Context(), &edgev1.SubscribeRequest{}, func(e *edgev1.InstanceEvent) error {
		got = append(got, string(e.GetInstance().GetValue()))
		return nil
	})
	if want := []string{"", "a", "b"}; status.Code(err) != codes.Aborted || !slices.Equal(got, want) {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}

func TestSubscribeQueryReportsEachOutcomeOnce(t *testing.T) {
	type stream = played[edgev1.QueryEvent]
	response := func(text string) *edgev1.QueryEvent {
		packed, _ := anypb.New(wrapperspb.String(text))
		return &edgev1.QueryEvent{Response: packed}
	}
	missing := &edgev1.QueryEvent{Error: status.New(codes.NotFound, "not yet").Proto()}
	c := connect(t, serve(t, &game{query: play[edgev1.SubscribeQueryRequest](
		stream{[]*edgev1.QueryEvent{missing, {Heartbeat: true}}, codes.Unavailable},
		stream{[]*edgev1.QueryEvent{missing, response("a")}, codes.Unavailable},
		stream{[]*edgev1.QueryEvent{response("a"), response("b")}, codes.PermissionDenied},
	)}))
	var got []string
	err := client.SubscribeQuery(t.Context(), c, "/a.B/C", wrapperspb.String(""), func(out *wrapperspb.StringValue, failure error) error {
		got = append(got, fmt.Sprint(status.Code(failure), out.GetValue()))
		return nil
	})
	if want := []string{"NotFound", "OKa", "OKb"}; status.Code(err) != codes.PermissionDenied || !slices.Equal(got, want) {
		t.Errorf("got %q and %v, want %q", got, err, want)
	}
}

func TestListOutlivesItsTokens(t *testing.T) {
	type stream = played[edgev1.ListEvent]
	beat, caughtUp := &edgev1.ListEvent{Heartbeat: true}, &edgev1.ListEvent{}
	g := &game{list: play[edgev1.SubscribeListRequest](
		stream{[]*edgev1.ListEvent{caughtUp, beat}, codes.Unauthenticated}, // the token expires
		stream{nil, codes.Unavailable},                                     // the edge cannot check the next one yet
		stream{nil, codes.Unauthenticated},                                 // which has expired in the meantime
		stream{[]*edgev1.ListEvent{caughtUp}, codes.Unauthenticated},
		stream{nil, codes.Unauthenticated}, // a new token is rejected
	)}
	tokens := 0
	c := connectWith(t, client.Config{Token: func() (string, error) {
		tokens++
		if tokens == 2 {
			return "", errors.New("the network is down")
		}
		return "token", nil
	}}, serve(t, g))
	n := 0
	err := c.SubscribeList(t.Context(), &edgev1.SubscribeListRequest{}, func([]*edgev1.ListRow) error { n++; return nil })
	if status.Code(err) != codes.Unauthenticated || n != 2 || tokens != 6 {
		t.Errorf("got %v after %d events and %d calls of Token, want Unauthenticated after 2 and 6", err, n, tokens)
	}
}

// An edge that cannot reach Kafka withholds its heartbeats, but still responds to pings.
func TestListLeavesEdgeWithoutHeartbeats(t *testing.T) {
	var cutOff atomic.Pointer[game] // the edge at which the client starts
	newEdge := func() *running {
		g := &game{}
		g.list = func(_ *edgev1.SubscribeListRequest, out grpc.ServerStreamingServer[edgev1.ListEvent]) error {
			cutOff.CompareAndSwap(nil, g)
			if cutOff.Load() != g {
				return out.Send(&edgev1.ListEvent{Rows: []*edgev1.ListRow{{Key: "a"}}})
			}
			_ = out.Send(&edgev1.ListEvent{})
			<-out.Context().Done()
			return out.Context().Err()
		}
		return serve(t, g)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	var last []*edgev1.ListRow
	err := connect(t, newEdge(), newEdge()).SubscribeList(ctx, &edgev1.SubscribeListRequest{HeartbeatMs: 1},
		func(rows []*edgev1.ListRow) error {
			last = rows
			return nil
		})
	if err != nil || len(last) != 1 {
		t.Errorf("got %v after %v, want the event of the other edge", err, last)
	}
}
