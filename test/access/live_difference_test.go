package access

import (
	"bytes"
	"context"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/rocketcycle/rocketcycle/internal/edge/difference"
	"github.com/rocketcycle/rocketcycle/internal/testkit/theater"
	theaterv1 "github.com/rocketcycle/rocketcycle/internal/testkit/theater/proto/theater/v1"
	"github.com/rocketcycle/rocketcycle/pkg/edge/auth"
	"github.com/rocketcycle/rocketcycle/pkg/edge/client"
	"github.com/rocketcycle/rocketcycle/pkg/edge/edgetest"
	"github.com/rocketcycle/rocketcycle/pkg/platform"
	"github.com/rocketcycle/rocketcycle/pkg/platform/platformtest"
	"github.com/rocketcycle/rocketcycle/pkg/txn"
	edgev1 "github.com/rocketcycle/rocketcycle/proto/rkcy/edge/v1"
)

// boxOffice is a platform with one show of 1,000 seats.
type boxOffice struct {
	*platformtest.Platform
	t testing.TB
}

func startBoxOffice(t testing.TB, app platform.Application) boxOffice {
	app.Name, app.Concerns = "theater", []platform.Concern{theaterv1.NewSeat(nil)}
	app.Services = []platform.Service{theaterv1.NewTheaterService(theater.Service{})}
	b := boxOffice{platformtest.Start(t, platformtest.Config{Application: app, Partitions: 1, SessionTimeout: time.Minute}), t}
	if _, err := txn.Do(t.Context(), b, theaterv1.TheaterServiceAddSeats(theater.Seats("show"))); err != nil {
		t.Fatal(err)
	}
	return b
}

func (b boxOffice) hold(seat int, holder string) {
	update := &theaterv1.Seat{Id: theater.SeatID("show", seat), State: theaterv1.Seat_HELD, Holder: holder}
	if _, err := txn.Do(b.t.Context(), b, theaterv1.SeatUpdate(update, "state", "holder")); err != nil {
		b.t.Fatal(err)
	}
}

// watch subscribes to the seat map, and returns the function that waits for its next event.
func (b boxOffice) watch(conn grpc.ClientConnInterface, user string, differences bool) (next func() *edgev1.QueryEvent) {
	ctx, cancel := context.WithTimeout(b.t.Context(), 2*time.Minute)
	b.t.Cleanup(cancel)
	ctx = metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+b.Token(auth.Principal{Name: user}))
	stream, err := edgev1.NewPushServiceClient(conn).SubscribeQuery(ctx, &edgev1.SubscribeQueryRequest{
		Service: "theater.v1.TheaterService", Method: "SeatMap", Json: `{"show_id": "show"}`, Differences: differences,
	})
	if err != nil {
		b.t.Fatal(err)
	}
	return func() *edgev1.QueryEvent {
		for {
			e, err := stream.Recv()
			if err != nil {
				b.t.Fatal(err)
			}
			if !e.GetHeartbeat() {
				return e
			}
		}
	}
}

func TestDifferencesLeadToTheMaskedResponse(t *testing.T) {
	t.Parallel()
	b := startBoxOffice(t, platform.Application{})
	users := []string{"ann", "bob"}
	whole, changes, shown := map[string]func() *edgev1.QueryEvent{}, map[string]func() *edgev1.QueryEvent{}, map[string][]byte{}
	for _, user := range users {
		whole[user], changes[user] = b.watch(b.Conn(), user, false), b.watch(b.Conn(), user, true)
		whole[user]()
		shown[user] = changes[user]().GetResponse().GetValue()
	}
	inJSON := b.watch(b.Clients().Connect(), "bob", true)
	inJSON()
	shownByClient := make(chan *theaterv1.SeatList, 10)
	c := edgetest.Client(t, client.Config{}, b.Clients().As(b.Token(auth.Principal{Name: "ann"})))
	var following sync.WaitGroup
	defer following.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	following.Go(func() {
		defer close(shownByClient)
		_ = client.SubscribeQuery(ctx, c, theaterv1.TheaterService_SeatMap_FullMethodName, &theaterv1.ShowRequest{ShowId: "show"},
			func(list *theaterv1.SeatList, failure error) error {
				shownByClient <- list
				return failure
			})
	})
	<-shownByClient

	for i, holder := range []string{"cat", "ann", "cat"} {
		b.hold(300*i, holder)
		for _, user := range users {
			e := changes[user]()
			after, err := difference.Apply(shown[user], e.GetDifference())
			if want := whole[user]().GetResponse().GetValue(); err != nil || !bytes.Equal(after, want) || proto.Size(e) > 200 {
				t.Fatalf("change %d: %s has got %d bytes; want a small difference that leads to its response: %v",
					i, user, proto.Size(e), err)
			}
			if bytes.Contains(after, []byte("cat")) || bytes.Contains(after, []byte("ann")) != (user == "ann" && i > 0) {
				t.Errorf("change %d: %s sees the wrong holders", i, user)
			}
			shown[user] = after
		}
		want := &theaterv1.SeatList{}
		if err := proto.Unmarshal(shown["ann"], want); err != nil || !proto.Equal(<-shownByClient, want) {
			t.Errorf("change %d: the Go client has another map: %v", i, err)
		}
		if inJSON().GetResponse() == nil {
			t.Errorf("change %d: a stream in JSON has got no whole response", i)
		}
	}
}

// Such an interceptor may remove something from a response, and could not find it in a difference.
func TestStreamInterceptorSeesWholeResponses(t *testing.T) {
	t.Parallel()
	b := startBoxOffice(t, platform.Application{StreamInterceptors: []grpc.StreamServerInterceptor{
		func(srv any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, next grpc.StreamHandler) error {
			return next(srv, stream)
		},
	}})
	next := b.watch(b.Conn(), "ann", true)
	next()
	b.hold(0, "cat")
	if e := next(); e.GetResponse() == nil {
		t.Errorf("got %v", e)
	}
}
